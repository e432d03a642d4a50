// The services that the channel form offers, and how each one's fields become an Apprise URL.

import { h } from './dom.js';

/**
 * @typedef {{name: string, label: string, example?: string, value?: string, optional?: boolean, password?: boolean, options?: string[][]}} Field
 * @typedef {Record<string, string>} Values
 * @typedef {{title: string, help: string, fields: Field[], url: (values: Values) => string}} Service
 */

const encode = encodeURIComponent;
// Apprise would drop other addresses, or shorten them to somebody else's.
const EMAIL = /^\w[\w'=-]*(?:[.+][\w'=-]+)*@(?:(?:[a-z\d](?:[a-z\d-]*[a-z\d])?\.)+[a-z]{2,}|[a-z\d][a-z\d-]{5,})$/i;
const EXPECTED_EMAIL = "expected one email address, made of the letters a to z, digits and . _ - + = '";

/** @type {Service[]} */
export const SERVICES = [
  {
    title: 'ntfy',
    help: 'Subscribe to the same topic in the ntfy app. Anyone who knows a public topic can read it, so make it hard to guess.',
    fields: [
      { name: 'topic', label: 'Topic' },
      { name: 'server', label: 'Server', value: 'https://ntfy.sh' },
      { name: 'token', label: 'Access token', optional: true },
    ],
    url({ topic, server, token }) {
      match(topic, /^[\w-]{1,64}$/, 'Topic: use up to 64 letters, digits, hyphens and underscores.');
      const address = webAddress(server, 'Server');
      match(address.pathname, /^\/$/, 'Server: leave out the topic, as in https://ntfy.sh.');
      // In its other mode, Apprise does not send the token.
      return `${origin('ntfy', address)}/${topic}${query(Object.entries({ mode: 'private', ...(token && { token }) }))}`;
    },
  },
  {
    title: 'Telegram',
    help: 'Create a bot with @BotFather, and send it a message. The chat ID then appears at api.telegram.org/botTOKEN/getUpdates.',
    fields: [
      { name: 'token', label: 'Bot token', example: '123456789:AAE…' },
      { name: 'chat', label: 'Chat ID', example: '987654321' },
    ],
    url({ token, chat }) {
      match(
        token,
        /^\d+:[\w-]+$/,
        'Bot token: paste the whole token from @BotFather, including the digits and the colon.',
      );
      match(chat, /^(-?\d+|@\w+)$/, 'Chat ID: expected a number, or @name for a public channel.');
      return `tgram://${token}/${encode(chat)}`;
    },
  },
  {
    title: 'Discord',
    help: 'In the Discord channel’s settings, open Integrations, create a webhook and copy its URL.',
    fields: [{ name: 'url', label: 'Webhook URL', example: 'https://discord.com/api/webhooks/…' }],
    url({ url }) {
      const address = webAddress(url, 'Webhook URL');
      const pattern = /^(?:\w+\.)?discord(?:app)?\.com\/api\/(?:v\d+\/)?webhooks\/(\d+\/[\w-]+)\/?$/;
      const [, webhook] = match(
        address.host + address.pathname,
        pattern,
        'Webhook URL: expected https://discord.com/api/webhooks/ID/TOKEN.',
      );
      const thread = address.searchParams.get('thread_id');
      return `discord://${webhook}${query(thread ? [['thread', thread]] : [])}`;
    },
  },
  {
    title: 'Email',
    help: 'Port 465 uses TLS, and other ports use STARTTLS. Many providers need an app password. A home relay may need no login.',
    fields: [
      { name: 'to', label: 'Recipient', example: 'you@example.org' },
      { name: 'server', label: 'SMTP server', example: 'smtp.example.org:587' },
      {
        name: 'security',
        label: 'Encryption',
        // The reasons for a failed delivery name Apprise's options.
        options: [
          ['verified', 'on'],
          ['unverified', 'on, any certificate (verify=no)'],
          ['none', 'off (mode=insecure)'],
        ],
      },
      { name: 'user', label: 'Login', optional: true },
      { name: 'password', label: 'Password', password: true, optional: true },
      { name: 'sender', label: 'Sender', optional: true },
    ],
    url({ to, server, security, user, password, sender }) {
      const [, host, port = security === 'none' ? '25' : '587'] = match(
        server,
        /^([\w.-]+)(?::(\d{1,5}))?$/,
        'SMTP server: expected HOST or HOST:PORT, such as smtp.example.org:587.',
      );
      const from = sender || (EMAIL.test(user) ? user : to);
      match(to, EMAIL, `Recipient: ${EXPECTED_EMAIL}`);
      match(from, EMAIL, `Sender: ${EXPECTED_EMAIL}`);
      if (user) match(password, /./, 'Password: enter the password of this login, or leave both empty.');
      if (password) match(user, /./, 'Login: enter the login for this password, or leave both empty.');
      const mode = security === 'none' ? 'insecure' : port === '465' ? 'ssl' : 'starttls';
      const options = { smtp: host, from, mode, ...(security === 'unverified' && { verify: 'no' }) };
      const login = user && `${encode(user)}:${encode(password)}@`;
      return `mailtos://${login}${host}:${port}/${encode(to)}${query(Object.entries(options))}`;
    },
  },
  {
    title: 'Webhook',
    help: 'vagus posts JSON with the fields title, message and type.',
    fields: [{ name: 'url', label: 'Webhook URL', example: 'https://example.org/hook' }],
    url({ url }) {
      const address = webAddress(url, 'Webhook URL');
      // Apprise passes on the parameters that start with a hyphen, and takes the others for its own options.
      return (
        origin('json', address) +
        address.pathname +
        query([...address.searchParams].map(([key, value]) => [`-${key}`, value]))
      );
    },
  },
  {
    title: 'Other',
    help: 'Slack, Matrix, Pushover, Gotify and many more. Apprise’s documentation has the URL for each.',
    fields: [{ name: 'url', label: 'Apprise URL', example: 'pover://USER_KEY@TOKEN' }],
    url: ({ url }) => url,
  },
];

/**
 * Return the form controls of a service.
 * @param {Service} service
 */
export function serviceFields({ fields, help }) {
  const controls = fields.map(({ name, label, example, value, optional, password, options }) => {
    if (options) {
      const choices = options.map(([key, words]) => new Option(words, key));
      return h('label', {}, `${label} `, h('select', { 'data-name': name }, choices));
    }
    const kind = password
      ? { type: 'password', autocomplete: 'new-password' }
      : { autocomplete: 'off', autocapitalize: 'none', spellcheck: 'false' };
    return h(
      'label',
      {},
      optional ? `${label}, optional ` : `${label} `,
      h('input', { 'data-name': name, placeholder: example, value, required: !optional, maxlength: 4000, ...kind }),
    );
  });
  return [...controls, h('p.muted.grow', {}, `${help} These details are never shown again.`)];
}

/**
 * Return the Apprise URL for the controls in `parent`. Throws an error that names the invalid field.
 * @param {Service} service
 * @param {HTMLElement} parent
 */
export function serviceUrl(service, parent) {
  const inputs = [...parent.querySelectorAll('input'), ...parent.querySelectorAll('select')];
  return service.url(
    Object.fromEntries(
      inputs.map(({ dataset, type, value }) => [dataset.name, type === 'password' ? value : value.trim()]),
    ),
  );
}

/**
 * @param {string} text
 * @param {RegExp} pattern
 * @param {string} message the error to throw if the text does not match
 */
function match(text, pattern, message) {
  const found = pattern.exec(text);
  if (!found) throw new Error(message);
  return found;
}

/**
 * @param {string} text
 * @param {string} label
 */
function webAddress(text, label) {
  const message = `${label}: expected a web address that starts with https:// or http://.`;
  match(text, /^https?:\/\/\S+$/i, message);
  try {
    return new URL(text);
  } catch (cause) {
    throw new Error(message, { cause });
  }
}

/**
 * Return the start of an Apprise URL for a web address. Apprise marks HTTPS with an "s" after the scheme.
 * @param {string} scheme
 * @param {URL} address
 */
function origin(scheme, { protocol, username, password, host }) {
  return `${scheme}${protocol === 'https:' ? 's' : ''}://${username && `${username}:${password}@`}${host}`;
}

/**
 * Return a query string. Each part is encoded twice, which is the form that every release reads (notify/sender.py).
 * @param {string[][]} parameters
 */
function query(parameters) {
  return parameters.length ? `?${parameters.map((pair) => pair.map(encode).map(encode).join('=')).join('&')}` : '';
}
