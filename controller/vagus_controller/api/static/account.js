// The sections of Settings about access: who I am, my password and devices, API tokens, and the users.

import { call } from './api.js';
import { copyButton } from './commands.js';
import { ask } from './dialog.js';
import { h, replaceChildren } from './dom.js';
import './sections.js';
import { page } from './shell.js';
import { listen } from './store.js';

const LAPSES =
  ' It works only while you keep signing in. For a lasting token, run “sudo vagusctl tokens create NAME” on the controller.';
// The entries that each list shows.
const shown = new Map();
const entry = (list, id) => shown.get(list).find((one) => one.id === id);
const place = (id) => document.getElementById(id);
const show = (id, visible) => {
  place(id).hidden = !visible;
};

page({ draw() {} });
const me = await attempt(() => call('GET', '/me'));

async function attempt(act) {
  try {
    return await act();
  } catch (error) {
    place('trouble').textContent = error.message;
    show('trouble', true);
    throw error;
  }
}

function day(at) {
  return new Date(at * 1000).toLocaleDateString(undefined, { year: 'numeric', month: 'short', day: 'numeric' });
}

function used(at) {
  return at === null
    ? 'never'
    : new Date(at * 1000).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'short' });
}

function table(heads, rows) {
  if (!rows.length) return h('p.empty', {}, 'None yet.');
  const cells = (row) =>
    row.map((cell, index) =>
      h(index ? 'td' : 'th', { scope: index ? null : 'row', 'data-label': heads[index] || null }, cell),
    );
  return h(
    'table.cards',
    {},
    h(
      'thead',
      {},
      h(
        'tr',
        {},
        heads.map((head) => h('th', { scope: 'col' }, head)),
      ),
    ),
    h(
      'tbody',
      {},
      rows.map((row) => h('tr', {}, cells(row))),
    ),
  );
}

// Leave an unchanged list alone, so that its buttons keep the focus.
function drawList(id, heads, entries, row) {
  if (JSON.stringify(shown.get(id)) !== JSON.stringify(entries))
    replaceChildren(place(id), table(heads, entries.map(row)));
  shown.set(id, entries);
}

const button = (action, name, words, whom = name) =>
  h('button', { type: 'button', 'data-action': action, 'data-name': name, 'aria-label': `${words}: ${whom}` }, words);

async function drawDevices() {
  const sessions = await attempt(() => call('GET', '/sessions'));
  const row = (one) => {
    const name = one.browser || 'Browser';
    return [
      [name, one.stays && [' ', h('span.chip', {}, 'stays signed in')], h('span.muted.below', {}, one.address)],
      one.user,
      day(one.made_at),
      day(one.used_at),
      one.is_current
        ? h('span.tag', {}, 'this device')
        : button('signOut', one.id, 'Sign out', `${name} of ${one.user}`),
    ];
  };
  drawList('device-list', ['Device', 'User', 'Since', 'Last used', ''], sessions, row);
}

function expiry({ expires_at: at, expired, needs_sign_in: needsSignIn }) {
  if (expired) return h('strong.text-critical', {}, `Expired on ${day(at)}`);
  return at === null ? 'never' : `${day(at)}${needsSignIn ? ', unless its creator signs in again' : ''}`;
}

const creator = ({ owner }) => (owner === '-' ? 'http.token_file' : owner);

async function drawTokens() {
  const tokens = await attempt(() => call('GET', '/tokens'));
  const row = (one) => [
    one.name,
    one.role,
    creator(one),
    expiry(one),
    used(one.used_at),
    button('revoke', one.id, 'Revoke', one.name),
  ];
  drawList('token-list', ['Name', 'Role', 'Created by', 'Expires', 'Last used', ''], tokens, row);
}

async function drawUsers() {
  const users = await attempt(() => call('GET', '/users'));
  const row = (one) => {
    const other = one.role === 'operator' ? 'viewer' : 'operator';
    return [
      one.name,
      one.role,
      day(one.made_at),
      [
        button(other, one.name, `Make ${other}`),
        me.allows_passwords && button('password', one.name, 'New password'),
        button('remove', one.name, 'Remove'),
      ],
    ];
  };
  drawList('user-list', ['Name', 'Role', 'Since', ''], users, row);
}

const sure = (title, words, confirm, act) => ask({ title, consequence: [words], confirm, act });

const user = (name) => `/users/${encodeURIComponent(name)}`;
// After a change of one's own role, the whole page offers something else.
const role = (name, to) => () =>
  call('PUT', user(name), { role: to }).then(name === me.name ? () => location.reload() : drawUsers);
const actions = {
  signOut(id) {
    const device = entry('device-list', id);
    const origin = device.address ? ` from ${device.address}` : '';
    sure(
      `Sign out ${device.browser || 'a browser'} of ${device.user}`,
      `This device signed in${origin} on ${used(device.made_at)}. It loses access at once.`,
      'Sign out',
      () => call('DELETE', `/sessions/${encodeURIComponent(id)}`).then(drawDevices),
    );
  },
  revoke(id) {
    const token = entry('token-list', id);
    const use = token.used_at === null ? 'never used' : `last used on ${used(token.used_at)}`;
    const effect = token.expired ? 'It has already expired.' : 'Programs that use it lose access at once.';
    sure(
      `Revoke the token ${token.name}`,
      `This ${token.role} token was created by ${creator(token)}, and ${use}. ${effect}`,
      'Revoke',
      () => call('DELETE', `/tokens/${encodeURIComponent(id)}`).then(drawTokens),
    );
  },
  viewer: (name) =>
    sure(
      `Make ${name} a viewer`,
      'Viewers see everything and cannot change anything. This applies at once.',
      'Make viewer',
      role(name, 'viewer'),
    ),
  operator: (name) =>
    sure(
      `Make ${name} an operator`,
      'An operator can move the fleet’s traffic and change users.',
      'Make operator',
      role(name, 'operator'),
    ),
  remove: (name) =>
    sure(`Remove ${name}`, 'Their sessions, API tokens and join lines end at once.', 'Remove', () =>
      call('DELETE', user(name)).then(drawUsers).then(drawTokens).then(drawDevices),
    ),
  password(name) {
    const input = h('input', {
      type: 'password',
      autocomplete: 'new-password',
      minlength: 10,
      maxlength: 200,
      required: true,
    });
    ask({
      title: `New password for ${name}`,
      consequence: ['Their sessions end at once.', h('label', {}, 'New password, 10 characters or more ', input)],
      confirm: 'Set password',
      act: () => call('PUT', user(name), { password: input.value }).then(drawUsers).then(drawDevices),
    });
  },
};

document.addEventListener('click', (event) => {
  const pressed = event.target.closest('button[data-action]');
  if (pressed) actions[pressed.dataset.action](pressed.dataset.name);
});

// `send(fields)` gives what to say when it is done.
function onSubmit(id, send) {
  const form = place(id);
  const said = form.querySelector('.said');
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    const submit = form.querySelector('button');
    submit.disabled = true;
    said.classList.remove('text-critical');
    try {
      replaceChildren(said, ...(await send(form.elements)));
      form.reset();
    } catch (error) {
      said.classList.add('text-critical');
      replaceChildren(said, document.createTextNode(error.message));
    } finally {
      submit.disabled = false;
    }
  });
}

onSubmit('password-form', async (fields) => {
  await call('POST', '/me/password', { old: fields.old.value, new: fields.new.value });
  await drawDevices();
  return [document.createTextNode('Changed. Your other sessions have ended.')];
});

onSubmit('token-form', async (fields) => {
  const days = fields.days.value;
  const made = await call('POST', '/tokens', {
    name: fields.name.value.trim(),
    role: fields.role.value,
    expires_in_s: days === '' ? null : Number(days) * 86400,
  });
  await drawTokens();
  return [
    document.createTextNode('Copy it now, it is shown only once:'),
    h('code.secret', { tabindex: 0 }, made.secret),
    copyButton(made.secret, 'Copy the token'),
    ...(made.token.needs_sign_in ? [document.createTextNode(LAPSES)] : []),
  ];
});

onSubmit('user-form', async (fields) => {
  const name = fields.name.value.trim();
  await call('POST', '/users', { name, role: fields.role.value, password: fields.password.value });
  await drawUsers();
  return [document.createTextNode(`${name} can sign in now.`)];
});

const how = { password: 'by password', oidc: 'by OpenID Connect', file: 'with a link from the controller’s shell' }[
  me.origin
];
replaceChildren(place('who'), document.createTextNode(`Account of ${me.name} `), h('span.chip', {}, me.role));
place('who').title = `signed in ${how}`;
show('password', me.has_password);
show('tokens', true);
place('token-form').elements.role.options[1].disabled = me.role !== 'operator';
show('users', me.role === 'operator');
show('only-operators', me.role !== 'operator');
show('user-form', me.allows_passwords);
show('passwords-off', !me.allows_passwords);
const drawLists = () => Promise.all([drawDevices(), drawTokens(), me.role === 'operator' && drawUsers()]);
await drawLists();

async function refresh() {
  if ((await call('GET', '/me')).role === me.role) await drawLists();
  else location.reload();
}

// Only operators receive these entries. A viewer's lists catch up when the viewer returns to the window.
listen('ledger', ({ action }) => ['accounts', 'sign-in', 'sign-out'].includes(action) && refresh().catch(() => {}));
window.addEventListener('focus', () => refresh().catch(() => {}));
