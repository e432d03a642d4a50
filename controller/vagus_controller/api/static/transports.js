// How tunnels connect pairs (on the LAN, directly, through a relay), and what the fleet's own relays carry.

import { h } from './dom.js';
import { ABSENT, bytes, joinAnd, plural, relay, sentence } from './format.js';
import { labelOf, pairLabel } from './labels.js';
import { nodeUrl } from './nodes.js';
import { pairUrl } from './pairs.js';
import { pathName } from './pathlabels.js';

const WORDS = { __proto__: null, lan: 'LAN', direct: 'direct', relayed: 'relayed' };
const HOW = { __proto__: null, lan: 'over a LAN', direct: 'over a direct connection', relayed: 'through a relay' };
// A longer list of pairs is folded.
const MOST_PAIRS = 12;

// Of a pair's path, or of one end's link: "LAN", "direct", "via vps". Some links have only `relay`.
export function transport(of) {
  if (of.transport === 'relayed' && of.relayed_by) return `via ${labelOf(of.relayed_by)}`;
  return WORDS[of.transport] ?? relay(of.relay);
}

// A line for each path: how many pairs have each transport, and its relays.
export function transportLines(fleet) {
  const counts = new Map();
  for (const pair of fleet.pairs) {
    for (const { path, transport: how } of pair.paths) {
      if (!counts.has(path)) counts.set(path, { lan: 0, direct: 0, relayed: 0 });
      if (how in WORDS) counts.get(path)[how] += 1;
    }
  }
  return [...counts].map(([path, count]) => {
    const kinds = Object.keys(WORDS).filter((how) => count[how]);
    const parts = kinds.map((how) => `${count[how]} ${HOW[how]}`);
    const total = kinds.reduce((sum, how) => sum + count[how], 0);
    const relays = fleet.nodes.flatMap(({ name, relaying }) =>
      relaying
        .filter((one) => one.path === path && one.pairs.length)
        .map((one) => [' ', h('a', { href: nodeUrl(name) }, labelOf(name)), ` relays ${load(one)}.`]),
    );
    return (
      parts.length > 0 &&
      h(
        'p.muted.transports',
        { 'data-key': path },
        h('strong', {}, sentence(pathName(path))),
        ` is up for ${plural(total, 'pair')}${parts.length > 1 ? `: ${joinAnd(parts)}` : `, ${HOW[kinds[0]]}`}.`,
        relays,
      )
    );
  });
}

const load = ({ pairs, bps }) => `${plural(pairs.length, 'pair')}${bps === null ? '' : ` at ${bytes(bps)}/s`}`;

export function relayBody(node) {
  const fact = (term, value) => h('div', {}, h('dt', {}, term), h('dd', {}, value));
  return node.relaying.map(({ path, pairs, bps, bytes: total }) => {
    const list = h(
      'ul.relayed-pairs',
      {},
      pairs.map((name) => h('li', { 'data-key': name }, h('a', { href: pairUrl({ name }) }, pairLabel(name)))),
    );
    return h(
      'div',
      { 'data-key': path },
      h(
        'dl.facts',
        {},
        fact('Path', path),
        fact('Pairs', pairs.length),
        fact('Rate', bps === null ? ABSENT : `${bytes(bps)}/s`),
        fact('Total', bytes(total)),
      ),
      pairs.length > MOST_PAIRS
        ? h('details.rest', {}, h('summary', {}, `Show ${pairs.length} pairs`), list)
        : pairs.length > 0 && list,
    );
  });
}
