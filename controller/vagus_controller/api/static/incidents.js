// Incidents: those that are open, and those that were, back as far as the store goes.

import * as api from './api.js';
import { redraw } from './dom.js';
import { plural, rank, SMALL_FLEET } from './format.js';
import { merged } from './history.js';
import { faultKey, groupedList } from './incidentgroups.js';
import { foldMerged, incidentList } from './incidentlines.js';
import { labelOf, nameOf } from './labels.js';
import { Period } from './period.js';
import { drawSearchHint, readFilter } from './search.js';
import { page } from './shell.js';
import { drawSoon, listen, store } from './store.js';
import { toast } from './toast.js';

const PAGE = 30;
// The most incidents that the API returns at once.
const MOST = 1000;
// Many incidents often change together, so one request covers the changes of this many milliseconds.
const RELOAD_MS = 500;

const place = (id) => document.getElementById(id);
const subject = place('subject');
const period = new Period(place('subjects'), search);

let all = [];
let heard = performance.now();
// whether the store has older ones
let more = false;
let oldest;
let trouble = '';
let asked = 0;
let reload = 0;
// A notification about many nodes links to the incidents that have the same fault as this one.
let like = Number(new URLSearchParams(location.search).get('like')) || 0;

// The API offers every fleet-wide incident for a node. Keep one only if it involves the node or check, or lists too few problems to tell.
function isAffected(typed, { subject: about, troubles, troubles_total: total }) {
  const names = typed
    .toLowerCase()
    .split(/--|[^\p{L}\p{N}._-]+/u)
    .filter(Boolean);
  const isTypedCheck = ({ name, title }) =>
    name?.startsWith('check:') && title.toLowerCase().includes(typed.toLowerCase());
  return (
    about !== '' ||
    !typed ||
    total > troubles.length ||
    troubles.some((one) => isTypedCheck(one) || one.subject.split(/--|\//).some((name) => names.includes(name)))
  );
}

// Those that are open and the newest that were; or, before the id `before`, older ones.
async function load(before) {
  asked += 1;
  const mine = asked;
  const { subject: about = '', text } = await readFilter(store.fleet, subject.value.trim());
  const words = { subject: about, text, ...period.query, overlapping: true };
  // The newest incidents may all be open, so ask for enough to fill a page of past ones too.
  const openCount = store.fleet?.incidents.length ?? 0;
  const limit = like ? MOST : Math.min(PAGE + (before || openCount < SMALL_FLEET ? 0 : openCount), MOST);
  try {
    const [open, found] = await Promise.all([
      before ? [] : api.incidents({ ...words, show: 'open', limit: MOST }),
      api.incidents({ ...words, show: 'all', limit, before }),
    ]);
    const key = like && faultKey([...open, ...found].find(({ id }) => id === like) ?? (await api.incident(like)));
    if (mine !== asked) return;
    if (!before) {
      all = [];
      heard = performance.now();
    }
    all = merged(
      all,
      [...found, ...open].filter((one) => (!key || faultKey(one) === key) && isAffected(words.subject, one)),
    );
    oldest = found.at(-1)?.id;
    more = found.length === limit;
    trouble = '';
  } catch (error) {
    trouble = error.message;
  }
  drawSoon();
}

listen('incident', () => {
  reload ||= setTimeout(() => {
    reload = 0;
    load();
  }, RELOAD_MS);
});

function search() {
  like = 0;
  period.remember(nameOf(subject.value.trim()));
  load();
}

subject.value = new URLSearchParams(location.search).get('subject') ?? '';
place('search').addEventListener('submit', (event) => {
  event.preventDefault();
  search();
});
subject.addEventListener('search', search);
place('older').addEventListener('click', () => load(oldest));

const unacknowledged = () => all.filter((one) => one.state === 'open' && !one.acknowledged_by);

place('acknowledge-all').addEventListener('click', async () => {
  place('acknowledge-all').disabled = true;
  try {
    for (const { id } of unacknowledged()) await api.acknowledge(id);
  } catch (error) {
    toast(error.message, 'critical');
  }
  await load();
  place('acknowledge-all').disabled = false;
});

function draw(fleet) {
  const options = place('subjects');
  if (options.children.length !== fleet.nodes.length)
    options.replaceChildren(...fleet.nodes.map((node) => new Option(labelOf(node.name))));
  place('trouble').textContent = trouble;
  place('trouble').hidden = trouble === '';
  drawSearchHint(fleet, subject.value.trim());
  const about = subject.value.trim() && ` about ${labelOf(subject.value.trim())}`;
  const folded = foldMerged(all);
  const open = folded
    .filter((one) => one.state === 'open')
    .sort((a, b) => rank(b.severity) - rank(a.severity) || b.id - a.id);
  const list = fleet.nodes.length > SMALL_FLEET && !like && !about ? groupedList : incidentList;
  const inputs = [all, list, about, period.suffix];
  redraw(place('open'), inputs, () => [list(open, `No open incidents${about}${period.suffix}.`, heard)]);
  redraw(place('past'), inputs, () => [
    list(
      folded.filter((one) => one.state !== 'open'),
      `No past incidents${about}${period.suffix}.`,
      heard,
    ),
  ]);
  place('like').hidden = !like;
  place('acknowledge-all').hidden = !like || !unacknowledged().length;
  place('acknowledge-all').textContent = `Acknowledge ${plural(unacknowledged().length, 'incident')}`;
  place('older').hidden = !more;
}

page({ draw, opened: () => load() });
