// Shows what is silenced, and has the buttons that silence something or end a mute.

import { h, icon } from './dom.js';
import { closed, sentence } from './format.js';
import { sameName, saved, where } from './forms.js';
import { when } from './history.js';
import { FLEET, mute, openSilence } from './silence.js';
import { toast } from './toast.js';

/** @typedef {import('./silence.js').Target} Target */

/**
 * Return the mutes and the checks' windows that cover one of the targets, or all of them without `targets`.
 * pauses.js shows the other windows, because they stop failover.
 * @param {Api.FleetView} fleet @param {Target[]} [targets]
 */
export function mutesOf(fleet, targets) {
  const covers = (/** @type {Api.SilenceView} */ one, /** @type {Target} */ { scope, target, subject }) => {
    if (one.scope === 'check') return one.subject === subject;
    if (one.scope === 'site' && scope === 'node')
      return sameName(one.target, fleet.nodes.find(({ name }) => name === target)?.site ?? '');
    return one.scope === 'fleet' || (one.scope === scope && sameName(one.target, target));
  };
  return (fleet.silences ?? []).filter(
    (one) => !one.stops_failover && (targets?.some((target) => covers(one, target)) ?? true),
  );
}

/**
 * Return what silences the incident: its checks, its node or site, one node for each cause, or else the fleet.
 * @param {Api.IncidentView} incident @param {Api.FleetView} fleet @returns {Target[]}
 */
export function incidentTargets({ cause, troubles, quorum_lost: quorumLost, causes_total: total }, fleet) {
  if (quorumLost || cause.kind === 'controller' || cause.kind === 'quorum') return [FLEET];
  const ongoing = troubles.filter(({ over }) => !over);
  const subjects = [...new Set((ongoing.length ? ongoing : troubles).map(({ name }) => name ?? ''))];
  if (subjects.length > 0 && subjects.every((name) => name.startsWith('check:')))
    return subjects.map((subject) => ({ scope: 'check', target: '', subject }));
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
    'Silence…',
  );
}

/** Return a row's headline, its explanation, and its button or link. @param {Api.SilenceView} silence */
function rowParts({ kind, scope, target, detail, who, until, stops_failover: stopsFailover }) {
  const place = where({ scope, target });
  const link = (/** @type {string} */ href, words = 'Change') => h('a', { href }, words);
  switch (kind) {
    case 'mute':
      return [
        [`Notifications about ${place} are muted until `, when(until), '. '],
        `Whatever is still wrong is sent then.${who ? ` Muted by ${who}.` : ''}`,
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
      ];
    case 'window':
      return [
        `${sentence(place)} is in a maintenance window. `,
        [`${sentence(detail)}.`, stopsFailover && h('span', { 'data-failover': true }, ' Failover is paused too.')],
        link('/settings/silences'),
      ];
    case 'acknowledged':
      return [`Incident ${target} is acknowledged by ${who}. `, closed(detail), link(`/incidents/${target}`, 'Open')];
    case 'quiet':
      return [`Channel ${target} has quiet hours. `, closed(sentence(detail)), link('/settings')];
    default:
      return [
        `${detail} is ignored for ${place}. `,
        '',
        scope === 'node' && link(`/nodes/${encodeURIComponent(target)}`),
      ];
  }
}

/** @param {Api.SilenceView[]} silences */
export function muteList(silences) {
  const rows = silences.map((one) => {
    const [headline, explanation, action] = rowParts(one);
    return h(
      'li',
      { 'data-key': `${one.kind} ${one.scope} ${one.target} ${one.detail}` },
      icon('info', 'info', 16),
      h('p', {}, h('strong', {}, headline), h('span.muted', {}, explanation)),
      action,
    );
  });
  return rows.length > 0 && h('ul.pauses', { 'data-key': 'mutes' }, rows);
}

/** @param {Event} event */
export async function onMuteClick(event) {
  const { mute: action, targets: encoded } = /** @type {Element} */ (event.target).closest('button')?.dataset ?? {};
  if (!action) return;
  const targets = encoded ? JSON.parse(encoded) : [FLEET];
  try {
    if (action === 'end') {
      await mute(targets[0], 0);
      toast(`The mute of ${where(targets[0])} has ended.`);
      saved();
    } else await openSilence(targets);
  } catch (error) {
    toast(/** @type {Error} */ (error).message, 'warning');
  }
}
