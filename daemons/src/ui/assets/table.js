// Tables that can be sorted by each column, and that the search box filters.

import { button, card, el, faint } from './dom.js';
import { count, isKnown, known } from './format.js';

// Sorting and searching cover all rows; only this many are drawn.
const ROWS_MAX = 200;
const collator = new Intl.Collator('en', { numeric: true });
// By table title: the column that the user sorted by, and the direction.
const orders = new Map();

// A cell that sorts by `key`. Cells without a key come last in both directions.
export const keyed = (key, ...content) => ({ key, content });
export const numeric = (value, format = count) => keyed(value, known(value, format));

// A cell with a bar that fills up as the space is used. Without a limit it shows only the amount.
export function usage(used, limit, format) {
  if (!isKnown(limit)) return keyed(used / Number.MAX_VALUE, format(used));
  const share = limit ? used / limit : 1;
  const bar = el('meter', { max: 1, high: 0.9, optimum: 0, value: share });
  return keyed(share, bar, `${Math.floor(share * 100)}% (${format(used)} of ${format(limit)})`);
}

function toCell(cell) {
  const isKeyed = typeof cell === 'object' && 'content' in cell;
  const node = el('td', {}, isKeyed ? cell.content : cell);
  return { node, key: isKeyed ? cell.key : node.textContent };
}

function compare(left, right, direction) {
  if (!isKnown(left) || !isKnown(right)) return isKnown(right) - isKnown(left);
  return direction * (typeof left === 'number' && typeof right === 'number' ? left - right : collator.compare(left, right));
}

function search(rows) {
  const words = document.getElementById('search').value.toLowerCase().split(/\s+/);
  return rows.filter(row => {
    const text = row.map(cell => cell.node.textContent).join(' ').toLowerCase();
    return words.every(word => text.includes(word));
  });
}

function headerCell(title, name, column) {
  const order = orders.get(title);
  const direction = order?.column === column ? order.direction : 0;
  const onClick = () => orders.set(title, { column, direction: -direction || 1 });
  const sort = direction ? { 'aria-sort': direction > 0 ? 'ascending' : 'descending' } : {};
  return el('th', sort, button({ id: `${title}/${name}`, onClick }, name));
}

// A card with a table. A cell is text, an element, a list of these, or the result of `keyed`.
export function table({ title, columns, rows, ifEmpty = 'None.', note = null }) {
  const remark = note && faint(note);
  if (!rows.length) return card(title, remark, faint(ifEmpty));

  const found = search(rows.map(row => row.map(toCell)));
  if (!found.length) return card(title, remark, faint('No rows match the search.'));

  const order = orders.get(title);
  if (order) found.sort((left, right) => compare(left[order.column].key, right[order.column].key, order.direction));

  const shown = found.slice(0, ROWS_MAX);
  const head = el('thead', {}, el('tr', {}, columns.map((name, column) => headerCell(title, name, column))));
  const body = el('tbody', {}, shown.map(row => el('tr', {}, row.map(cell => cell.node))));
  return card(
    title,
    remark,
    el('div', { class: 'scroll', 'data-id': title }, el('table', {}, head, body)),
    shown.length < rows.length ? faint(`Showing ${count(shown.length)} of ${count(rows.length)} rows.`) : null,
  );
}
