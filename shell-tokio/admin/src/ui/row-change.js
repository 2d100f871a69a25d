// Renders the parts of a row change.

import { badge, h, muted } from './dom.js';
import { truncate } from './format.js';

/** @typedef {Omit<import('./change-stream.js').Change, 'text'> & { text?: string | null }} Change */

const COLUMNS_MAX = 40;
const VALUE_CHARS_MAX = 200;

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
    return h('span', { class: 'column' },
      muted(`${name}=`), old && [h('del', {}, literal(before[name])), ' → '], literal(value), ' ');
  });
  return [...shown, columns.length > COLUMNS_MAX && muted(`and ${columns.length - COLUMNS_MAX} more`)];
}

/** @param {unknown} value */
function literal(value) {
  if (value === null) return h('em', {}, 'NULL');
  return truncate(typeof value === 'string' && value ? value : JSON.stringify(value), VALUE_CHARS_MAX);
}
