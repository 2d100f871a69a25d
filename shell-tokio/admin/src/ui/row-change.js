// Renders the parts of a row change.

import { badge, h, muted } from './dom.js';
import { truncate } from './format.js';

/** @typedef {Omit<import('./change-stream.js').Change, 'text'> & { text?: string | null }} Change */

const COLUMNS_MAX = 40;
const VALUE_CHARS_MAX = 200;
/** A long value that has changed is shown from this many characters before its first difference. */
const LEADING_CHARS = 40;

/** @type {Record<string, import('./dom.js').Tone>} */
const TONES = {
  insert: 'ok', update: 'active', delete: 'critical', truncate: 'critical',
  unreadable: 'warning', warning: 'warning',
};

/** @param {Change} change */
export function operationBadge({ op }) {
  return badge(TONES[op] ?? 'notice', op);
}

/** @param {Change} change */
export function gtidLink({ gtid }) {
  return gtid && h('a', { href: `#/binlog?at=${encodeURIComponent(gtid)}`, title: gtid },
    gtid.replace(/^[^:]*:/, '…:'));
}

/** @param {Change} change */
export function historyLink({ database, table, key }) {
  if (!database || !table || !key) return null;
  const name = [database, table].map(pattern).join('.');
  const query = new URLSearchParams({ table: name, key: JSON.stringify(key) });
  return h('a', { href: `#/history?${query}` }, 'History');
}

/**
 * Returns the pattern that matches only this name.
 * @param {string} name
 */
function pattern(name) {
  return /^\w+$/.test(name) ? name : `\`${name.replace(/[\\*%]/g, '\\$&').replaceAll('`', '``')}\``;
}

/**
 * Returns the names and values of a change in lower case, without the escapes of JSON.
 * @param {Change} change
 */
export function searchText({ database, table, gtid, text, key, before, after }) {
  const columns = [key, before, after].flatMap((row) => Object.entries(row ?? {}));
  const values = columns.map(([name, value]) => `${name}=${plain(value)}`);
  return [`${database ?? ''}.${table ?? ''}`, gtid, text, ...values].join('\n').toLowerCase();
}

/**
 * Lists a row's columns. Of an update, it lists the key and what has changed.
 * @param {Change} change
 */
export function details({ op, text, key, before, after }) {
  const row = after ?? before;
  if (!row) return truncate(text ?? '', 10 * VALUE_CHARS_MAX);
  const isChanged = (/** @type {string} */ name) =>
    op === 'update' && JSON.stringify(before?.[name]) !== JSON.stringify(after?.[name]);
  const columns = Object.entries({ ...key, ...row })
    .filter(([name]) => op !== 'update' || !key || Object.hasOwn(key, name) || isChanged(name));
  const shown = columns.slice(0, COLUMNS_MAX).map(([name, value]) => {
    const old = isChanged(name) && before && Object.hasOwn(before, name) && Object.hasOwn(row, name);
    const start = old ? excerptStart(plain(before[name]), plain(value)) : 0;
    return h('span', { class: 'column' },
      muted(`${name}=`), old && [h('del', {}, literal(before[name], start)), ' → '],
      literal(value, start), ' ');
  });
  return [...shown, columns.length > COLUMNS_MAX && muted(`and ${columns.length - COLUMNS_MAX} more`)];
}

/**
 * @param {string} before
 * @param {string} after
 */
function excerptStart(before, after) {
  let equal = 0;
  while (equal < before.length && before[equal] === after[equal]) equal += 1;
  return equal < VALUE_CHARS_MAX - LEADING_CHARS ? 0 : equal - LEADING_CHARS;
}

/**
 * Quotes a text if it is empty, or if its white space would be invisible.
 * @param {unknown} value
 * @param {number} start
 */
function literal(value, start) {
  if (value === null) return h('em', {}, 'NULL');
  const text = truncate((start ? '…' : '') + plain(value).slice(start), VALUE_CHARS_MAX);
  return /^$|^\s|\s$|\s\s/.test(text) ? JSON.stringify(text) : text;
}

/** @param {unknown} value */
function plain(value) {
  return typeof value === 'string' ? value : JSON.stringify(value);
}
