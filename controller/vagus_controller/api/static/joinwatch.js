// Tells the owner when the machine that got a join line has joined.

import { call } from './api.js';
import { h, icon } from './dom.js';
import { labelOf } from './labels.js';
import { named, store } from './store.js';
import { toast } from './toast.js';

const EVERY_MS = 1000;

/** Return the ID of the run of the node's agent, or "" if it does not report. @param {string} name */
function sessionOf(name) {
  const fleet = /** @type {Api.FleetView | null} */ (store.fleet);
  /** @type {Api.NodeView | undefined} */
  const node = fleet ? named(fleet.nodes, name) : undefined;
  return (node?.online && node.report?.session) || '';
}

/** @param {string} name */
async function isLineUsed(name) {
  /** @type {Api.JoiningView | null} */
  const joining = await call('GET', '/joining').catch(() => null);
  return Boolean(
    joining?.nodes.some((node) => node.name === name && node.joined_at !== null && node.line_ends_in_s === null),
  );
}

/**
 * Return a status line for the dialog. If the dialog is closed before the node joins, a toast has the news instead.
 * @param {Api.LineView} line
 */
export function joinStatus({ name, ends_in_s: endsInS }) {
  const status = h(
    'p.status-line',
    { role: 'status' },
    icon('unknown', 'unknown'),
    `Waiting for ${labelOf(name)} to join…`,
  );
  const [before, end] = [sessionOf(name), performance.now() + endsInS * 1000];
  // The line of a node that is enrolled again must have been used, because its old machine may merely have restarted.
  const hasJoined = async () => !['', before].includes(sessionOf(name)) && (await isLineUsed(name));
  async function check() {
    if (await hasJoined()) {
      const words = `${labelOf(name)} has joined.`;
      status.replaceChildren(
        icon('ok', 'ok'),
        h(
          'span',
          {},
          h('strong', {}, words),
          ' ',
          h('a', { href: `/nodes/${encodeURIComponent(name)}` }, 'Open its page'),
        ),
      );
      if (!status.closest('dialog[open]')) toast(words);
    } else if (performance.now() < end) setTimeout(check, EVERY_MS);
    else status.replaceChildren(icon('warning', 'warning'), 'The line has expired. Create a new one.');
  }
  setTimeout(check, EVERY_MS);
  return status;
}
