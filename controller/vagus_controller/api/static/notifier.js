// Notifications of the browser about new incidents, for whoever turns them on here, while no tab of vagus is in front.

import { plain } from './dom.js';
import { closed, sentence } from './format.js';
import { listen } from './store.js';
import { toast } from './toast.js';

const KEY = 'vagus-notify';
const box = document.getElementById('notify');
// Browsers have them for https and for this machine only.
const able = 'Notification' in window && window.isSecureContext;

const wanted = () => {
  try {
    return able && Notification.permission === 'granted' && localStorage.getItem(KEY) === 'on';
  } catch {
    return false;
  }
};

box.checked = wanted();
box.disabled = !able;
box.closest('label').title = able ? '' : 'Browsers allow this only over https, or on the controller itself.';
box.addEventListener('change', async () => {
  if (box.checked && (await Notification.requestPermission()) !== 'granted') {
    box.checked = false;
    toast('This browser blocks notifications from this site. Allow them in its site settings.', 'warning');
  }
  localStorage.setItem(KEY, box.checked ? 'on' : 'off');
});

// id → the severity that was shown
const shown = new Map();

listen('incident', ({ id, state, severity, title, acknowledged_by: taken }) => {
  if (state !== 'open' || taken || !['warning', 'critical'].includes(severity) || shown.get(id) === severity) return;
  shown.set(id, severity);
  if (!document.hidden || !wanted()) return;
  // Of several tabs, the browser shows one: they have the same tag.
  const note = new Notification(plain(closed(sentence(title))), { tag: `vagus ${location.host} ${id}` });
  note.onclick = () => {
    window.focus();
    location.assign(`/incidents/${id}`);
  };
});
