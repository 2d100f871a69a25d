// Lists and manages the sinks.

import { ApiError, get, post, remove, request } from '../api.js';
import { sinkState } from '../cluster.js';
import { confirm } from '../dialog.js';
import {
  badge, banner, button, facts, h, message, muted, panel, render, table, textInput,
} from '../dom.js';
import { capitalize, count, duration, number } from '../format.js';

/** @import { Schema } from '../api.js' */

const TABLES_SHOWN_MAX = 500;

/** The labels of the fields that an error of the API can start with. */
const LABELS = new Map([
  ['kafka', 'Kafka brokers'], ['url', 'Webhook URL'], ['tables', 'Tables'], ['format', 'Format'],
  ['after', 'Start after'],
]);

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function sinksPage({ query, signal }) {
  const element = h('div', { class: 'stack' });
  const load = async () => {
    const sinks = await get('/v1/sinks');
    const selected = sinks.find(({ name }) => name === query.get('name'));
    const sink = selected && await (await request(pathOf(selected.name), {}, { signal })).json();
    render(element, panel('Destinations', button('Add a sink', add), sinkTable(sinks)),
      sink && [details(sink), tableStates(sink)]);
  };
  return { element, load, loadIntervalMs: 1000 };
}

/**
 * @param {string} name
 * @returns {`/v1/sinks/${string}`}
 */
function pathOf(name, action = '') {
  return `/v1/sinks/${encodeURIComponent(name)}${action}`;
}

/** @param {Schema<'SinkStatus'>[]} sinks */
function sinkTable(sinks) {
  return table(sinks, [
    ['Name', ({ name, destination }) => [
      h('a', { href: `#/sinks?name=${encodeURIComponent(name)}` }, name), h('div', {}, muted(destination)),
    ], 'name'],
    ['State', ({ state, report, snapshot_error: snapshotError }) => [
      stateBadge(state), ' ',
      message(report.error ?? snapshotError ?? report.warning ?? ''),
    ], 'wide'],
    ['Tables', (sink) =>
      stateBadge(sink.tables?.at(-1)?.state ?? (sink.tracks_tables ? 'live' : 'unknown'))],
    ['Lag', ({ state, lag_transactions: behind, report }) => state !== 'unknown' &&
      [h('div', {}, count(behind, 'transaction')), muted(duration(report.lag_ms / 1000))], 'number'],
    ['Records/s', ({ state, report }) => state !== 'unknown' && number(report.records_per_s), 'number'],
    ['Actions', ({ name, state }) => h('div', { class: 'summary' },
      state === 'paused' || state === 'stopped'
        ? button('Resume', () => resume(name))
        : button('Pause', () => pause(name)),
      state === 'stopped' && button('Skip', () => skip(name)),
      button('Reset', () => reset(name)), button('Remove', () => drop(name))), 'nowrap'],
  ], 'No sink delivers row changes to Kafka or to a webhook.');
}

/** @param {Schema<'SinkDetails'>} sink */
function details({ status, position, snapshot, settings }) {
  const { name, node, report } = status;
  const given = Object.entries(settings).filter(([, value]) => value !== null);
  const hasReport = status.state !== 'unknown';
  return panel(`Sink ${name}`, null, facts([
    ['Runs on', node && `Node ${node}`],
    ['Position (SCN)', position],
    ['Snapshot', snapshot],
    ['Delivered', hasReport && count(report.records, 'record')],
    ['Failed attempts', hasReport && number(report.errors)],
    ['Dead letters', hasReport && number(report.dead_letters)],
    ['Latest dead letter', status.dead_letter],
    ['Not fenced', status.fencing_error],
    ['Settings', given.map(([setting, value]) => h('div', { class: 'mono' }, `${setting} = ${value}`))],
  ]));
}

/** @param {string} state Of a sink or a table. */
function stateBadge(state) {
  return badge(...sinkState(state));
}

/** @param {Schema<'SinkDetails'>} sink */
function tableStates({ status: { name }, settings, tables = [], warnings = [] }) {
  const sorted = ['stale', 'reading', 'live', 'unknown']
    .flatMap((state) => tables.filter((row) => row.state === state));
  const actions = h('div', { class: 'summary' },
    !settings.outbox && button('Repair', () => repair(name, settings)),
    button('Acknowledge', () => acknowledge(name)));
  return panel('Tables', sorted[0]?.state === 'stale' ? actions : null,
    warnings.map((text) => banner('warning', text)),
    table(sorted.slice(0, TABLES_SHOWN_MAX), [
      ['Table', (row) => row.table, 'name'],
      ['State', ({ state }) => stateBadge(state)],
      ['Reason', ({ text }) => capitalize(text ?? ''), 'wide'],
    ], 'The schema history knows none of its tables.'),
    tables.length > TABLES_SHOWN_MAX && h('p', {}, `And ${number(tables.length - TABLES_SHOWN_MAX)} more.`));
}

/** @param {string} placeholder The default position. */
function startInputs(placeholder) {
  const [after, snapshot] = [textInput(placeholder), h('input', { type: 'checkbox' })];
  return {
    labels: [
      h('label', {}, 'Start after', after),
      h('label', { class: 'check' }, snapshot, 'Snapshot: also deliver the existing rows'),
    ],
    values: () => ({ after: after.value.trim() || null, snapshot: snapshot.checked }),
  };
}

/**
 * @param {unknown} error
 * @returns {never}
 */
function throwWithLabel(error) {
  if (error instanceof ApiError) {
    error.message = error.message.replace(/^\w+(?=:)/, (field) => LABELS.get(field) ?? field);
  }
  throw error;
}

function add() {
  const [name, tables] = [textInput('orders'), textInput('all')];
  const destination = textInput('HOST:PORT,... or https://...');
  const format = h('select', {}, ['', 'debezium', 'kingbus', 'maxwell'].map((value) =>
    h('option', { value }, value || 'default')));
  const start = startInputs('latest');
  const markers = h('input', { type: 'checkbox' });
  confirm('Add a sink', 'Add', [
    h('label', {}, 'Name', name), h('label', {}, 'Kafka brokers or webhook URL', destination),
    h('label', {}, 'Tables', tables), h('label', {}, 'Format', format), ...start.labels,
    h('label', { class: 'check' }, markers, 'Markers: let a webhook delete old rows in a repair'),
    h('p', {}, message('For TLS, SASL and topic options, use `kingbus sinks add`.')),
  ], async () => {
    const to = destination.value.trim();
    if (!to) throw new ApiError(400, 'Enter the Kafka brokers or a webhook URL.');
    const kind = to.includes('://') ? 'url' : 'kafka';
    const settings = {
      [kind]: to, tables: tables.value, format: format.value, markers: markers.checked || null,
    };
    /** @type {Schema<'SinkDetails'>} */
    const sink = await post('/v1/sinks', { name: name.value.trim(), ...start.values(), settings })
      .catch(throwWithLabel);
    const { secret } = sink.settings;
    const added = `Added the sink.${secret ? ` Its signing secret is shown only once: \`${secret}\`` : ''}`;
    return [added, ...sink.warnings ?? []];
  });
}

/** @param {string} name */
function pause(name) {
  const body = h('p', {}, 'Delivery stops. Binlog is kept for the sink, within the retention limits.');
  confirm(`Pause ${name}?`, 'Pause', body, () =>
    post(pathOf(name, '/pause')).then(() => 'The sink is paused.'));
}

/** @param {string} name */
function resume(name) {
  confirm(`Resume ${name}?`, 'Resume', h('p', {}, 'Delivery continues at the stored position.'), () =>
    post(pathOf(name, '/resume')).then(() => 'The sink has resumed.'));
}

/** @param {string} name */
function reset(name) {
  const start = startInputs('the stored position');
  const warning = banner('warning', 'An earlier position repeats changes, and a later one skips them.');
  const accept = confirm(`Reset ${name}?`, 'Reset', [warning, ...start.labels], () =>
    post(pathOf(name, '/reset'), start.values()).then(() => 'The sink has been reset.', throwWithLabel));
  const update = () => {
    const { after, snapshot } = start.values();
    accept.disabled = !after && !snapshot;
  };
  start.labels.forEach((label) => label.addEventListener('input', update));
  update();
}

/** @param {string} name */
function skip(name) {
  const body = banner('warning', 'The rejected record is not delivered, and its table becomes stale.');
  confirm(`Skip a record of ${name}?`, 'Skip', body,
    () => post(pathOf(name, '/skip')).then(() => 'The sink has resumed.'));
}

/**
 * @param {string} name
 * @param {Schema<'SinkSettings'>} settings
 */
function repair(name, settings) {
  const body = [
    h('p', {}, 'They are read from the query server and delivered again.'),
    !settings.markers && settings.repair !== 'compare' && banner('warning',
      'This sink cannot delete rows at the destination, so a table stays stale if deleted rows may remain. ' +
      'Clear it there first, and acknowledge it once it has been read.'),
  ];
  confirm(`Repair the stale tables of ${name}?`, 'Repair', body,
    () => post(pathOf(name, '/repair'), {}).then(() => 'The tables will be read again.'));
}

/** @param {string} name */
function acknowledge(name) {
  const tables = textInput('all');
  const warning = banner('warning', 'The tables count as live again. Nothing changes at the destination.');
  confirm(`Acknowledge stale tables of ${name}?`, 'Acknowledge', [warning, h('label', {}, 'Tables', tables)],
    () => post(pathOf(name, '/ack'), { tables: tables.value.trim() || null })
      .then(() => 'Acknowledged the tables.'));
}

/** @param {string} name */
function drop(name) {
  const body = h('p', {}, 'Its settings and position are deleted. Delivered records are kept.');
  confirm(`Remove ${name}?`, 'Remove', body, () => remove(pathOf(name)).then(() => 'Removed the sink.'));
}
