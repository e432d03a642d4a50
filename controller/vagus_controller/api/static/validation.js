// Replaces the browser's messages about invalid fields, such as "Please match the requested format", with what to enter.
// A field with a `pattern` gives its own message in `data-format`.

/** @type {Set<HTMLInputElement>} */
const marked = new Set();

/** Return the message, or "" to keep the browser's. @param {HTMLInputElement} field */
function describe({ validity, type, min, max, step, minLength, dataset }) {
  if (validity.patternMismatch) return dataset.format ?? '';
  if (validity.tooShort) return `Use at least ${minLength} characters.`;
  if (type === 'number')
    return `Enter a ${step ? '' : 'whole '}number${min && ` from ${min}`}${max && ` up to ${max}`}.`;
  if (validity.badInput) return `Enter a complete ${type === 'datetime-local' ? 'date and time' : type}.`;
  return validity.valueMissing ? 'Fill in this field.' : '';
}

/** @param {Event} event */
function explain({ target: field }) {
  if (!(field instanceof HTMLInputElement) || field.validity.customError) return;
  field.setCustomValidity(describe(field));
  marked.add(field);
}

// A message keeps its field invalid, so it must go before the next attempt. Enter also clicks the submit button.
function clear() {
  for (const field of marked) field.setCustomValidity('');
  marked.clear();
}

document.addEventListener('invalid', explain, { capture: true });
for (const type of ['input', 'click']) document.addEventListener(type, clear, { capture: true });
