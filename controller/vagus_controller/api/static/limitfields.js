// Converts thresholds between the API's values and the text in a form's fields.

import { LIMITS } from './metrics.js';

/** @param {string} key */
export const limitOf = (key) => LIMITS.find((/** @type {{key: string}} */ limit) => limit.key === key);

/** @param {string} key @param {number | null} value */
export const fieldText = (key, value) =>
  value === null ? '' : String(Number((value * limitOf(key).factor).toPrecision(6)));

/**
 * Return the value for the API, or throw an error that says what to correct.
 * The fields hold text, because a number field would silently drop the comma of "1,5".
 * @param {HTMLInputElement} field
 */
function valueOf(field) {
  const { lowest, highest, factor, symbol, units } = limitOf(field.name);
  const [min, max] = [lowest * factor, highest * factor];
  const refuse = (/** @type {string} */ why) => {
    field.focus();
    throw new Error(`${field.labels?.[0].firstChild?.textContent?.trim()}: ${why}.`);
  };
  const [, digits, unit] =
    /^(\d+[.,]?\d*|[.,]\d+)\s*(\D*)$/.exec(field.value.normalize('NFKC').trim().toLowerCase()) ?? [];
  const scale = unit === '' || unit === symbol.toLowerCase() ? 1 : units[unit];
  if (typeof scale !== 'number') refuse(`expected a number such as 90 or 1.5, not “${field.value}”`);
  const decimal = Number(digits.replace(',', '.'));
  const grouped = Number(digits.replace(/[.,]/, ''));
  if (/^[1-9]\d{0,2}[.,]\d{3}$/.test(digits) && (digits.includes(',') || grouped * scale <= max))
    refuse(`${digits} is ambiguous; write ${grouped} or ${Number(decimal.toFixed(2))}`);
  if (decimal * scale < min || decimal * scale > max) refuse(`must be between ${min} and ${max}`);
  return (decimal * scale) / factor;
}

/**
 * Return the limits that the user has edited, for the API. An emptied field gives null.
 * @param {HTMLFormElement} form
 */
export function editedLimits(form) {
  const edited = [...form.querySelectorAll('input')].filter((field) => field.value !== field.defaultValue);
  return Object.fromEntries(edited.map((field) => [field.name, field.value.trim() ? valueOf(field) : null]));
}
