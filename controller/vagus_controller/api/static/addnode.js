// Adding a node: a name, and then the line that is pasted on the machine. And removing one that was added so.

import { call } from './api.js';
import { ask } from './dialog.js';
import { h } from './dom.js';

// Shows the button where this controller adds nodes.
export async function offer(button) {
  button.addEventListener('click', () => wanted());
  try {
    button.hidden = !(await call('GET', '/joining')).possible;
    document.body.dataset.joins = button.hidden ? 'no' : 'yes';
  } catch {
    // The banners say what is wrong with the controller.
  }
}

function wanted() {
  const name = h('input', { maxlength: 63, autocomplete: 'off', spellcheck: 'false', required: true, pattern: '[a-z0-9]([a-z0-9._\\-]*[a-z0-9])?' });
  const site = h('input', { maxlength: 64, autocomplete: 'off' });
  const again = h('input', { type: 'checkbox' });
  const endpoint = h('input', { maxlength: 260, autocomplete: 'off', spellcheck: 'false', placeholder: 'home.example.org:51820' });
  ask({
    title: 'Add a node',
    consequence: [
      'You get a line to paste on the machine. It works once, for an hour.',
      h('label', {}, 'Name, such as tokyo ', name),
      h('label', {}, 'Site, such as Tokyo ', site),
      h('details', {}, h('summary', {}, 'Options'), h('label', {}, 'Public endpoint, if a router forwards a port to its UDP 51820. Only one node needs one ', endpoint), h('label.check', {}, again, ' Re-enrol an existing node (new disk or new machine)')),
    ],
    confirm: 'Create line',
    async act() {
      const made = await call('POST', '/joining', { name: name.value.trim(), site: site.value.trim(), endpoint: endpoint.value.trim(), again: again.checked });
      // When this dialog has closed.
      setTimeout(() => told(made));
    },
  });
}

function told(made) {
  const line = h('code.secret', { tabindex: 0 }, made.line);
  ask({
    title: `Run this on ${made.name}`,
    consequence: [line, 'The node appears here a few seconds later. This line is shown only once.'],
    confirm: 'Copy and close',
    async act() {
      getSelection().selectAllChildren(line);
      try {
        await navigator.clipboard.writeText(made.line);
      } catch {
        // Without TLS, browsers have no clipboard for pages.
        if (!document.execCommand('copy')) throw new Error('This browser blocks clipboard access. Select the line and copy it.');
      }
    },
  });
}

let added = [];

// Learns which nodes can be removed here, and calls `draw` when it knows.
export async function learn(draw) {
  try {
    added = (await call('GET', '/joining')).nodes.filter((node) => node.joined_at !== null).map((node) => node.name);
    draw();
  } catch {
    // As above.
  }
}

export const removeButton = (name) => added.includes(name) && h('button.quiet', { type: 'button', 'data-remove': name }, 'Remove node');

document.addEventListener('click', (event) => {
  const name = event.target.closest('button[data-remove]')?.dataset.remove;
  if (!name) return;
  ask({
    title: `Remove ${name}`,
    consequence: [
      'Within seconds the other nodes drop it, vagus stops routing its traffic, and its broker password is revoked. Files on the node stay.',
      'The controller restarts for a second, which moves no traffic.',
    ],
    warn: true,
    confirm: 'Remove node',
    async act() {
      await call('DELETE', `/joining/${encodeURIComponent(name)}`);
      location.assign('/');
    },
  });
});
