// What happened, and what was decided: live, and back as far as the store goes.

import * as api from './api.js';
import { replaceChildren } from './dom.js';
import { subjectWords } from './format.js';
import { emptyText, eventsList, ledgerList, merged } from './history.js';
import { nameOf, pairLabel } from './labels.js';
import { Period } from './period.js';
import { drawSearchHint, readFilter } from './search.js';
import { page } from './shell.js';
import { drawNow, drawSoon, listen, store } from './store.js';
import { Timeline } from './timeline.js';

const PAGE = 50;
// The API's maximum for `limit`.
const MAX_ENTRIES = 1000;

const place = (id) => document.getElementById(id);
const subject = place('subject');
const period = new Period(place('subjects'), search);

// The last search, and the filter that it stands for.
let typed = '';
let wanted = {};

class Column {
  entries = [];
  // whether the store has older ones
  more = false;
  trouble = '';
  // of the newest request: an older one's answer is of no use
  #asked = 0;

  constructor(id, read, list) {
    this.id = id;
    this.read = read;
    this.list = list;
    place(`${id}-older`).addEventListener('click', () => this.load(this.entries.at(-1)?.id));
  }

  // The newest entries, or those before the id `before`.
  async load(before) {
    this.#asked += 1;
    const asked = this.#asked;
    try {
      const found = await this.read({ limit: PAGE, before, ...wanted, ...period.query });
      if (asked !== this.#asked) return;
      this.entries = merged(this.entries, found);
      if (before !== undefined || this.entries.length <= PAGE) this.more = found.length === PAGE;
      this.trouble = '';
    } catch (error) {
      this.trouble = error.message;
    }
    drawSoon();
  }

  draw() {
    const trouble = place(`${this.id}-trouble`);
    trouble.textContent = this.trouble;
    trouble.hidden = this.trouble === '';
    replaceChildren(place(this.id), this.list(this.entries, typed, period.suffix));
    place(`${this.id}-older`).hidden = !this.more;
  }
}

const columns = [new Column('events', api.events, eventsList), new Column('ledger', api.ledger, ledgerList)];

let limit = PAGE;
const timeline = new Timeline(place('timeline'), () => ({ ...wanted, limit, ...period.query }));
place('timeline-older').addEventListener('click', () => {
  limit = Math.min(limit + PAGE, MAX_ENTRIES);
  timeline.load();
});

// As the API has it: a node with its pairs, or a pair with its paths.
function concerns(entry) {
  const [name] = entry.subject.split('/');
  if (wanted.text)
    return [subjectWords(entry.subject), entry.kind, entry.text, entry.action, entry.reason]
      .join(' ')
      .toLowerCase()
      .includes(wanted.text.toLowerCase());
  return !wanted.subject || [entry.subject, name, ...name.split('--')].includes(wanted.subject);
}

['event', 'ledger'].forEach((topic, index) =>
  listen(topic, (entry) => {
    if (!concerns(entry) || !period.contains(entry.at)) return;
    columns[index].entries = merged(columns[index].entries, [entry]);
    timeline.loadSoon();
  }),
);

// Return false if another search has started meanwhile.
async function readSearch() {
  const mine = (typed = subject.value.trim());
  const { check, ...filter } = await readFilter(store.fleet, mine);
  if (mine === typed) wanted = check ? { subject: check } : filter;
  return mine === typed;
}

async function search() {
  if (!(await readSearch())) return;
  period.remember(nameOf(typed));
  limit = PAGE;
  timeline.load();
  for (const column of columns) {
    column.entries = [];
    column.load();
  }
}

subject.value = new URLSearchParams(location.search).get('subject') ?? '';
place('search').addEventListener('submit', (event) => {
  event.preventDefault();
  search();
});
subject.addEventListener('search', search);

function draw(fleet) {
  const names = [...fleet.nodes.map((node) => node.name), ...fleet.pairs.slice(0, 500).map((pair) => pair.name)];
  const options = place('subjects');
  if (options.children.length !== names.length)
    options.replaceChildren(...names.map((name) => new Option(pairLabel(name))));
  drawSearchHint(fleet, typed);
  timeline.draw(emptyText('events', typed, period.suffix));
  place('timeline-older').hidden = timeline.length < limit || limit === MAX_ENTRIES;
  for (const column of columns) column.draw();
}

for (const input of document.querySelectorAll('input[name="show"]')) {
  input.addEventListener('change', () => {
    for (const view of document.querySelectorAll('[data-view]')) view.hidden = view.dataset.view !== input.value;
    drawNow();
  });
}

page({
  draw,
  async opened() {
    if (await readSearch()) for (const list of [timeline, ...columns]) list.load();
  },
});
