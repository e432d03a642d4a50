// Mutes, which hold back notifications for a while and leave failover on.

import { call } from './api.js';
import { ask } from './dialog.js';
import { h, icon } from './dom.js';
import { joinAnd } from './format.js';
import { sameName, where } from './forms.js';
import { when } from './history.js';
import { toast } from './toast.js';

/** @typedef {Pick<Api.Mute, 'scope' | 'target'>} Target */

/** @type {Record<string, string>} */
const DURATIONS = {
  900: '15 minutes',
  3600: '1 hour',
  14400: '4 hours',
  43200: '12 hours',
  86400: '1 day',
  604800: '1 week',
};
const HOUR_S = '3600';
/** @type {Target} */
const FLEET = { scope: 'fleet', target: '' };

/**
 * Return the active mutes that cover one of the targets.
 * @param {Api.FleetView} fleet @param {Target[]} targets
 */
export function mutesOf(fleet, targets) {
  return (fleet.mutes ?? []).filter((mute) =>
    targets.some(({ scope, target }) => {
      if (mute.scope === 'site' && scope === 'node')
        return sameName(mute.target, fleet.nodes.find(({ name }) => name === target)?.site ?? '');
      return mute.scope === 'fleet' || (mute.scope === scope && sameName(mute.target, target));
    }),
  );
}

/**
 * Return what must be muted to silence the incident: its node or site, one node for each cause, or else the fleet.
 * @param {Api.IncidentView} incident @param {Api.FleetView} fleet @returns {Target[]}
 */
export function incidentTargets({ cause, troubles, quorum_lost: quorumLost, causes_total: total }, fleet) {
  if (quorumLost || cause.kind === 'controller' || cause.kind === 'quorum') return [FLEET];
  if (cause.scope === 'node' || cause.scope === 'site') return [{ scope: cause.scope, target: cause.target }];
  const causes = troubles.filter((trouble) => trouble.is_cause);
  const names = [...new Set(causes.map(({ subject }) => subject.split(/--|\//)[0]))];
  const areNodes = names.length > 0 && names.every((name) => fleet.nodes.some((node) => node.name === name));
  return areNodes && causes.length >= (total ?? 0) ? names.map((target) => ({ scope: 'node', target })) : [FLEET];
}

/** @param {Target[]} targets */
export function muteButton(targets) {
  return h(
    'button',
    {
      type: 'button',
      'data-mute': 'choose',
      'data-targets': JSON.stringify(targets),
      'data-command': true,
      'data-key': 'mute',
    },
    'Mute…',
  );
}

/** @param {Api.Mute[]} mutes */
export function muteList(mutes) {
  const rows = mutes.map(({ scope, target, who, until }) =>
    h(
      'li',
      { 'data-key': `${scope} ${target}` },
      icon('info', 'info', 16),
      h(
        'p',
        {},
        h('strong', {}, `Notifications about ${where({ scope, target })} are muted until `, when(until), '. '),
        h('span.muted', {}, `Whatever is still wrong is sent then. Muted by ${who}.`),
      ),
      h(
        'button',
        {
          type: 'button',
          'data-mute': 'end',
          'data-targets': JSON.stringify([{ scope, target }]),
          'data-command': true,
        },
        'Unmute',
      ),
    ),
  );
  return rows.length > 0 && h('ul.pauses', { 'data-key': 'mutes' }, rows);
}

/** @param {Target[]} targets @param {string} seconds */
async function mute(targets, seconds) {
  await Promise.all(targets.map((target) => call('POST', '/mutes', { ...target, for_s: Number(seconds) })));
  toast(`Muted ${joinAnd(targets.map(where))} for ${DURATIONS[seconds]}.`);
}

/** @param {Target} muted */
async function unmute({ scope, target }) {
  await call('DELETE', scope === 'fleet' ? '/mutes' : `/mutes?${new URLSearchParams({ [scope]: target })}`);
  toast(`The mute of ${where({ scope, target })} has ended.`);
}

/** @param {Target[]} targets */
function askDuration(targets) {
  const isFleet = targets[0].scope === 'fleet';
  ask({
    title: `Mute ${joinAnd(targets.map(where))}`,
    consequence: [
      'This only holds back notifications. When the mute ends, you are notified of whatever is still wrong.',
      isFleet
        ? 'Until then, you get no notifications at all.'
        : 'A lost etcd quorum and an outage of other nodes are still sent.',
    ],
    warn: isFleet,
    choice: { title: 'For', options: Object.entries(DURATIONS), first: Object.keys(DURATIONS).indexOf(HOUR_S) },
    confirm: 'Mute',
    act: (/** @type {{choice: string}} */ { choice }) => mute(targets, choice),
  });
}

/** @param {Event} event */
export async function onMuteClick(event) {
  const { mute: action, targets: encoded } = /** @type {Element} */ (event.target).closest('button')?.dataset ?? {};
  if (!action || !encoded) return;
  const targets = JSON.parse(encoded);
  try {
    if (action === 'end') await unmute(targets[0]);
    else askDuration(targets);
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'warning');
  }
}
