// Returns what a designer would object to on the open page. Folded parts must be open.
() => {
  const RAW = /`|\w--\w|\b[a-z0-9]+_[a-z0-9_]+\b|\b(undefined|null|NaN|Cpu|Dns|Io|Oom|Nvme)\b|\[object|backend is/;
  // A longer word may not fit on a phone's line at all.
  const LONGEST_WHOLE_WORD = 24;
  const flaws = new Set();
  const isForReaders = (element) => getComputedStyle(element).clipPath !== 'none';
  const isSeen = (element) => element.checkVisibility() && !lineage(element).some(isForReaders);
  const lineage = (element) => (element ? [element, ...lineage(element.parentElement)] : []);

  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  const range = document.createRange();
  while (walker.nextNode()) {
    const { data, parentElement: parent } = walker.currentNode;
    if (!data.trim() || !isSeen(parent)) continue;
    if (!parent.closest('code, pre') && RAW.test(data)) flaws.add(`raw text: ${data}`);
    for (const { 0: word, index } of data.matchAll(/\S+/g)) {
      range.setStart(walker.currentNode, index);
      range.setEnd(walker.currentNode, index + word.length);
      const lines = new Set([...range.getClientRects()].filter(({ width }) => width > 1).map(({ top }) => Math.round(top)));
      // English compounds such as "read-only" may break at their hyphen. Names have a digit, a dot or a slash.
      const isCompound = /^\W*[A-Za-z]+(-[a-z]+)+\W*$/.test(word);
      if (lines.size > 1 && word.length <= LONGEST_WHOLE_WORD && !isCompound) flaws.add(`broken word: ${word} in ${data}`);
    }
  }
  for (const element of document.body.querySelectorAll('*')) {
    const isCut = getComputedStyle(element).overflowX === 'hidden' && element.scrollWidth > element.clientWidth + 1;
    if (isCut && element instanceof HTMLElement && element.innerText.trim() && isSeen(element)) flaws.add(`clipped: ${element.innerText}`);
  }
  if (document.documentElement.scrollWidth > innerWidth) flaws.add('the page scrolls sideways');
  return [...flaws];
}
