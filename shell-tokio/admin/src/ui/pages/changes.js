// Shows the most recent row changes, and new ones as they are committed.

import { ChangeStream, RECENT_TRANSACTIONS } from '../change-stream.js';
import { sourceState } from '../cluster.js';
import {
  badge, banner, button, h, mono, panel, render, selectFilter, table, textInput, toolbar,
} from '../dom.js';
import { dateTime } from '../format.js';
import { details, gtidLink, historyLink, operationBadge, searchText } from '../row-change.js';

/** @import { Change } from '../change-stream.js' */

const ROWS_MAX = 200;
const REDRAW_MS = 250;

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function changesPage({ query, signal }) {
  const tables = textInput('shop.*,!shop.log');
  const operation = selectFilter(['insert', 'update', 'delete', 'truncate', 'ddl']);
  const contains = textInput('A value or a column');
  const [after, until] = [textInput(`${RECENT_TRANSACTIONS} transactions ago`), textInput('never')];
  after.value = query.get('after') ?? '';
  until.value = query.get('until') ?? '';
  const [controls, errors] = [h('div', { class: 'summary' }), h('div', { role: 'alert' })];
  const list = h('div', { class: 'feed' });
  /** @type {Change[]} */
  let rows = [];
  let isDirty = true;
  let isIngesting = true;

  const open = () => {
    const [wanted, needle] = [operation.value, contains.value.trim().toLowerCase()];
    const range = { tables: tables.value.trim(), after: after.value.trim(), until: until.value.trim() };
    rows = [];
    return new ChangeStream(range, (change) => {
      if (wanted && change.op !== wanted || needle && !searchText(change).includes(needle)) return;
      if (rows.push(change) > ROWS_MAX) rows.shift();
      isDirty = true;
    });
  };
  let stream = open();

  const draw = () => {
    const { error } = stream;
    const state = stream.state === 'Live' && !isIngesting ? 'Waiting for the source' : stream.state;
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
  return {
    element: panel(`The latest ${ROWS_MAX} changes`, controls, filters, errors, list),
    show(status) {
      isIngesting = sourceState(status)[0] === 'ok';
    },
  };
}

/** @param {Change[]} rows Oldest first. They are shown newest first. */
function changeTable(rows) {
  return table([...rows].reverse(), [
    ['Committed', ({ at }) => at && dateTime(at), 'nowrap'],
    ['Operation', operationBadge],
    ['Table', (change) => [change.database, change.table].filter(Boolean).join('.'), 'name'],
    ['Change', (change) => mono(details(change)), 'wide'],
    ['GTID', gtidLink, 'nowrap'],
    ['Row', historyLink, 'nowrap'],
  ], 'No change in this range matches. To search further back, set After.');
}
