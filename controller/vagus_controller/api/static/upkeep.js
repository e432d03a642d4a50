// A node's drives, its pending updates, and whether it may reboot.

import * as api from './api.js';
import { withAdvice } from './commands.js';
import { h, icon } from './dom.js';
import { ABSENT, celsius, duration, known, plural, share, worst } from './format.js';
import { DRIVE_GAPS, UPDATE_GAPS } from './metrics.js';
import { drawSoon, serverTime } from './store.js';

// The page asks again at once if the quorum or a node's state changes, and otherwise after this many milliseconds.
const ASK_AGAIN_MS = 20_000;
const OLD_LISTS_S = 7 * 86400;
const ANSWERS = {
  yes: ['ok', 'It may reboot now.'],
  no: ['warning', 'It must not reboot now.'],
  unknown: ['unknown', 'vagus cannot tell whether it may reboot.'],
};

/** @param {Api.NodeView} node */
const upkeepOf = (node) => (node.stale ? null : node.report?.upkeep);

/** @param {Api.NodeView} node */
export const updatesOf = (node) => upkeepOf(node)?.updates;

/** @param {string} severity @param {unknown} content */
const line = (severity, content) => h('li', {}, icon(severity, severity, 14), h('span', {}, content));

/** @param {string} term @param {unknown} value */
const fact = (term, value) => value !== ABSENT && h('div', {}, h('dt', {}, term), h('dd', {}, value));

/** @param {Api.NodeView} node */
export function drivesBody(node) {
  return (upkeepOf(node)?.drives ?? []).map((drive) => {
    const faults = node.health.filter(({ subject }) => subject === drive.device).map(({ severity }) => known(severity));
    const severity = worst([drive.gap ? 'info' : 'ok', ...faults]);
    const written = drive.written_bytes;
    return h(
      'div.drive',
      { 'data-key': drive.device },
      h('h3', {}, icon(severity, severity, 14), ` ${drive.device} `, h('span.muted', {}, drive.model)),
      drive.gap
        ? h('p.muted', {}, withAdvice(DRIVE_GAPS[drive.gap] ?? DRIVE_GAPS['no-data']))
        : h(
            'dl.facts',
            {},
            fact('Health test', drive.is_healthy == null ? 'not reported' : drive.is_healthy ? 'passed' : 'failed'),
            fact('Temperature', celsius(drive.temperature_c)),
            fact('Life used', share(drive.life_used)),
            written != null &&
              fact('Written', written < 1e12 ? `${Math.round(written / 1e9)} GB` : `${(written / 1e12).toFixed(1)} TB`),
            fact('Bad sectors', drive.bad_sectors ?? ABSENT),
            fact('Media errors', drive.media_errors ?? ABSENT),
          ),
    );
  });
}

/** @param {Api.Updates} updates */
function describeUpdates({ pending, security, gap = '', lists_at: listsAt }) {
  if (pending == null) return line('info', withAdvice(UPDATE_GAPS[gap] ?? UPDATE_GAPS.error));
  const age = serverTime() - (listsAt ?? 0);
  const isOld = age > OLD_LISTS_S;
  return line(pending || isOld ? 'info' : 'ok', [
    pending ? `${plural(pending, 'update is', 'updates are')} pending` : 'No update is pending',
    pending && security != null ? `, ${security || 'none'} for security.` : '.',
    isOld && ` The newest package list is ${duration(age)} old.`,
  ]);
}

export class RebootAnswer {
  /** @type {Api.RebootView | null} */
  #view = null;
  #askedFor = '';
  #askedAt = 0;
  #isAsking = false;

  /** @param {Api.FleetView} fleet @param {Api.NodeView} node */
  async refresh(fleet, node) {
    const state = [fleet.quorum.margin, fleet.quorum.verdict.state, fleet.observer.state, node.liveness.state].join();
    if (this.#isAsking || (state === this.#askedFor && performance.now() < this.#askedAt + ASK_AGAIN_MS)) return;
    [this.#askedFor, this.#askedAt, this.#isAsking] = [state, performance.now(), true];
    this.#view = await api.mayReboot(node.name).catch(() => null);
    this.#isAsking = false;
    drawSoon();
  }

  #answer() {
    if (!this.#view) return null;
    const { answer, reasons, notes } = this.#view;
    const [severity, words] = ANSWERS[answer];
    return line(severity, [h('strong', {}, words), ` ${[...reasons.map(({ text }) => text), ...notes].join(' ')}`]);
  }

  // A cluster of one or two members can never spare one, which is no news for the top of the page.
  get warning() {
    const view = this.#view;
    const isNews = view?.answer === 'no' && !view.reasons.some(({ code }) => code === 'too-few-members');
    return isNews && h('ul.troubles', { 'data-key': 'reboot' }, this.#answer());
  }

  /** @param {Api.NodeView} node */
  body(node) {
    const updates = updatesOf(node);
    return h(
      'ul.list',
      {},
      updates && describeUpdates(updates),
      updates?.reboot_s != null && line('info', 'An update needs a reboot.'),
      this.#answer(),
    );
  }
}
