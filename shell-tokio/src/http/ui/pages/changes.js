// Shows row changes as they are committed.

import { ChangeStream } from '../change-stream.js';
import {
  badge, banner, button, h, mono, muted, panel, render, selectFilter, table, textInput, toolbar,
} from '../dom.js';
import { dateTime, truncate } from '../format.js';

/** @import { Change } from '../change-stream.js' */

const ROWS_MAX = 200;
const COLUMNS_MAX = 40;
const VALUE_CHARS_MAX = 200;
const REDRAW_MS = 250;

/** @type {Record<string, import('../dom.js').Tone>} */
const TONES = { insert: 'ok', update: 'active', delete: 'critical', unreadable: 'warning' };

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function changesPage({ query, signal }) {
  const tables = textInput('shop.*,!shop.log');
  const operation = selectFilter(['insert', 'update', 'delete', 'ddl']);
  const contains = textInput('A value or a column');
  const [after, until] = [textInput('latest'), textInput('never')];
  after.value = query.get('after') ?? '';
  until.value = query.get('until') ?? '';
  const [controls, errors] = [h('div', { class: 'summary' }), h('div', { role: 'alert' })];
  const list = h('div', { class: 'feed' });
  /** @type {Change[]} */
  let rows = [];
  let isDirty = true;

  const open = () => {
    const [wanted, needle] = [operation.value, contains.value.trim().toLowerCase()];
    const range = { tables: tables.value.trim(), after: after.value.trim(), until: until.value.trim() };
    rows = [];
    return new ChangeStream(range, (change, line) => {
      if (wanted && change.op !== wanted || needle && !line.toLowerCase().includes(needle)) return;
      if (rows.push(change) > ROWS_MAX) rows.shift();
      isDirty = true;
    });
  };
  let stream = open();

  const draw = () => {
    const { state, error } = stream;
    render(controls, badge(state === 'Live' ? 'ok' : error ? 'critical' : 'notice', state),
      stream.isRunning ? button('Pause', () => stream.pause())
        : state === 'Paused' && button('Resume', () => stream.resume()));
    render(errors, error && banner('critical', error));
    if (isDirty) render(list, changeTable(rows));
    isDirty = false;
  };
  const timer = setInterval(draw, REDRAW_MS);
  signal.addEventListener('abort', () => {
    clearInterval(timer);
    stream.pause();
  });
  const apply = () => {
    stream.pause();
    stream = open();
    isDirty = true;
    draw();
  };
  draw();
  const filters = toolbar(apply,
    h('label', { class: 'grow' }, 'Tables', tables), h('label', {}, 'Operation', operation),
    h('label', { class: 'grow' }, 'Contains', contains),
    h('label', {}, 'After', after), h('label', {}, 'Until', until), h('button', {}, 'Apply'));
  return { element: panel(`The latest ${ROWS_MAX} changes`, controls, filters, errors, list) };
}

/** @param {Change[]} rows Oldest first. They are shown newest first. */
function changeTable(rows) {
  return table([...rows].reverse(), [
    ['Committed', ({ at }) => at && dateTime(at), 'nowrap'],
    ['Operation', ({ op }) => badge(TONES[op] ?? 'notice', op)],
    ['Table', (change) => [change.database, change.table].filter(Boolean).join('.'), 'name'],
    ['Change', (change) => mono(details(change)), 'wide'],
    ['GTID', ({ gtid }) => gtid && h('a', { href: `#/binlog?at=${encodeURIComponent(gtid)}`, title: gtid },
      `…${gtid.slice(gtid.indexOf(':'))}`), 'nowrap'],
  ], 'No matching change has arrived.');
}

/**
 * Lists a row's columns. Of an update, it lists the key and what has changed.
 * @param {Change} change
 */
function details({ op, text, key, before, after }) {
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
