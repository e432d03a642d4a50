// One incident: its cause with what comes of it, its timeline, and what people write about it.

import * as api from './api.js';
import { CauseChart } from './causechart.js';
import { copyButton, withAdvice, withCommands } from './commands.js';
import { ask } from './dialog.js';
import { h, icon, replaceChildren, withCode } from './dom.js';
import { faultList } from './faultlist.js';
import { atMost, clock, closed, known, plural, sentence, subjectWords } from './format.js';
import { onSubmit } from './forms.js';
import { onRuleClick } from './health.js';
import { entryBody, entrySummary, when } from './history.js';
import {
  causesOf,
  describeStart,
  isMachineFault,
  machineRows,
  severityOf,
  standing,
  startOf,
  subjectLink,
  troubleList,
} from './incidentlines.js';
import { labelOf } from './labels.js';
import { incidentTargets, muteButton, muteList, mutesOf, onMuteClick } from './mutes.js';
import { isDormant, occurrenceList, phaseLine } from './occurrences.js';
import { MOODS, page } from './shell.js';
import { drawSoon, listen, named } from './store.js';
import { labelled, whatIsNext, whatToDo } from './summary.js';
import { toast } from './toast.js';

// Steps about pairs that follow each other within this many seconds belong to one failover.
const SAME_MOVE_S = 20;
// Durations and timestamps come from different clocks, which may disagree by this much.
const CLOCK_SLACK_S = 2;
const CAUSES_SHOWN = 3;
const DAY_S = 86400;
const DELIVERIES_EVERY_MS = 5000;

const place = (id) => document.getElementById(id);
const id = Number(location.pathname.split('/')[2]);
const chart = new CauseChart(place('cause-chart'));

let incident = null;
let heard = 0;
let trouble = '';
// The channels that have failed to deliver this incident's notification.
let failing = [];

function take(found) {
  incident = found;
  heard = performance.now();
  trouble = '';
  drawSoon();
}

async function load() {
  try {
    take(await api.incident(id));
  } catch (error) {
    trouble = error.message;
    drawSoon();
  }
}

async function loadDeliveries() {
  if (document.hidden) return;
  // The page's banner reports a controller that does not answer.
  failing = (await api.channels().catch(() => failing)).filter(({ undelivered }) => undelivered.includes(id));
  drawSoon();
}

// Deliveries are not in the event stream.
setInterval(loadDeliveries, DELIVERIES_EVERY_MS);

listen('incident', (found) => {
  if (found.id === id) take(found);
});

function say(where, words) {
  place(where).textContent = words;
  place(where).hidden = words === '';
}

function draw(fleet) {
  place('number').textContent = `#${id}`;
  say('trouble', trouble);
  place('known').hidden = incident === null;
  if (!incident) return;
  replaceChildren(place('name'), h('span', {}, withCode(sentence(incident.title, incident.subject))));
  replaceChildren(place('actions'), ...actions(fleet));
  replaceChildren(place('standing'), ...standingBody(fleet));
  place('occurrences-card').hidden = incident.occurrences.length < 2;
  place('occurrences-title').textContent = plural(incident.times, 'occurrence');
  replaceChildren(place('occurrences'), ...occurrenceList(incident, heard));
  drawCause(fleet);
  chart.draw(incident, fleet);
  replaceChildren(place('timeline'), ...timelineBody(fleet));
  replaceChildren(
    place('notes'),
    incident.notes.length
      ? h(
          'ul.notes',
          {},
          incident.notes.map((note) =>
            h('li', {}, h('p', {}, note.text), h('p.muted.below', {}, `${note.who}, `, when(note.at))),
          ),
        )
      : h('p.empty', {}, 'No notes yet.'),
  );
}

function standingBody(fleet) {
  const severity = severityOf(incident);
  const open = incident.state === 'open';
  const [first, ...rest] = standing(incident, heard);
  const did = closed(sentence(incident.did));
  const deeds = [
    !incident.why?.includes(did) && did,
    incident.rescued > 0 &&
      `Copies carried ${plural(incident.rescued, 'packet')} that would have been lost${incident.reopened ? ', over all outages' : ''}.`,
    incident.repair,
  ].filter(Boolean);
  // If a machine's fault is the cause, its row has the explanation, the time and the advice.
  const hasCauseRow = incident.troubles.some((one) => one.is_cause && isMachineFault(one));
  const why = hasCauseRow ? '' : explanation();
  const times = describeTimes(hasCauseRow ? causesOf(incident) > 1 : !why.includes(clock(startOf(incident))), severity);
  const rows = machineRows(incident, fleet);
  const faults = fleet.faults.filter((fault) => fault.incident === id);
  const pairs = incident.troubles.map(({ subject }) => named(fleet.pairs, subject.split('/')[0])).filter(Boolean);
  return [
    h(
      'p.state-line',
      {},
      icon(severity, severity, 24),
      h('span', {}, open ? `${MOODS[severity]}, ${first}` : sentence(first), ...rest),
    ),
    phaseLine(incident, heard),
    isDormant(incident) && h('p', { 'data-key': 'dormant' }, 'The fault is absent now, but keeps returning.'),
    why && h('p', {}, withCommands(why)),
    deeds.length > 0 && h('p', { 'data-key': 'did' }, withAdvice(deeds.join(' '))),
    open && whatToDo(withoutRepeats(advice(faults, rows), why)),
    faultList(rows),
    open && whatIsNext(pairs),
    ...(incident.doubts ?? []).map((doubt) => h('p', {}, withAdvice(closed(`vagus cannot tell ${doubt}`)))),
    open && muteList(mutesOf(fleet, incidentTargets(incident, fleet))),
    ...failing.map(({ name, failure }) =>
      h(
        'p.text-critical',
        {},
        withCode(`The notification to the channel "${name}" failed: ${closed(failure)} vagus keeps retrying. `),
        h('a', { href: '/settings' }, 'Fix the channel'),
      ),
    ),
    ...(incident.not_notified ?? []).map((reason) => h('p.muted', {}, withAdvice(reason))),
    incident.acknowledged_by &&
      h(
        'p',
        {},
        h('strong', {}, `${incident.acknowledged_by} ${open ? 'is' : 'was'} on it`),
        incident.acknowledged_at ? [' since ', when(incident.acknowledged_at)] : '',
        '.',
      ),
    incident.resolution && labelled('Resolved', closed(sentence(incident.resolution))),
    times.length > 0 && h('p.muted', { 'data-key': 'times' }, times),
  ].filter(Boolean);
}

// Return the incident's explanation without its first sentence, if that only repeats the heading.
function explanation() {
  const [why, title] = [inLocalTime(incident), incident.title].map((words) =>
    closed(sentence(words, incident.subject)),
  );
  return why.startsWith(title) ? why.slice(title.length).trim() : why;
}

function describeTimes(withStart, severity) {
  const { ended_at: endedAt, reopened, worst } = incident;
  return [
    withStart && [describeStart(incident), '. '],
    endedAt && ['Ended at ', when(endedAt), '.'],
    reopened > 0 &&
      incident.occurrences.length < 2 &&
      ` It came back ${reopened === 1 ? 'once' : `${reopened} times`}.`,
    worst !== severity && ` Its highest severity was “${known(worst)}”.`,
  ].filter(Boolean);
}

// Advice quotes findings that the explanation above it may already give.
const withoutRepeats = (text, shown) =>
  text
    .split(/(?<=\.) /)
    .filter((part) => !shown.includes(part))
    .join(' ');

// Return the advice that the `rows` of the machine faults do not already give.
function advice(faults, rows) {
  if (isDormant(incident)) return incident.advice;
  if (incident.troubles.every((one) => one.over) && !faults.length) return 'nothing. The incident closes by itself.';
  const rest = rows.length ? faults.filter(({ kind }) => kind !== 'machine' && kind !== 'incident') : faults;
  return [...new Set(rest.map((fault) => fault.advice))].join(' ').trim();
}

// List the problems that are not a machine's faults.
function drawCause(fleet) {
  const troubles = incident.troubles.filter((one) => !isMachineFault(one));
  const causes = troubles.filter((one) => one.is_cause);
  const others = troubles.filter((one) => !one.is_cause);
  const listedCauses = incident.troubles.filter((one) => one.is_cause).length;
  const causesLeft = causesOf(incident) - listedCauses;
  const isListedAbove = listedCauses > 0 && !causes.length;
  const similar = Math.max(causes.length - CAUSES_SHOWN, 0) + causesLeft;
  const list = (troubles) =>
    troubleList(
      troubles,
      fleet,
      heard,
      known(incident.state === 'open' ? incident.severity : incident.worst),
      isDormant(incident),
      incident.state !== 'open',
    );
  const left = incident.troubles_total - incident.troubles.length - causesLeft;
  place('cause-card').hidden = isListedAbove && !(others.length + left + similar);
  place('cause-title').textContent = isListedAbove ? 'Other problems' : 'Cause';
  replaceChildren(
    place('cause'),
    causes.length
      ? list(causes.slice(0, CAUSES_SHOWN))
      : !isListedAbove && h('p.empty', {}, 'The details are no longer stored.'),
    similar > 0 &&
      h(
        'details.consequences',
        { 'data-key': 'more' },
        h('summary', {}, `Show ${similar} more like these`),
        list(causes.slice(CAUSES_SHOWN)),
        causesLeft > 0 && h('p.muted', {}, `${causesLeft} more are not listed.`),
      ),
    others.length + left > 0 &&
      h(
        'details.consequences',
        { 'data-key': 'consequences' },
        h('summary', {}, `Show ${plural(others.length + left, 'resulting problem')}`),
        list(others),
        left > 0 && h('p.muted', {}, `${left} more are not listed.`),
      ),
  );
}

// The steps from before the last reopening are folded, so that their moves are not taken for this outage's.
function timelineBody(fleet) {
  const { at, duration_s: durationS, lasted_s: lastedS, reopened, recurring, timeline } = incident;
  const reopenedAt = (reopened || recurring) && lastedS != null ? at + durationS - lastedS - CLOCK_SLACK_S : -Infinity;
  const [earlier, latest] = [
    timeline.filter((step) => step.at < reopenedAt),
    timeline.filter((step) => step.at >= reopenedAt),
  ];
  const list = (steps) =>
    h(
      'ol.history',
      {},
      groupSteps(steps)
        .map((group, index) => groupLine(group, index, fleet))
        .reverse(),
    );
  return [
    timeline.length ? list(latest) : h('p.empty', {}, 'Nothing was recorded.'),
    earlier.length > 0 &&
      h('details.consequences', { 'data-key': 'earlier' }, h('summary', {}, 'Before it came back'), list(earlier)),
  ];
}

const isAboutPair = (step) => step.subject.includes('--') && (step.kind === 'verdict' || step.kind === 'action');

// Group the steps of each failover or failback. Every other step is a group of its own. Groups are ordered oldest first.
function groupSteps(steps) {
  const groups = [];
  let move = null;
  for (const step of [...steps].sort((a, b) => a.at - b.at)) {
    if (!isAboutPair(step)) groups.push([step]);
    else if (move && step.at - move.at(-1).at < SAME_MOVE_S) move.push(step);
    else groups.push((move = [step]));
  }
  return groups;
}

function groupLine(steps, key, fleet) {
  if (steps.length === 1) return stepLine(steps[0], key, fleet);
  // The latest decision tells how the group ended.
  const main = steps.findLast((step) => step.kind === 'action') ?? steps.at(-1);
  const pairs = new Set(steps.map((step) => step.subject.split('/')[0]));
  const title = `${subjectWords(main.subject)}${pairs.size > 1 ? ` and ${plural(pairs.size - 1, 'more pair')}` : ''}`;
  const rows = h(
    'ol.history',
    {},
    steps.map((step, index) => stepLine(step, index, fleet)),
  );
  return h(
    'li',
    { 'data-key': key },
    when(steps[0].at),
    stepIcon(main),
    h('details.expands', {}, entrySummary(title, stepText(main)), rows),
  );
}

const stepText = (step) => closed(sentence(step.text, step.subject));

function stepIcon(step) {
  const severity = atMost(known(step.severity), known(incident.worst));
  return icon(severity === 'ok' ? 'up' : severity, severity, 14);
}

function stepLine(step, key, fleet) {
  const subject =
    step.kind === 'incident' || step.kind === 'person' || !step.subject
      ? 'Incident'
      : step.subject === fleet.fleet
        ? 'Fleet'
        : subjectLink(step.subject, fleet);
  return h('li', { 'data-key': key }, when(step.at), stepIcon(step), entryBody(subject, stepText(step)));
}

// --- what a person may say -------------------------------------------------------------------------------------------------

function actions(fleet) {
  const button = (key, words, primary) =>
    h(
      primary ? 'button.primary' : 'button',
      { type: 'button', 'data-key': key, 'data-action': key, 'data-command': true },
      words,
    );
  if (incident.state !== 'open') return [];
  const restart = incident.stuck_tailscaled?.length > 0 && button('restart', 'Restart tailscaled');
  return [
    !incident.acknowledged_by && button('acknowledge', 'Acknowledge', true),
    restart,
    muteButton(incidentTargets(incident, fleet)),
    button('resolve', 'Resolve'),
  ].filter(Boolean);
}

const commands = {
  acknowledge() {
    ask({
      title: 'Acknowledge',
      consequence: ['Others see that you are on it. Its notifications stop, even for repeats, unless it gets worse.'],
      confirm: 'Acknowledge',
      act: async () => take(await api.acknowledge(id)),
    });
  },
  restart() {
    const nodes = incident.stuck_tailscaled;
    ask({
      title: nodes.length === 1 ? `Restart tailscaled on ${labelOf(nodes[0])}` : 'Restart tailscaled',
      consequence: [
        'The node restarts tailscaled if its own settings allow that, at most twice in six hours. It refuses while Tailscale carries traffic.',
      ],
      choice:
        nodes.length === 1 ? null : { title: 'Node', options: nodes.map((node) => [node, labelOf(node)]), first: 0 },
      reason: true,
      confirm: 'Restart',
      async act({ reason, choice }) {
        const { node } = await api.restartTailscaled(choice || nodes[0], reason);
        toast(`Restart ordered on ${labelOf(node)}. This page will show the result.`, 'info');
      },
    });
  },
  resolve() {
    ask({
      title: 'Resolve',
      consequence: ['This closes the incident, even if the problem is still there. A new or worse problem reopens it.'],
      reason: 'required',
      confirm: 'Resolve',
      act: async ({ reason }) => take(await api.resolveIncident(id, reason)),
    });
  },
};

document.addEventListener('click', (event) =>
  commands[event.target.closest('button[data-action]')?.dataset.action]?.(),
);
document.addEventListener('click', onMuteClick);
document.addEventListener('click', onRuleClick);

onSubmit(place('note-form'), async () => {
  const field = place('note');
  const typed = field.value;
  take(await api.note(id, typed.trim()));
  if (field.value === typed) field.value = '';
});

place('number').after(copyButton(location.href, 'Copy the link'));

page({
  draw,
  opened: () => Promise.all([load(), loadDeliveries()]),
  title: () => (incident ? `#${id} ${incident.title}` : `#${id}`),
});

// A stored explanation gives its times in UTC, for notifications. Show them in the viewer's zone, like all other times.
function inLocalTime({ why, at }) {
  return why.replace(/\b(\d\d:\d\d(?::\d\d)?) UTC\b(?! on )/g, (_match, time) => {
    const sinceMidnight = Date.parse(`1970-01-01T${time}Z`) / 1000;
    const nearest = sinceMidnight + DAY_S * Math.round((at - sinceMidnight) / DAY_S);
    return new Date(nearest * 1000).toLocaleTimeString('en-GB').slice(0, time.length);
  });
}
