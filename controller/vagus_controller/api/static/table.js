// A table that sorts, keeps its rows, and builds only the first ones until the user asks for more: a thousand nodes cost
// what can be seen of them. A row is built anew only when its item is another object.

import { h, place, replaceChildren } from './dom.js';
import { labelRevision } from './labels.js';

const BATCH = 40;

// `columns`: [{title, cell(item) → content, value(item) → what to sort by (null: last), first: 'desc'}]; the first column is
// the row's header. `key(item)`: its name. `below(item)`: content of a second row over the whole width, or null. `none`: said of no items.
export class Table {
  #columns;
  #key;
  #below;
  // How many rows are shown at first, and how many more the user has asked for.
  first = BATCH;
  #extra = 0;
  #groups = [];
  #rows = new Map();
  #sort = null;
  #body = [];

  constructor(root, { label, className = '', columns, key, below, none = 'None.' }) {
    this.none = none;
    this.#columns = columns;
    this.#key = key;
    this.#below = below;
    this.head = h(
      'tr',
      { role: 'row' },
      columns.map((column, index) => this.#heading(column, index)),
    );
    this.table = h('table.cards', { role: 'table', 'aria-label': label }, h('thead', { role: 'rowgroup' }, this.head));
    if (className) this.table.classList.add(className);
    this.rest = h('p.empty', { hidden: true });
    this.more = h('button.older', { type: 'button', hidden: true });
    this.more.addEventListener('click', () => this.#more());
    root.replaceChildren(this.table, this.rest, this.more);
  }

  #heading(column, index) {
    if (!column.value) return h('th', { scope: 'col', role: 'columnheader' }, column.title);
    const button = h('button.sort', { type: 'button' }, column.title);
    button.addEventListener('click', () => this.#sortBy(index));
    return h('th', { scope: 'col', role: 'columnheader', 'aria-sort': 'none' }, button);
  }

  #sortBy(index) {
    const first = this.#columns[index].first ?? 'asc';
    const second = first === 'asc' ? 'desc' : 'asc';
    const now = this.#sort?.index === index ? this.#sort.way : null;
    this.#sort = now === second ? null : { index, way: now === null ? first : second };
    [...this.head.children].forEach((cell, at) => {
      if (!cell.hasAttribute('aria-sort')) return;
      const way = this.#sort?.index === at ? this.#sort.way : null;
      cell.setAttribute('aria-sort', way === 'asc' ? 'ascending' : way === 'desc' ? 'descending' : 'none');
    });
    this.#extra = 0;
    this.showGroups(this.#groups);
  }

  #more() {
    this.#extra += Math.max(BATCH, this.#extra);
    this.showGroups(this.#groups);
  }

  // Rows say more than their items do: build them anew.
  again() {
    for (const row of this.#rows.values()) row.item = null;
    this.showGroups(this.#groups);
  }

  // The items in the order in which they stand while no column is chosen.
  show(items) {
    this.showGroups([{ items }]);
  }

  // `groups`: [{key, heading(), items}]. Each heading spans the table, and sorting keeps the items under their heading.
  showGroups(groups) {
    this.#groups = groups;
    const names = new Set();
    const rowNamed = (name, tag) => {
      names.add(name);
      if (!this.#rows.has(name)) this.#rows.set(name, { item: null, element: h(tag, { role: 'rowgroup' }) });
      return this.#rows.get(name);
    };
    const headingBody = ({ key, heading }) => {
      const { element } = rowNamed(`heading ${key}`, 'tbody.heading');
      replaceChildren(
        element,
        h('tr', { role: 'row' }, h('td', { role: 'cell', colspan: this.#columns.length }, heading())),
      );
      return element;
    };
    const itemBody = (item) => {
      const row = rowNamed(this.#key(item), 'tbody');
      if (row.item !== item || row.labels !== labelRevision()) {
        row.labels = labelRevision();
        row.item = item;
        replaceChildren(row.element, ...this.#build(item));
      }
      return row.element;
    };
    let [room, left] = [this.first + this.#extra, 0];
    const bodies = groups.flatMap((group) => {
      const shown = this.#sorted(group.items).slice(0, room);
      room -= shown.length;
      left += group.items.length - shown.length;
      return [...(group.heading ? [headingBody(group)] : []), ...shown.map(itemBody)];
    });
    for (const [name, row] of this.#rows) {
      if (names.has(name)) continue;
      row.element.remove();
      this.#rows.delete(name);
    }
    if (bodies.some((body, at) => body !== this.#body[at])) {
      let cursor = this.table.tHead.nextSibling;
      for (const body of bodies) {
        if (body === cursor) cursor = cursor.nextSibling;
        else place(this.table, body, cursor);
      }
      this.#body = bodies;
    }
    this.more.hidden = left === 0;
    this.more.textContent = `Show more (${left} left)`;
    this.rest.hidden = bodies.length > 0;
    this.table.hidden = bodies.length === 0;
    this.rest.textContent = bodies.length ? '' : this.none;
  }

  #sorted(items) {
    if (!this.#sort) return items;
    const { value } = this.#columns[this.#sort.index];
    const sign = this.#sort.way === 'asc' ? 1 : -1;
    return items
      .map((item) => [value(item), item])
      .sort(([a], [b]) => {
        if (a === b) return 0;
        if (a === null || a === undefined) return 1;
        if (b === null || b === undefined) return -1;
        return a < b ? -sign : sign;
      })
      .map(([, item]) => item);
  }

  #build(item) {
    const [first, ...others] = this.#columns;
    const cells = others.map((column) => h('td', { role: 'cell', 'data-label': column.title }, column.cell(item)));
    const below = this.#below?.(item);
    const row = h(
      'tr',
      { role: 'row', class: below ? 'has-below' : null },
      h('th', { scope: 'row', role: 'rowheader' }, first.cell(item)),
      cells,
    );
    return below
      ? [row, h('tr.below-row', { role: 'row' }, h('td', { role: 'cell', colspan: this.#columns.length }, below))]
      : [row];
  }
}
