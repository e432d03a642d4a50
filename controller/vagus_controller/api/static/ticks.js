// The value axis of a chart: round ticks, all in one unit.

const KIB = 1024;
// More intervals than this crowd the labels of a chart on a phone.
const MOST_INTERVALS = 4;
// A sum of shares can exceed 100 % by a rounding error, which must not add a tick. This is a share of one interval.
const SLACK = 0.01;

/**
 * Return the factor from stored to shown values, and the symbol, for an axis that reaches up to `top`.
 * @param {string} unit @param {number} top @returns {[number, string]}
 */
function shownUnit(unit, top) {
  if (unit === 'share') return [100, '%'];
  if (unit === 's') return top < 1 ? [1000, 'ms'] : [1, 's'];
  if (unit === 'cores') return [1, ''];
  if (unit !== 'B' && unit !== 'B/s') return [1, unit];
  const symbols = ['', 'Ki', 'Mi', 'Gi', 'Ti'].map((prefix) => prefix + unit);
  // From 800 on, the ticks would reach four digits.
  const power = Math.max(
    symbols.findIndex((_, at) => top / KIB ** at <= 800),
    0,
  );
  return [1 / KIB ** power, symbols[power]];
}

/**
 * Return ticks that cover the values from `least` to `most`, and their labels.
 * @param {string} unit "share", "s", "cores", "B", "B/s", or the symbol of any other unit
 * @param {number} least @param {number} most greater than `least`
 */
export function ticks(unit, least, most) {
  const [factor, symbol] = shownUnit(unit, most);
  const [low, high] = [least * factor, most * factor];
  const decade = 10 ** Math.floor(Math.log10((high - low) / MOST_INTERVALS));
  const first = (/** @type {number} */ step) => Math.floor(low / step + SLACK);
  const count = (/** @type {number} */ step) => Math.ceil(high / step - SLACK) - first(step);
  // Quarters look round only as whole numbers, such as 25 %.
  const steps = [1, 2, decade >= 10 ? 2.5 : 2, 5, 10].map((multiple) => multiple * decade);
  const step = steps.find((one) => count(one) <= MOST_INTERVALS) ?? 20 * decade;
  const shown = Array.from({ length: count(step) + 1 }, (_, at) => Number(((first(step) + at) * step).toPrecision(12)));
  return { values: shown.map((value) => value / factor), labels: shown.map((value) => `${value} ${symbol}`.trim()) };
}
