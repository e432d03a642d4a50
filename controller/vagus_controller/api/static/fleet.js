// The fleet page: how the fleet is and what to do, its links, quorum and nodes, and what vagus did last.

import { offer } from './addnode.js';
import * as api from './api.js';
import { CheckList } from './checks.js';
import { phone } from './commands.js';
import { h, redraw, replaceChildren } from './dom.js';
import { loadGuide, placeGuide } from './guide.js';
import { loadUpgradeSteps } from './upgradesteps.js';
import { drawHeadline } from './headline.js';
import { onRuleClick } from './health.js';
import { foldedLedger, isDecision, merged } from './history.js';
import { drawLinks, hasManyPairs } from './links.js';
import { Nodes } from './nodes.js';
import { drawVitals, incidentsBody, unlistedIncidents } from './overview.js';
import { blockedList, onMoveClick } from './moves.js';
import { muteList, mutesOf, onMuteClick } from './mutes.js';
import { heldList, onPauseClick } from './pauses.js';
import { drawQuorum, hasEtcd } from './quorum.js';
import { page } from './shell.js';
import { drawMap } from './sitemap.js';
import { isShownBySite } from './sites.js';
import { drawSiteTiles } from './sitetiles.js';
import { drawNow, drawSoon, listen } from './store.js';
import { Strip } from './strip.js';
import { unreportedNodes } from './unreported.js';

const [LATEST, LATEST_ON_PHONE] = [8, 3];
// Enough for one fault of all pairs of 20 nodes.
const ENTRIES = 200;
const MOST_ENTRIES = 1000;
// From so many nodes on there is something to filter.
const TOOLS_FROM = 8;
// With fewer nodes, the map only repeats the other cards, so it appears only while traffic is cut off.
const [MAP_FROM, MAP_FROM_ON_PHONE] = [4, 7];

// Each click on "Show more" adds this many rows of pairs.
const MORE_PAIRS = 40;

const ui = {
  filter: '',
  site: new URLSearchParams(location.search).get('site'),
  allSites: false,
  sites: null,
  all: false,
  morePairs: 0,
};
let ledger = [];

const place = (id) => document.getElementById(id);
const nodes = new Nodes(place('nodes'));
const checks = new CheckList(place('checks'), place('add-first-check'));
const strip = new Strip(place('strip'), place('strip-range'));

// In pixels of the usual text size: on a large screen the picture grows with the text.
const mapWidth = () =>
  Math.round((16 * place('map').clientWidth) / Number.parseFloat(getComputedStyle(document.documentElement).fontSize));
let width = 0;
new ResizeObserver(() => {
  if (width !== mapWidth()) drawSoon();
  width = mapWidth();
}).observe(place('map'));

function load() {
  loadGuide();
  loadUpgradeSteps();
  loadHistory();
  strip.load();
  checks.load();
}

async function loadHistory() {
  const trouble = place('history-trouble');
  try {
    let found = await api.ledger({ limit: ENTRIES });
    // A quiet fleet's newest entries are all of people who signed in.
    if (found.length === ENTRIES && !found.some(isDecision)) found = await api.ledger({ limit: MOST_ENTRIES });
    ledger = merged(ledger, found.filter(isDecision), ENTRIES);
    trouble.textContent = '';
  } catch (error) {
    trouble.textContent = error.message;
  }
  trouble.hidden = trouble.textContent === '';
  drawSoon();
}

// A minute's mean is all that they get in a minute.
const SPARKS_EVERY_MS = 60_000;

async function loadSparks() {
  if (!place('all-columns').checked) return;
  try {
    nodes.lines((await api.sparklines()).nodes);
  } catch {
    // The table does without: the banners say what is wrong with the controller.
  }
}

setInterval(() => !document.hidden && loadSparks(), SPARKS_EVERY_MS);

listen('ledger', (entry) => {
  if (isDecision(entry)) ledger = merged(ledger, [entry], ENTRIES);
});

function hideEmptyCards(fleet) {
  const count = fleet.nodes.length + unreportedNodes(fleet).length;
  const mapFrom = phone.matches ? MAP_FROM_ON_PHONE : MAP_FROM;
  place('map-card').hidden = count < mapFrom && !fleet.pairs.some((pair) => pair.cut_off);
  place('strip-card').hidden = !fleet.nodes.length;
  place('add-first-check').hidden = !fleet.nodes.length;
  place('links-card').hidden = !fleet.pairs.length;
  place('quorum-card').hidden = !hasEtcd(fleet);
  place('ledger-card').hidden = !ledger.length && place('history-trouble').hidden;
}

function draw(fleet) {
  hideEmptyCards(fleet);
  placeGuide(fleet);
  place('tools').hidden = fleet.nodes.length < TOOLS_FROM;
  place('add-node').classList.toggle('primary', !fleet.nodes.length);
  place('only-attention').hidden = !hasManyPairs(fleet);
  drawHeadline(place('headline'), fleet);
  drawVitals(place('vitals'), fleet, ledger);
  const incidents = unlistedIncidents(fleet);
  place('incidents-card').hidden = !incidents.length;
  place('incidents-title').textContent =
    incidents.length < fleet.incidents.length ? 'Other open incidents' : 'Open incidents';
  replaceChildren(place('incidents'), ...incidentsBody(fleet, incidents));
  drawQuorum(place('quorum'), fleet);
  drawLinks(place, fleet, ui);
  const held = [heldList(fleet), blockedList(fleet), muteList(mutesOf(fleet))].flat().filter(Boolean);
  place('pauses').hidden = !held.length;
  replaceChildren(place('pauses'), ...held);
  redraw(place('ledger'), [ledger, phone.matches], () => [
    foldedLedger(ledger, phone.matches ? LATEST_ON_PHONE : LATEST),
  ]);
  place('chosen-site').hidden = ui.site === null;
  redraw(place('chosen-site'), [ui.site], () => [
    h('span.grow', {}, 'Only ', h('strong', {}, ui.site), '.'),
    h('button.small', { type: 'button', 'data-action': 'site' }, 'Show all nodes'),
  ]);
  nodes.draw(fleet, ui);
  if (isShownBySite(fleet)) drawSiteTiles(place('map'), fleet, ui);
  else if (!place('map-card').hidden) drawMap(place('map'), fleet, (width ||= mapWidth()));
  strip.follow(fleet);
  checks.draw();
}

// The address names the chosen site, so that the browser's Back button returns to it from a node's page.
function chooseSite(site) {
  Object.assign(ui, { site, morePairs: 0 });
  history.replaceState(null, '', site === null ? location.pathname : `?${new URLSearchParams({ site })}`);
}

const actions = {
  site({ site = null }) {
    chooseSite(site === ui.site ? null : site);
    ui.filter = place('filter').value = '';
    place('nodes-card').focus({ preventScroll: true });
    if (place('nodes-card').getBoundingClientRect().top < 0) place('nodes-card').scrollIntoView();
  },
  allSites() {
    ui.allSites = true;
  },
  morePairs() {
    ui.morePairs += MORE_PAIRS;
  },
  sites({ a, b }) {
    ui.sites = ui.sites && ui.sites[0] === a && ui.sites[1] === b ? null : [a, b];
  },
  link({ a, b }) {
    ui.sites = [a, b];
    place('links-card').focus({ preventScroll: true });
    place('links-card').scrollIntoView();
  },
  pairs() {
    ui.all = place('all-pairs').checked = true;
    place('all-pairs').focus();
  },
};

document.addEventListener('click', (event) => {
  const button = event.target.closest('button[data-action]');
  if (!button) return;
  actions[button.dataset.action]?.(button.dataset);
  drawNow();
});

document.addEventListener('click', onPauseClick);
document.addEventListener('click', onMuteClick);
document.addEventListener('click', onMoveClick);
document.addEventListener('click', onRuleClick);

place('filter').addEventListener('input', (event) => {
  ui.filter = event.target.value;
  // A search covers the whole fleet.
  if (ui.site !== null) chooseSite(null);
  drawSoon();
});

place('all-pairs').addEventListener('change', (event) => {
  ui.all = event.target.checked;
  drawSoon();
});

place('all-columns').addEventListener('change', (event) => {
  nodes.showAll(event.target.checked);
  loadSparks();
  drawNow();
});

offer(place('add-node'));

page({ draw, opened: load, title: () => 'Fleet' });
