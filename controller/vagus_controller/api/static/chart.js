// Figures over time, drawn by uPlot: means as lines within bands from lowest to highest, gaps where nothing is known. Incidents
// and moves get labelled lanes below the time axis. Below each stand its figures, in words and numbers.
//
// The colours are those of the legend's swatches, so they follow the appearance; see chart.css.

import { h, icon, replaceChildren, withCode } from './dom.js';
import { ABSENT, clock, rank } from './format.js';
import { ticks } from './ticks.js';
import uPlot from './vendor/uPlot.esm.js';

export const COLOURS = 8;
const DASHES = [[], [7, 4], [2, 3], [9, 3, 2, 3]];
const DAY_S = 86400;
const MOST_BANDS = 3;
// However wide a chart is, its time axis has at most this many ticks, and at most one a second.
const MOST_TICKS = 20;
// A mark is told when the cursor is so near, in CSS pixels.
const NEAR = 7;
// The space between the value axis' labels and the plot, and the axis' least width, in CSS pixels. Charts with short
// labels get the same width, so that they line up.
const AXIS_GAP = 8;
const LEAST_AXIS_WIDTH = 56;
// The height of a lane below the time axis, in sixteenths of a rem. chart.css makes room for it.
const LANE = 16;
const LEAST_TOP = { __proto__: null, share: 0.04, s: 0.01, B: 1024, 'B/s': 1024, cores: 0.1 };

const seen = (value) => value !== null && value !== undefined;
const two = (number) => String(number).padStart(2, '0');

// Lowest, mean, highest and last of a column; all null where it has nothing.
export function extent({ low, mean, high }) {
  let [least, most, total, count, last] = [null, null, 0, 0, null];
  mean.forEach((value, slot) => {
    if (!seen(value)) return;
    const [bottom, top] = [low?.[slot] ?? value, high?.[slot] ?? value];
    least = least === null ? bottom : Math.min(least, bottom);
    most = most === null ? top : Math.max(most, top);
    total += value;
    count += 1;
    last = value;
  });
  return { low: least, mean: count ? total / count : null, high: most, last };
}

// Sums from the first series on: null only where nothing at all is known.
export function stacked(columns) {
  let below = null;
  return columns.map((column) => {
    below = column.map((value, slot) => {
      const under = below?.[slot] ?? null;
      return seen(value) ? value + (under ?? 0) : under;
    });
    return below;
  });
}

function timeWords(splits, increment) {
  return splits.map((at, index) => {
    const when = new Date(at * 1000);
    const day = `${when.getDate()} ${when.toLocaleString('en-GB', { month: 'short' })}`;
    if (increment >= DAY_S) return day;
    const time = `${two(when.getHours())}:${two(when.getMinutes())}`;
    if (increment < 60) return `${time}:${two(when.getSeconds())}`;
    return index > 0 && when.getHours() === 0 && when.getMinutes() === 0 ? day : time;
  });
}

export class Chart {
  #plot = null;
  #shape = '';
  #series = [];
  #given = null;
  #hidden = new Set();
  #ticks = ticks('', 0, 1);

  // `title`; `format(value)`: in words; `unit` share, s, °C or "": how high the scale is at least; `floor`: where it
  // begins, null: by the figures; `stack`: the series are parts of a whole; `absent`: words where there is nothing;
  // `chosen(from, until)`: a part of the time was marked with the pointer. `picked(at, step)`: a slot was clicked.
  constructor({ title, format, unit = '', floor = 0, top = null, stack = false, absent = 'No data.', ...on }) {
    const { chosen = null, picked = null } = on;
    this.picked = picked;
    this.format = format;
    this.unit = unit;
    this.floor = floor;
    this.top = top ?? LEAST_TOP[unit] ?? 1;
    this.stack = stack;
    this.chosen = chosen;
    this.told = h('p.chart-told', { 'aria-hidden': 'true' });
    this.surface = h('div.chart-plot', {
      tabindex: 0,
      role: 'group',
      'aria-label': `${title}, over time: arrow keys read each value`,
    });
    this.legend = h('table.legend', { role: 'table', 'aria-label': title });
    this.empty = h('p.empty.chart-empty', {}, absent);
    this.spoken = h('p.sr', { role: 'status' });
    this.element = h(
      'section.card.chart',
      { 'aria-label': title },
      h('div.chart-head', {}, h('h3', {}, title), this.told),
      this.surface,
      this.empty,
      h('div.legend-room', {}, this.legend),
      this.spoken,
    );
    this.surface.addEventListener('keydown', (event) => this.#key(event));
    this.surface.addEventListener('blur', () => this.#point(null));
    this.surface.addEventListener('click', (event) => this.#click(event));
    this.legend.addEventListener('click', (event) => this.#toggle(event.target.closest('button')));
    new ResizeObserver(() => this.#fit()).observe(this.surface);
    charts.add(this);
  }

  // `at`, `step`: the slots. `from`, `until`: the time that is shown. `series`: [{name, mean, low?, high?, colour?, dash?}].
  // `strips`: [{name, severity, mean}], a bar along the bottom where the share is above 0. `marks`: [{at, severity, words}].
  // `spans`: [{from, until, severity, words}].
  show(given) {
    this.#given = given;
    this.#series = given.series
      .filter((one) => one.mean.some(seen))
      .map((one, index) => ({ colour: index % COLOURS, dash: 0, ...one }));
    const none = this.#series.length === 0;
    this.empty.hidden = !none;
    this.surface.hidden = none;
    this.legend.parentElement.hidden = none;
    this.told.hidden = none;
    if (none) {
      this.#destroy();
      return;
    }
    this.#drawLegend(null);
    this.#draw();
  }

  // Colours and size anew.
  refresh() {
    this.#shape = '';
    if (this.#series.length) this.#draw();
  }

  #destroy() {
    this.#plot?.destroy();
    this.#plot = null;
    this.#shape = '';
  }

  #data() {
    const { at } = this.#given;
    if (this.stack) return [at, ...stacked(this.#series.map((one) => one.mean))];
    return [at, ...this.#series.flatMap((one) => (this.#banded(one) ? [one.high, one.low, one.mean] : [one.mean]))];
  }

  // Many bands hide each other; the legend has their bounds.
  #banded(one) {
    return Boolean(one.low) && this.#series.length <= MOST_BANDS;
  }

  #draw() {
    const lanes = this.#lanes().length;
    this.surface.style.setProperty('--lanes', lanes);
    const shape = JSON.stringify([
      lanes,
      this.#series.map((one) => [one.name, one.colour, one.dash, Boolean(one.low)]),
      [...this.#hidden],
    ]);
    const data = this.#data();
    if (this.#plot && shape === this.#shape) {
      this.#plot.setData(data);
      return;
    }
    if (!this.surface.clientWidth) return;
    this.#destroy();
    this.#shape = shape;
    this.#plot = new uPlot(this.#options(), data, this.surface);
  }

  #fit() {
    const [width, height] = [this.surface.clientWidth, this.surface.clientHeight];
    if (!width || !this.#series.length) return;
    if (!this.#plot) this.#draw();
    else if (this.#plot.width !== width || this.#plot.height !== height) this.#plot.setSize({ width, height });
  }

  #colour(index) {
    const swatch = this.legend.querySelector(`.swatch.c${index}`);
    return swatch ? getComputedStyle(swatch).color : '#888';
  }

  #options() {
    const style = getComputedStyle(this.surface);
    const [ink, line] = [style.color, style.borderTopColor];
    const series = [{}];
    const bands = [];
    this.#series.forEach((one, index) => {
      const colour = this.#colour(one.colour);
      const show = !this.#hidden.has(one.name);
      const common = { show, points: { show: false }, spanGaps: false };
      if (this.stack) {
        series.push({ ...common, stroke: colour, width: 1, fill: index ? undefined : faint(colour, 0.45) });
        if (index) bands.push({ series: [index + 1, index], fill: faint(colour, 0.45) });
        return;
      }
      if (this.#banded(one)) {
        const first = series.length;
        series.push({ ...common, width: 0 }, { ...common, width: 0 });
        bands.push({ series: [first, first + 1], fill: faint(colour, this.#series.length > 1 ? 0.11 : 0.18) });
      }
      const fill = this.#series.length === 1 && this.floor !== null ? faint(colour, 0.1) : undefined;
      series.push({
        ...common,
        fill,
        stroke: colour,
        width: 1.6,
        dash: DASHES[one.dash % DASHES.length],
        points: { show: false, filter: lonely, size: 4, stroke: colour, fill: colour },
      });
    });
    // Larger where all text is (base.css).
    const scale = parseFloat(getComputedStyle(document.documentElement).fontSize) / 16;
    const axis = {
      stroke: ink,
      grid: { stroke: line, width: 1 },
      ticks: { show: false },
      font: `${12 * scale}px ${style.fontFamily}`,
    };
    return {
      width: this.surface.clientWidth,
      height: this.surface.clientHeight,
      series,
      bands,
      legend: { show: false },
      // Half of the last time's words, which stand at the edge.
      padding: [10, 26 * scale, this.#lanes().length * LANE * scale, 0],
      scales: {
        x: { time: true, range: () => [this.#given.from, this.#given.until] },
        y: { range: (_, least, most) => this.#range(least, most) },
      },
      axes: [
        {
          ...axis,
          grid: { show: false },
          space: (_, __, from, until, width) => Math.max(64 * scale, width / Math.min(until - from, MOST_TICKS)),
          size: 28 * scale,
          gap: 8,
          values: (_, splits, __, ___, increment) => timeWords(splits, increment),
        },
        {
          ...axis,
          space: 1,
          size: () => this.#axisWidth(axis.font, scale),
          gap: AXIS_GAP,
          splits: () => this.#ticks.values,
          values: () => this.#ticks.labels,
        },
      ],
      cursor: {
        sync: { key: 'time', filters: { pub: (type) => type === 'mousemove' || type === 'mouseleave' } },
        points: { show: false },
        y: false,
        drag: { x: this.chosen !== null, y: false, setScale: false },
      },
      hooks: {
        draw: [(plot) => this.#drawStrips(plot), (plot) => this.#drawLanes(plot, scale * devicePixelRatio, style)],
        setCursor: [(plot) => this.#moved(plot)],
        setSelect: [(plot) => this.#select(plot)],
      },
    };
  }

  #axisWidth(font, scale) {
    ruler.font = font;
    const widest = Math.max(...this.#ticks.labels.map((label) => ruler.measureText(label).width));
    return Math.max(Math.ceil(widest) + AXIS_GAP + 2, LEAST_AXIS_WIDTH * scale);
  }

  // The scale begins and ends at a tick.
  #range(least, most) {
    this.#ticks = ticks(this.unit, ...this.#bounds(least, most));
    return [this.#ticks.values[0], this.#ticks.values.at(-1)];
  }

  #bounds(least, most) {
    if (!seen(least)) return [this.floor ?? 0, (this.floor ?? 0) + this.top];
    if (this.floor !== null) return [this.floor, Math.max(most, this.floor + this.top)];
    const room = Math.max((most - least) * 0.1, 1);
    return [Math.floor(least < 0 ? least - room : Math.max(least - room, 0)), Math.ceil(most + room)];
  }

  // --- what happened -------------------------------------------------------------------------------------------------

  // Return [label, periods] for each lane that has something to show.
  #lanes() {
    const { from, until, spans = [], marks = [] } = this.#given;
    const shown = (periods) => periods.filter((one) => one.from <= until && (one.until ?? until) >= from);
    const moves = marks.map(({ at, severity }) => ({ from: at, until: at, severity }));
    return [
      ['Incident', shown(spans)],
      ['Move', shown(moves)],
    ].filter(([, periods]) => periods.length);
  }

  #drawLanes(plot, pixel, style) {
    const { ctx, bbox } = plot;
    const { from, until } = this.#given;
    ctx.save();
    Object.assign(ctx, { font: `${11 * pixel}px ${style.fontFamily}`, textAlign: 'right', textBaseline: 'middle' });
    this.#lanes().forEach(([label, periods], index, lanes) => {
      const middle = Math.round(ctx.canvas.height - (lanes.length - index - 0.5) * LANE * pixel);
      ctx.fillStyle = style.color;
      ctx.fillText(label, bbox.left - AXIS_GAP * devicePixelRatio, middle);
      ctx.fillStyle = style.borderTopColor;
      ctx.fillRect(bbox.left, middle - 3 * pixel, bbox.width, 6 * pixel);
      for (const period of periods.sort((a, b) => rank(a.severity) - rank(b.severity))) {
        const [left, right] = [Math.max(period.from, from), Math.min(period.until ?? until, until)].map((at) =>
          plot.valToPos(at, 'x', true),
        );
        ctx.fillStyle = colourOf(period.severity);
        ctx.fillRect(left, middle - 3 * pixel, Math.max(right - left, 4 * pixel), 6 * pixel);
      }
    });
    ctx.restore();
  }

  #drawStrips(plot) {
    const { ctx, bbox } = plot;
    const { at, step, strips = [] } = this.#given;
    const pixel = devicePixelRatio;
    ctx.save();
    strips.forEach((strip, index) => {
      ctx.fillStyle = colourOf(strip.severity);
      const top = bbox.top + bbox.height - (index + 1) * 6 * pixel;
      strip.mean?.forEach((value, slot) => {
        if (!value) return;
        const left = plot.valToPos(at[slot], 'x', true);
        ctx.fillRect(left, top, Math.max(plot.valToPos(at[slot] + step, 'x', true) - left, pixel), 5 * pixel);
      });
    });
    ctx.restore();
  }

  // What happened at the time under the cursor, in words.
  #happened(plot, left) {
    const { marks = [], spans = [], until } = this.#given;
    const when = plot.posToVal(left, 'x');
    const near = Math.abs(plot.posToVal(left + NEAR, 'x') - when);
    const found = marks.filter((mark) => Math.abs(mark.at - when) <= near);
    return [...spans.filter((span) => span.from - near <= when && (span.until ?? until) + near >= when), ...found];
  }

  // --- the cursor ----------------------------------------------------------------------------------------------------

  #moved(plot) {
    const { idx, left } = plot.cursor;
    const on = seen(idx) && left >= 0;
    this.#drawLegend(on ? idx : null);
    const happened = on ? this.#happened(plot, left) : [];
    replaceChildren(
      this.told,
      ...happened
        .slice(0, 2)
        .map((one) => h('span', {}, icon(one.severity, one.severity, 12), ' ', one.words.replaceAll('`', ''))),
    );
  }

  #select(plot) {
    const { left, width } = plot.select;
    if (width < 8) return;
    const [from, until] = [plot.posToVal(left, 'x'), plot.posToVal(left + width, 'x')];
    plot.setSelect({ left: 0, width: 0, top: 0, height: 0 }, false);
    this.chosen?.(from, until);
  }

  // uPlot swallows the click that ends a drag.
  #click({ clientX }) {
    const plot = this.#plot;
    if (plot) this.#pick(plot.posToIdx(clientX - plot.over.getBoundingClientRect().left));
  }

  #pick(slot) {
    if (seen(this.#given.at[slot])) this.picked?.(this.#given.at[slot], this.#given.step);
  }

  #point(slot) {
    const plot = this.#plot;
    if (!plot) return;
    const left = slot === null ? -10 : Math.max(1, plot.valToPos(this.#given.at[slot], 'x'));
    plot.setCursor({ left, top: slot === null ? -10 : 10 }, true, true);
  }

  #key(event) {
    const last = (this.#given?.at.length ?? 0) - 1;
    const slot = this.#plot?.cursor.idx ?? null;
    const shown = this.#plot?.cursor.left >= 0 ? slot : null;
    if (event.key === 'Enter') return this.#pick(shown);
    const far = event.shiftKey ? 10 : 1;
    const next = {
      ArrowLeft: (shown ?? last + 1) - far,
      ArrowRight: (shown ?? -1) + far,
      Home: 0,
      End: last,
      Escape: null,
    }[event.key];
    if (next === undefined || last < 0) return;
    event.preventDefault();
    const wanted = next === null ? null : Math.max(0, Math.min(last, next));
    this.#point(wanted);
    this.spoken.textContent =
      wanted === null
        ? ''
        : `${clock(this.#given.at[wanted])}: ${this.#series.map((one) => `${one.name} ${this.format(one.mean[wanted])}`).join(', ')}`;
  }

  // --- the legend ----------------------------------------------------------------------------------------------------

  #drawLegend(slot) {
    const { at, strips = [] } = this.#given;
    const title = slot === null ? 'last' : clock(at[slot]);
    const row = (one) => {
      const { low, mean, high, last } = extent(one);
      const value = slot === null ? last : one.mean[slot];
      const swatch = h(`span.swatch.c${one.colour}`, { 'data-dash': one.dash });
      const label = h('span', {}, withCode(one.name));
      const name = this.stack
        ? h('span.series', {}, swatch, label)
        : h(
            'button.series',
            { type: 'button', 'aria-pressed': !this.#hidden.has(one.name) ? 'true' : 'false', 'data-name': one.name },
            swatch,
            label,
          );
      const cells = [value, low, mean, high].map((figure) => h('td', {}, seen(figure) ? this.format(figure) : ABSENT));
      return h('tr', { 'data-key': one.name }, h('th', { scope: 'row' }, name), cells);
    };
    const strip = (one) => {
      const part = extent({ mean: one.mean ?? [] }).mean;
      return h(
        'tr',
        { 'data-key': `strip ${one.name}` },
        h(
          'th',
          { scope: 'row' },
          h('span.series', {}, icon(one.severity, part ? one.severity : 'unknown', 12), one.name),
        ),
        h(
          'td',
          { colspan: 4 },
          part === null
            ? 'not reported'
            : part === 0
              ? 'never in this period'
              : `${percent(part)} of the recorded time`,
        ),
      );
    };
    replaceChildren(
      this.legend,
      h(
        'thead',
        {},
        h(
          'tr',
          {},
          h('td', {}),
          [title, 'lowest', 'mean', 'highest'].map((words) => h('th', { scope: 'col' }, words)),
        ),
      ),
      h('tbody', {}, this.#series.map(row), strips.map(strip)),
    );
  }

  #toggle(button) {
    const name = button?.dataset.name;
    if (name === undefined) return;
    if (!this.#hidden.delete(name)) this.#hidden.add(name);
    this.#drawLegend(null);
    this.#draw();
  }
}

const percent = (part) =>
  part < 0.001 ? '<0.1 %' : part < 0.0995 ? `${(part * 100).toFixed(1)} %` : `${Math.round(part * 100)} %`;

// Only points that no line would show.
function lonely(plot, index) {
  const column = plot.data[index];
  const found = [];
  column.forEach((value, slot) => {
    if (seen(value) && !seen(column[slot - 1]) && !seen(column[slot + 1])) found.push(slot);
  });
  return found;
}

const faint = (colour, alpha) => colour.replace(/^rgb\((.*)\)$/, (_, parts) => `rgba(${parts}, ${alpha})`);

const ruler = document.createElement('canvas').getContext('2d');
const probe = h('span', { hidden: true });

// A severity's colour as the canvas takes it.
function colourOf(name) {
  if (!probe.isConnected) document.body.append(probe);
  probe.style.color = `var(--${name})`;
  return getComputedStyle(probe).color;
}

// --- a change of the appearance ------------------------------------------------------------------------------------------

const charts = new Set();
const anew = () => charts.forEach((chart) => chart.refresh());
new MutationObserver(anew).observe(document.documentElement, { attributes: true, attributeFilter: ['data-theme'] });
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', anew);
