// Shell commands in advice. Each has a Copy button, and a phone folds them, so that the faults come first.

import { copy } from './clipboard.js';
import { h, splitCode as split, withCode } from './dom.js';
import { drawSoon } from './store.js';
import { toast } from './toast.js';

// A program with arguments. Names have no space, and settings have an equals sign or a colon after the first word.
const COMMAND = /^[a-z][a-z0-9-]* [^=]/;

export const phone = matchMedia('(max-width: 40rem)');
phone.addEventListener('change', () => drawSoon());

/** @type {(part: string, index: number) => boolean} */
const isCommand = (part, index) => index % 2 === 1 && COMMAND.test(part);

/** @param {string} text @param {string} label */
export function copyButton(text, label) {
  const symbol = h(
    'svg',
    { viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    h('rect', { x: 5.5, y: 5.5, width: 8.5, height: 8.5, rx: 1.5 }),
    h('path', { d: 'M10.5 3V2H2v8.5h1' }),
  );
  return h('button.copy', { type: 'button', 'data-copy': text, 'aria-label': label, title: label }, symbol);
}

/** Render text like `withCode`, with a button after each command. @param {string} text */
export const withCommands = (text) =>
  split(text).flatMap((part, index) => [
    ...withCode(index % 2 ? `\`${part}\`` : part),
    ...(isCommand(part, index) ? [copyButton(part, 'Copy the command')] : []),
  ]);

/**
 * Return the advice behind a "What to do" link, or false if it should be shown as it is.
 * @param {string} advice @param {boolean} isOneOfSeveral whether other faults stand beside it, which folds it on any screen
 */
export const foldedAdvice = (advice, isOneOfSeveral = false) =>
  (isOneOfSeveral ? advice !== '' : phone.matches && split(advice).some(isCommand)) &&
  h('details.fold.remedy', { 'data-key': 'remedy' }, h('summary', {}, 'What to do'), h('p', {}, withCommands(advice)));

/** Render a finding that may end in advice. A phone folds it from the first sentence with a command. @param {string} text */
export function withAdvice(text) {
  const command = split(text).find(isCommand);
  const end = command ? text.lastIndexOf('. ', text.indexOf(`\`${command}`)) + 1 : 0;
  const folded = end > 0 && foldedAdvice(text.slice(end + 1));
  return folded ? [...withCode(text.slice(0, end)), folded] : withCommands(text);
}

document.addEventListener('click', async (event) => {
  const text = /** @type {Element} */ (event.target).closest('button')?.dataset.copy;
  if (text === undefined) return;
  if (await copy(text)) toast('Copied.');
  else toast('This browser blocks clipboard access. Select the text and copy it.', 'warning');
});
