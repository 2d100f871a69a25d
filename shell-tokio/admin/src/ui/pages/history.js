// Shows the changes of one row, and the SQL that undoes one of them.

import { describe, parseRows, request } from '../api.js';
import { banner, button, facts, h, mono, muted, panel, render, table, textInput, toolbar } from '../dom.js';
import { dateTime } from '../format.js';
import { details, gtidLink, operationBadge } from '../row-change.js';

/** @import { Schema } from '../api.js' */

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function historyPage({ query, signal }) {
  const inputs = {
    table: textInput('shop.orders'),
    key: textInput('7, or id=7,code=abc'),
    since: textInput('oldest on this node'),
    as_of: textInput('1 hour ago'),
  };
  inputs.table.required = inputs.key.required = true;
  for (const [name, input] of Object.entries(inputs)) input.value = query.get(name) ?? '';
  const [results, undo] = [h('div', { 'aria-live': 'polite' }), h('div', { 'aria-live': 'polite' })];
  let pending = new AbortController();
  signal.addEventListener('abort', () => pending.abort());

  /**
   * Fills `target` from a request that has no timeout, because a scan can be long. The next one cancels it.
   * @param {HTMLElement} target
   * @param {'/v1/row-history' | '/v1/undo'} path
   * @param {Record<string, string>} parameters
   * @param {(body: string) => import('../dom.js').Child} view
   */
  const load = async (target, path, parameters, view) => {
    pending.abort();
    pending = new AbortController();
    const options = { signal: pending.signal };
    render(target, banner('active', 'Searching the binlog…'));
    try {
      render(target, view(await (await request(path, parameters, options)).text()));
    } catch (error) {
      if (!options.signal.aborted) render(target, banner('critical', describe(error)));
    }
  };
  const search = () => {
    const tables = inputs.table.value.trim();
    const parameters =
      Object.fromEntries(Object.entries(inputs).map(([name, it]) => [name, it.value.trim()]));
    const given = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
    window.history.replaceState(null, '', `${location.href.split('#')[0]}#/history?${given}`);
    render(undo);
    load(results, '/v1/row-history', parameters, (body) => historyView(parseRows(body), async (change) => {
      const scope = { target: change.gtid, tables, keys: JSON.stringify(change.key) };
      await load(undo, '/v1/undo', scope, (text) => undoView(change.gtid, JSON.parse(text)));
      undo.scrollIntoView();
    }));
  };
  if (inputs.table.value && inputs.key.value) search();
  const form = toolbar(search,
    h('label', { class: 'grow' }, 'Table', inputs.table), h('label', { class: 'grow' }, 'Key', inputs.key),
    h('label', {}, 'Since', inputs.since), h('label', {}, 'As of', inputs.as_of), h('button', {}, 'Search'));
  return { element: h('div', { class: 'stack' }, panel('Changes of a row', null, form, results), undo) };
}

/**
 * @param {Schema<'RowHistory'>} history
 * @param {(change: Schema<'RowChange'>) => void} onUndo
 */
function historyView(history, onUndo) {
  const { changes, truncated, stale, as_of: state } = history;
  const absent = state?.exists === false ? 'It did not exist.' : 'The searched binlog does not tell.';
  return [
    stale && banner('warning', `This history may be incomplete: ${stale}`),
    truncated && banner('warning', 'This history is truncated. Narrow it with `kingbus history`.'),
    history.start_purged && banner('warning', 'The binlog starts after the requested time.'),
    history.renamed_from && banner('warning', `Earlier changes are under the name ${history.renamed_from}.`),
    history.unlogged_cascades &&
      banner('warning', 'A foreign key can change this row without the source logging that.'),
    state && facts([['At that time', state.row ? mono(details({ op: 'read', after: state.row })) : absent]]),
    state?.uncertain && banner('warning', 'The binlog may not show every change of this row.'),
    table([...changes].reverse(), [
      ['Committed', ({ at }) => dateTime(at), 'nowrap'],
      ['Operation', operationBadge],
      ['Change', (change) => mono(details(change)), 'wide'],
      ['Connection', ({ connection }) => String(connection ?? ''), 'nowrap'],
      ['GTID', gtidLink, 'nowrap'],
      ['Action', (change) => change.key && button('Undo SQL', () => onUndo(change)), 'nowrap'],
    ], 'The searched binlog has no change of this row.'),
  ];
}

/**
 * @param {string} gtid
 * @param {Schema<'UndoSql'>} undo
 */
function undoView(gtid, { summary, sql }) {
  return panel('Undo SQL',
    h('div', { class: 'summary' }, muted('Nothing has been executed'), copyButton()),
    banner('notice', `This reverses one row. For the whole transaction, run \`kingbus undo ${gtid}\`.`),
    h('pre', { class: 'muted' }, summary), h('pre', { id: 'undo-sql', class: 'mono' }, sql));
}

/** The clipboard API would need HTTPS. */
function copyButton() {
  const copy = button('Copy', () => {
    getSelection()?.selectAllChildren(/** @type {Element} */ (document.getElementById('undo-sql')));
    render(copy, document.execCommand('copy') ? 'Copied' : 'Selected');
  });
  return copy;
}
