// The REST API, for the page: errors come back as words.

import { closed, sentence } from './format.js';

// Its message is a whole sentence.
export class ApiError extends Error {}

/** @type {Record<string, string>} */
const FIELD_NAMES = { at: 'days and hours', quiet: 'quiet hours', url: 'URL' };

/** Replace the API's keys at the start of each error, such as `quiet[1]`, with words. @param {string} errors */
const withFieldNames = (errors) =>
  errors.replace(
    /(?<=^|; )([a-z][a-z_]*?)(?:_s)?(?:\[\d+\])?(?=: )/g,
    (_key, name) => FIELD_NAMES[name] ?? name.replaceAll('_', ' '),
  );

/** @param {string} method @param {Response} answer */
async function describeFailure(method, answer) {
  // The page changes only what it has listed, and the API's own error names IDs that the page never shows.
  if (answer.status === 404 && ['PUT', 'PATCH', 'DELETE'].includes(method))
    return 'That no longer exists under this name. Reload the page to see what has changed.';
  const detail = (await answer.json().catch(() => null))?.detail;
  return detail ? closed(sentence(withFieldNames(detail))) : `The controller answered ${answer.status}.`;
}

// A request can be refused while the browser is still signing out. Leaving the page then would cancel the response,
// which deletes the cookie, or says that the sign-out could not be saved.
let isSigningOut = false;
document.querySelector('form[action="/logout"]')?.addEventListener('submit', () => {
  isSigningOut = true;
});

async function send(method, path, body, signal) {
  const headers = { Accept: 'application/json', 'X-Vagus-Request': 'page' };
  if (body !== undefined) headers['Content-Type'] = 'application/json';
  let answer;
  try {
    answer = await fetch(`/api/v1${path}`, {
      method,
      headers,
      credentials: 'same-origin',
      body: body === undefined ? undefined : JSON.stringify(body),
      signal,
    });
  } catch {
    throw new ApiError('No response from the controller. The request may or may not have reached it.');
  }
  if (answer.status === 401) {
    const here = location.pathname + location.search;
    const query = new URLSearchParams(here === '/' ? { over: 1 } : { next: here, over: 1 });
    if (!isSigningOut) location.assign(`/login?${query}`);
    throw new ApiError('Signed out: sign in again.');
  }
  if (answer.status === 403 && method !== 'GET') document.dispatchEvent(new Event('forbidden'));
  if (!answer.ok) throw Object.assign(new ApiError(await describeFailure(method, answer)), { status: answer.status });
  return answer;
}

export async function call(method, path, body) {
  const answer = await send(method, path, body);
  return answer.json().catch(() => null);
}

// A list is given item by item.
export const query = (words) => {
  const pairs = Object.entries(words).flatMap(([name, value]) =>
    Array.isArray(value) ? value.map((item) => [name, item]) : [[name, value]],
  );
  const given = pairs.filter(([, value]) => value !== undefined && value !== null && value !== '');
  return given.length ? `?${new URLSearchParams(given)}` : '';
};

export const me = () => call('GET', '/me');
// `limit`, `before` (an id: the next page), `subject`.
export const events = (words) => call('GET', `/events${query(words)}`);
export const ledger = (words) => call('GET', `/ledger${query(words)}`);
export const switchover = (pair, path, reason, force) => call('POST', '/switchover', { pair, path, reason, force });
export const failback = (pair, reason) => call('POST', '/failback', { pair, reason });
export const approve = (pair, reason) => call('POST', `/pairs/${encodeURIComponent(pair)}/approve`, { reason });
export const why = (subject) => call('GET', `/why/${encodeURIComponent(subject)}`);
export const plans = () => call('GET', '/plans');
// `ask`: see records.PlanAsk.
export const plan = (ask) => call('POST', '/plans', ask);
export const drills = () => call('GET', '/drills');
export const drill = (scope, target, reason) => call('POST', '/drills', { scope, target, reason });
export const pause = (scope, target, reason, seconds) =>
  call('POST', '/pauses', { scope, target, reason, for_s: seconds });
export const resume = (id) => call('DELETE', `/pauses/${id}`);

export const restartTailscaled = (node, reason) => call('POST', '/restarts', { node, reason });

const ofNode = (name, rest, words) => call('GET', `/nodes/${encodeURIComponent(name)}/${rest}${query(words)}`);
// `words`: at, span_s.
export const usage = (name, words) => ofNode(name, 'usage', words);
export const usageHistory = (name, words) => ofNode(name, 'usage/history', words);
export const mayReboot = (name) => ofNode(name, 'may-reboot', { confirm: false });

export const upgrades = () => call('GET', '/upgrades');
// `ask`: rollback, force.
export const startRollout = (ask) => call('POST', '/upgrades/rollout', ask);
export const cancelWaitingUpgrades = () => call('DELETE', '/upgrades/waiting');
export const stopRollout = () => call('DELETE', '/upgrades/rollout');

export const windows = () => call('GET', '/windows');
// `window`: at, reason, scope, target.
export const addWindow = (window) => call('POST', '/windows', window);
export const removeWindow = (id) => call('DELETE', `/windows/${id}`);
export const channels = () => call('GET', '/notifications');
// `channel`: name, url, severities, kinds, sites, quiet, quiet_severities, wait_s, repeat_s, recovery.
export const addChannel = (channel) => call('POST', '/notifications', channel);
// What is left out stays.
export const changeChannel = (name, changes) => call('PUT', `/notifications/${encodeURIComponent(name)}`, changes);
export const removeChannel = (name) => call('DELETE', `/notifications/${encodeURIComponent(name)}`);
export const testChannel = (channel) => call('POST', '/notifications/test', { channel });
export const thresholds = () => call('GET', '/thresholds');
// `place`: scope, target. A limit that is left out stays, and null removes one.
export const changeThresholds = (place, limits) => call('PATCH', '/thresholds', { ...place, limits });
export const removeThresholds = (scope, target) => call('PUT', '/thresholds', { scope, target });
// `rule`: scope, target, name, action.
export const setHealthRule = (rule) => call('PUT', '/health-rules', rule);
export const heartbeat = () => call('GET', '/heartbeat');
// `changes`: url, interval_s; what is left out stays.
export const setHeartbeat = (changes) => call('PUT', '/heartbeat', changes);
export const removeHeartbeat = () => call('DELETE', '/heartbeat');
export const testHeartbeat = () => call('POST', '/heartbeat/test');
export const settingsWarnings = () => call('GET', '/settings/warnings');
export const versions = () => call('GET', '/settings/versions');
// As the settings file takes it.
export const settingsToml = async () => (await call('GET', '/settings/toml')).toml;
// `newest`: the newest version that the user has seen.
export const restore = (version, newest) => call('POST', '/settings/restore', { version, newest });

// Why the controller gives no stream: "" when it should now; a page that is signed out goes to sign in.
export async function refusal() {
  const heard = new AbortController();
  try {
    await send('GET', '/stream', undefined, heard.signal);
    return '';
  } catch (error) {
    return error.message;
  } finally {
    heard.abort();
  }
}

export const agent = (name) => call('GET', `/nodes/${encodeURIComponent(name)}/agent`);
// `since`, `until`, `step`: seconds. `peer`: whose links, a list; null for all.
export const nodeHistory = (name, words) =>
  call('GET', `/nodes/${encodeURIComponent(name)}/history${query({ ...words, links: true })}`);
// Without its links.
export const machineHistory = (name, words) => call('GET', `/nodes/${encodeURIComponent(name)}/history${query(words)}`);
export const pairHistory = (pair, words) => call('GET', `/links/${encodeURIComponent(pair)}/history${query(words)}`);
// The same as a file for a spreadsheet.
export const nodeFile = (name) => (words) =>
  `/api/v1/nodes/${encodeURIComponent(name)}/history.csv${query({ ...words, links: true })}`;
export const pairFile = (pair) => (words) => `/api/v1/links/${encodeURIComponent(pair)}/history.csv${query(words)}`;
export const sparklines = () => call('GET', '/sparklines');

// `show`: open, all; `limit`, `before`, `subject`, `since`, `until`.
export const incidents = (words) => call('GET', `/incidents${query(words)}`);
export const incident = (id) => call('GET', `/incidents/${id}`);
export const acknowledge = (id) => call('POST', `/incidents/${id}/acknowledge`);
export const note = (id, text) => call('POST', `/incidents/${id}/note`, { text });
export const resolveIncident = (id, note) => call('POST', `/incidents/${id}/resolve`, { note });
