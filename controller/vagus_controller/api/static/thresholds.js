// From when on nodes and links need attention: for the fleet, a site or a node.

import * as api from './api.js';
import { h } from './dom.js';
import { sentence } from './format.js';
import { asked, complain, drawTargets, sameName, saved, where } from './forms.js';
import { fieldText, valueOf } from './limitfields.js';
import { LIMITS, withUnit } from './metrics.js';
import { store } from './store.js';
import { Table } from './table.js';
import { toast } from './toast.js';

const form = document.getElementById('threshold-form');
const inputs = LIMITS.map(({ key, title, symbol, factor, default: usual }) =>
  h('label', {}, symbol ? `${title}, ${symbol} ` : `${title} `, h('input', { name: key, placeholder: usual ? usual * factor : '', autocomplete: 'off', inputmode: 'decimal' })),
);
form.querySelector('.trouble').before(...inputs);
const fields = [...form.querySelectorAll('input')];

let thresholds = [];
// Whether somebody has typed what is not saved yet.
let typed = false;

export async function loadThresholds() {
  thresholds = await api.thresholds();
  if (!typed) fill();
}

const table = new Table(document.getElementById('thresholds'), {
  label: 'Thresholds',
  none: 'No thresholds are set. The defaults apply.',
  columns: [
    { title: 'Scope', value: where, cell: (one) => sentence(where(one)) },
    ...LIMITS.map(({ key, name, title, symbol, factor }) => ({ title: title.toLowerCase() === name ? title : sentence(name), cell: (one) => withUnit(one[key] && one[key] * factor, symbol) })),
    { title: 'Set in', value: (one) => one.in_file, cell: (one) => (one.in_file ? 'settings file' : 'page or vagusctl') },
    {
      title: 'Actions',
      cell: (one) =>
        !one.in_file &&
        h('div.actions', {}, ['Change', 'Remove'].map((words) => h('button', { type: 'button', 'data-threshold': words, 'data-of': where(one), 'data-command': true, 'aria-label': `${words}: ${where(one)}` }, words))),
    },
  ],
  key: where,
});

export function drawThresholds(fleet) {
  table.show(thresholds);
  drawTargets(form, fleet);
}

// Those that stand for what is chosen: who saves changes them.
function fill() {
  if (store.fleet) drawTargets(form, store.fleet);
  typed = false;
  const { scope, target } = asked(form);
  const found = thresholds.find((one) => one.scope === scope && sameName(one.target, target));
  for (const field of fields) field.value = fieldText(field.name, found?.[field.name] ?? null);
}

for (const name of ['scope', 'target']) form.elements[name].addEventListener('change', fill);
for (const field of fields) {
  field.addEventListener('input', () => {
    typed = true;
  });
}

async function save(values, done) {
  complain(form, '');
  try {
    await api.setThreshold(values);
    typed = false;
    toast(done);
    saved();
  } catch (error) {
    complain(form, sentence(error.message));
  }
}

form.addEventListener('submit', (event) => {
  event.preventDefault();
  try {
    const values = fields.filter((field) => field.value.trim() !== '').map((field) => [field.name, valueOf(field)]);
    save({ ...asked(form), ...Object.fromEntries(values) }, `Thresholds of ${where(asked(form))} saved.`);
  } catch (error) {
    complain(form, error.message);
  }
});

document.getElementById('thresholds').addEventListener('click', (event) => {
  const { threshold: action, of } = event.target.closest('button')?.dataset ?? {};
  const one = thresholds.find((each) => where(each) === of);
  if (!one) return;
  if (action === 'Remove') {
    save({ scope: one.scope, target: one.target }, 'Thresholds removed.');
    return;
  }
  form.elements.scope.value = one.scope;
  drawTargets(form, store.fleet);
  form.elements.target.value = [...form.elements.target.options].find((option) => sameName(option.value, one.target))?.value ?? '';
  fill();
  fields[0].focus();
});
