// From when on nodes and links need attention: for the fleet, a site or a node.

import * as api from './api.js';
import { h } from './dom.js';
import { sentence } from './format.js';
import { asked, complain, drawTargets, onSubmit, sameName, saved, where } from './forms.js';
import { editedLimits, fieldText, limitOf } from './limitfields.js';
import { LIMITS, withUnit } from './metrics.js';
import { store } from './store.js';
import { Table } from './table.js';
import { toast } from './toast.js';

const form = document.getElementById('threshold-form');
const inputs = LIMITS.map(({ key, title, symbol }) =>
  h(
    'label',
    {},
    symbol ? `${title}, ${symbol} ` : `${title} `,
    h('input', { name: key, autocomplete: 'off', inputmode: 'decimal' }),
  ),
);
form.querySelector('.trouble').before(...inputs);
const fields = [...form.querySelectorAll('input')];

let thresholds = [];

export async function loadThresholds() {
  thresholds = await api.thresholds();
  fill(true);
}

const table = new Table(document.getElementById('thresholds'), {
  label: 'Thresholds',
  none: 'No thresholds are set. The defaults apply.',
  columns: [
    {
      title: 'Scope',
      value: where,
      cell: (one) => [sentence(where(one)), one.isUnused && h('span.muted.below', {}, 'matches no node')],
    },
    ...LIMITS.map(({ key, name, title, symbol, factor }) => ({
      title: title.toLowerCase() === name ? title : sentence(name),
      cell: (one) => withUnit(one[key] && one[key] * factor, symbol),
    })),
    {
      title: 'Set in',
      value: (one) => one.in_file,
      cell: (one) => (one.in_file ? 'settings file' : 'page or vagusctl'),
    },
    {
      title: 'Actions',
      cell: (one) =>
        !one.in_file &&
        h(
          'div.actions',
          {},
          (one.isUnused ? ['Remove'] : ['Change', 'Remove']).map((words) =>
            h(
              'button',
              {
                type: 'button',
                'data-threshold': words,
                'data-of': where(one),
                'data-command': true,
                'aria-label': `${words}: ${where(one)}`,
              },
              words,
            ),
          ),
        ),
    },
  ],
  key: where,
});

export function drawThresholds(fleet) {
  const applies = ({ scope, target }) =>
    scope === 'fleet' || fleet.nodes.some((node) => sameName(scope === 'site' ? node.site : node.name, target));
  table.show(thresholds.map((one) => (applies(one) ? one : { ...one, isUnused: true })));
  drawTargets(form, fleet);
  drawHints(fleet);
}

const savedFor = (scope, target) => thresholds.find((one) => one.scope === scope && sameName(one.target, target));

// An empty field shows the value that applies instead: the site's, the fleet's or the default.
function drawHints(fleet) {
  const { scope, target } = asked(form);
  const site = scope === 'node' && fleet.nodes.find((node) => node.name === target)?.site;
  const wider = [site && savedFor('site', site), scope !== 'fleet' && savedFor('fleet', '')].filter(Boolean);
  for (const field of fields) {
    const values = [...wider.map((one) => one[field.name]), limitOf(field.name).default];
    field.placeholder = fieldText(field.name, values.find(Boolean) ?? null);
  }
}

// Show the saved thresholds of the chosen scope.
function fill(keepsEdits = false) {
  if (store.fleet) drawThresholds(store.fleet);
  const { scope, target } = asked(form);
  const found = savedFor(scope, target);
  for (const field of fields) {
    if (keepsEdits && field.value !== field.defaultValue) continue;
    field.value = field.defaultValue = fieldText(field.name, found?.[field.name] ?? null);
  }
}

for (const name of ['scope', 'target']) form.elements[name].addEventListener('change', () => fill());

onSubmit(form, async () => {
  const limits = editedLimits(form);
  if (!Object.keys(limits).length) return toast('No threshold was changed.', 'info');
  await api.changeThresholds(asked(form), limits);
  for (const field of fields) field.defaultValue = field.value;
  toast(`Thresholds of ${where(asked(form))} saved.`);
  return saved();
});

async function remove({ scope, target }) {
  complain(form, '');
  try {
    await api.removeThresholds(scope, target);
    toast('Thresholds removed.');
    saved();
  } catch (error) {
    complain(form, error.message);
  }
}

document.getElementById('thresholds').addEventListener('click', (event) => {
  const { threshold: action, of } = event.target.closest('button')?.dataset ?? {};
  const one = thresholds.find((each) => where(each) === of);
  if (!one) return;
  if (action === 'Remove') {
    remove(one);
    return;
  }
  form.elements.scope.value = one.scope;
  drawTargets(form, store.fleet);
  form.elements.target.value =
    [...form.elements.target.options].find((option) => sameName(option.value, one.target))?.value ?? '';
  fill();
  fields[0].focus();
});
