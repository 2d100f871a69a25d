// Shows all streams of the cluster: a table with problems first, then the merged alerts and the nodes.

import { streamCommitState, streamFailoverState, streamSourceState } from '../cluster.js';
import { badge, button, h, muted, panel, render, table, textInput, toolbar } from '../dom.js';
import { bytes, capitalize, count, duration, limit, number } from '../format.js';
import { DEFAULT_STREAM, streamUrl } from '../scope.js';
import { createStream, deleteStream, moveStream } from '../stream-actions.js';
import { alert } from './overview.js';

/** @import { Schema } from '../api.js' */
/** @typedef {Schema<'Overview'>} Overview */
/** @typedef {Schema<'StreamOverview'>} Stream */

const ROWS_MAX = 25;
const NAMES_MAX = 5;
const TONE_ORDER = ['critical', 'warning', 'active', 'notice', 'ok'];
const NAME_ORDER = new Intl.Collator('en', { numeric: true });

/** @type {Overview} */
const EMPTY = { streams: [], nodes: [], alerts: [] };

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function streamsPage({ isAdmin }) {
  const alerts = h('section', { id: 'alerts', 'aria-label': 'Alerts' });
  const [tiles, nodes, list] = [h('div', { class: 'tiles' }), h('div'), h('div', { class: 'dense' })];
  const filter = textInput('name, source, state or alert');
  // The default stream has the cluster's membership and events, even while it is not listed.
  const members = h('a', { href: `${streamUrl(DEFAULT_STREAM)}#/nodes` }, 'Members and versions');
  let [all, rowsMax] = [EMPTY, ROWS_MAX];

  /** @param {Stream} stream */
  const actions = (stream) => isAdmin && stream.name !== DEFAULT_STREAM && h('div', { class: 'summary' },
    button('Move…', () => moveStream(stream, all.nodes)),
    button('Delete…', () => deleteStream(stream, () => all.streams.some(({ id }) => id === stream.id))));
  function showList() {
    const rows = matching(all, filter.value);
    const more = button(`Show all ${rows.length}`, () => {
      rowsMax = Infinity;
      showList();
    });
    render(list, streamTable(rows.slice(0, rowsMax), all.alerts, actions),
      rows.length > rowsMax && h('p', { class: 'empty' }, more));
  }
  /** @param {string} text */
  function setFilter(text) {
    filter.value = text;
    showList();
    filter.focus();
  }
  filter.addEventListener('input', showList);
  return {
    element: h('div', { class: 'stack' }, tiles,
      panel('All streams', isAdmin && button('Create a stream', () => createStream(all.nodes)),
        toolbar(showList, h('label', { class: 'grow' }, 'Filter', filter)), list),
      alerts, panel('Nodes', members, nodes)),
    show(status) {
      all = status.overview ?? EMPTY;
      render(alerts, all.alerts.map((one) => mergedAlert(one, setFilter)));
      render(tiles, totals(all));
      render(nodes, nodeTable(all));
      showList();
    },
  };
}

/**
 * @param {Stream} stream
 * @returns {import('../cluster.js').State}
 */
function health({ severity, state, leader }) {
  if (severity === 'critical' || severity === 'warning') return [severity, capitalize(severity)];
  if (state === 'creating') return ['active', 'Creating'];
  if (leader === null) return ['warning', 'No leader'];
  if (state === 'moving') return ['active', 'Moving'];
  return severity ? ['notice', 'Notice'] : ['ok', 'Healthy'];
}

/**
 * Returns the streams that match every word of the filter, problems first.
 * @param {Overview} all
 * @param {string} filter
 */
function matching({ streams, alerts }, filter) {
  const words = filter.toLowerCase().split(/\s+/);
  const rank = (/** @type {Stream} */ stream) => TONE_ORDER.indexOf(health(stream)[0]);
  return streams.filter((stream) => {
    const names = alerts.filter((one) => one.streams.includes(stream.name)).map((one) => one.alert.name);
    const badges = [health, streamSourceState, streamCommitState, streamFailoverState];
    const states = [stream.state, ...badges.map((state) => state(stream)[1])];
    const text = [stream.name, stream.source, ...states, ...names].join(' ').toLowerCase();
    return words.every((word) => text.includes(word));
  }).sort((a, b) => rank(a) - rank(b) || NAME_ORDER.compare(a.name, b.name));
}

/** @param {string} name */
function link(name) {
  return h('a', { href: streamUrl(name) }, name);
}

/**
 * The text, and so any command in it, is that of the first stream.
 * @param {Schema<'MergedAlert'>} merged
 * @param {(text: string) => void} setFilter
 */
function mergedAlert({ alert: first, streams }, setFilter) {
  if (streams.length === 0) return alert(first);
  const more = streams.length - NAMES_MAX;
  const affected = h('p', {}, `${count(streams.length, 'stream')}: `,
    streams.slice(0, NAMES_MAX).flatMap((name, index) => [index > 0 && ', ', link(name)]), ' ',
    more > 0 && button(`${more} more`, () => setFilter(first.name)));
  return alert({ ...first, text: `${streams[0]}: ${first.text}` }, streams[0], affected);
}

/** @param {Overview} all */
function totals({ streams, nodes }) {
  const sum = (/** @type {(stream: Stream) => number | boolean} */ value) =>
    streams.reduce((total, stream) => total + Number(value(stream)), 0);
  const critical = sum((one) => health(one)[0] === 'critical');
  const warning = sum((one) => health(one)[0] === 'warning');
  const up = nodes.filter((node) => node.reachable).length;
  return [
    tile('Streams', 'ok', number(streams.length),
      `${sum((one) => one.source_state === 'streaming')} replicating`),
    tile('With problems', critical ? 'critical' : warning ? 'warning' : 'ok', number(critical + warning),
      `${critical} critical, ${warning} warning`),
    tile('Nodes up', up < nodes.length ? 'warning' : 'ok', `${up} of ${nodes.length}`, ''),
    tile('Replicas', 'ok', `${number(sum((one) => one.replicas))} connected`, ''),
    tile('Binlog', 'ok', bytes(sum((one) => one.retained_bytes)), 'One copy of each stream'),
  ];
}

/**
 * @param {string} label
 * @param {import('../dom.js').Tone} tone
 * @param {string} value
 * @param {string} detail
 */
function tile(label, tone, value, detail) {
  const emphasis = tone === 'warning' || tone === 'critical' ? tone : null;
  return h('section', { class: 'panel tile', 'aria-label': label },
    h('h2', {}, label), h('strong', { class: emphasis }, value), muted(detail));
}

/** @param {Schema<'Overview'>} overview */
function nodeTable({ nodes, streams: all }) {
  // The nodes' own counts leave out the default stream.
  return table(nodes, [
    ['Node', ({ node }) => h('strong', {}, node)],
    ['State', ({ reachable, drained, streams }) => [
      reachable ? badge('ok', 'Up') : badge('critical', 'Unreachable'), ' ',
      drained && badge('notice', streams > 0 ? 'Draining' : 'Drained'),
    ]],
    ['Zone', ({ zone }) => zone],
    ['Admin address', ({ admin }) => admin],
    ['Streams', ({ node }) => all.filter((one) => one.nodes.includes(node)).length, 'number'],
    ['Leaders', ({ node }) => all.filter((one) => one.leader === node).length, 'number'],
    ['Replicas', ({ replicas }) => replicas, 'number'],
    ['Binlog', ({ retained_bytes: size }) => size !== null && bytes(size), 'number'],
    ['Free', ({ free_bytes: free }) => free !== null && bytes(free), 'number'],
  ], 'No node has reported yet.');
}

/**
 * @param {Stream[]} streams
 * @param {Schema<'MergedAlert'>[]} alerts
 * @param {(stream: Stream) => import('../dom.js').Child} actions
 */
function streamTable(streams, alerts, actions) {
  /** @param {Stream} stream */
  const worstAlert = ({ name }) => alerts.find((one) => one.streams.includes(name))?.alert.name;
  const below = (/** @type {string | null | undefined} */ text) => text && h('div', {}, muted(text));
  return table(streams, [
    ['Name', ({ name, port, source }) =>
      [link(name), port !== null && muted(` port ${port}`), below(source)]],
    ['State', (stream) => [badge(...health(stream)), below(worstAlert(stream))], 'nowrap'],
    ['Replication', (stream) => badge(...streamSourceState(stream))],
    ['Commits', (stream) => stream.source !== null && badge(...streamCommitState(stream))],
    ['Failover', (stream) => stream.source !== null && badge(...streamFailoverState(stream))],
    ['Lag', ({ lag_ms: ms }) => ms !== null && duration(ms / 1000), 'number'],
    ['Nodes', ({ nodes, leader }) =>
      [nodes.join(', '), leader !== null && below(`leader ${leader}`)], 'nowrap'],
    ['Replicas', ({ replicas }) => replicas, 'number'],
    ['Binlog', ({ retained_bytes: size, quota_bytes: quota }) =>
      [bytes(size), quota !== null && below(`of ${limit(quota)}`)], 'number'],
    ['Free', freeSpace, 'number'],
    ['', actions, 'action'],
  ], 'No stream matches the filter.');
}

/**
 * Returns what the stream can still store, within its quota and on its fullest node.
 * @param {Stream} stream
 */
function freeSpace({ free_bytes: free, retained_bytes: size, quota_bytes: quota }) {
  return free !== null && bytes(Math.max(0, Math.min(free, (quota ?? Infinity) - size)));
}
