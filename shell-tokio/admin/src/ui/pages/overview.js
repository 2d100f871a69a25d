// Shows what an operator looks at first: the alerts, the vital signs, the topology and recent history.

import { get } from '../api.js';
import { Chart } from '../chart.js';
import * as cluster from '../cluster.js';
import { badge, h, message, muted, panel, render } from '../dom.js';
import { bytes, capitalize, count, duration, number, position } from '../format.js';
import { Topology } from '../topology.js';
import { eventTable } from './events.js';
import { operationPanel } from './source.js';

/** @import { Schema } from '../api.js' */
/** @import { Status } from '../cluster.js' */
/** @import { Tone } from '../dom.js' */
/** @typedef {Schema<'Sample'>} Sample */

/** @returns {import('../main.js').Page} */
export function overviewPage() {
  const alerts = h('section', { id: 'alerts', 'aria-label': 'Alerts' });
  const [operation, tiles, events] = [h('div'), h('div', { class: 'tiles' }), h('div')];
  const topology = new Topology();
  /** @type {[Chart, (history: Sample[]) => import('../chart.js').Point[]][]} */
  const charts = [
    [new Chart('Transactions', (value) => `${number(value)}/s`, 2), rate('transactions')],
    [new Chart('Ingest', (value) => `${bytes(value)}/s`, 2000), rate('log_bytes')],
    [new Chart('Lag behind the source', duration, 0.1), sourceLag],
    [new Chart('Send lag on this node', duration, 0.1), sendLag],
  ];
  return {
    element: h('div', { class: 'stack' },
      operation, alerts, tiles,
      panel('Topology', null, topology.element),
      h('div', { class: 'charts' }, charts.map(([chart]) => chart.element)),
      panel('Recent events', h('a', { href: '#/events' }, 'All events'), events)),
    show(status) {
      render(alerts, status.findings.map((one) => alert(one)));
      render(operation, operationPanel(status));
      render(tiles, vitalSigns(status));
      topology.update(status);
    },
    async load() {
      const [history, recent] = await Promise.all([get('/v1/history'), get('/v1/events', { limit: '6' })]);
      charts.forEach(([chart, points]) => chart.update(points(history)));
      render(events, eventTable(recent));
    },
  };
}

/**
 * @param {Schema<'FindingStatus'>} alert
 * @param {string} [stream] The stream that its commands apply to, if not the one shown.
 * @param {HTMLElement} [footer]
 */
export function alert({ urgency, name, text, means, todo, for_s: ageS }, stream, footer) {
  return h('article', { class: `alert is-${urgency}` },
    badge(urgency, capitalize(urgency)),
    h('div', {},
      h('strong', {}, message(text, stream)),
      h('p', { class: 'muted' }, message(means, stream), ' ', message(todo, stream)),
      footer),
    muted(`${name} · ${duration(ageS)}`));
}

/**
 * @param {string} label
 * @param {Tone} tone
 * @param {string} value
 * @param {string} detail
 */
export function tile(label, tone, value, detail) {
  const emphasis = tone === 'warning' || tone === 'critical' ? tone : null;
  return h('section', { class: 'panel tile', 'aria-label': label },
    h('h2', {}, label), h('strong', { class: emphasis }, value), muted(detail));
}

/** @param {Status} status */
function vitalSigns(status) {
  const { up, voters, needed } = cluster.quorum(status);
  const hasQuorum = up >= needed && status.leader !== null;
  const leader = status.leader === null ? `No leader; ${needed} needed` : `Node ${status.leader} leads`;
  const replicas = cluster.replicasOf(status);
  const lost = status.disconnected_replicas.length;
  const worstMs = Math.max(0, ...replicas.map((replica) => replica.behind_ms));
  const lag = replicas.length > 0 ? `Send lag up to ${duration(worstMs / 1000)}` : '';
  const stored = status.nodes.find((node) => node.node === status.node)?.report?.kept_bytes ?? 0;
  return [
    tile('Quorum', !hasQuorum ? 'critical' : up < voters ? 'warning' : 'ok',
      `${up} of ${count(voters, 'voter')}`, leader),
    tile('Replication', ...cluster.sourceState(status), cluster.address(cluster.sourceOf(status))),
    tile('Commits', ...cluster.commitState(status)),
    tile('Replicas', lost > 0 ? 'warning' : 'ok', `${replicas.length} connected`,
      lost > 0 ? `${lost} disconnected` : lag),
    tile('Binlog', 'ok', bytes(stored), position(status.binlog)),
  ];
}

/** @param {'transactions' | 'log_bytes'} counter */
function rate(counter) {
  return (/** @type {Sample[]} */ history) => history.flatMap((sample, index) => {
    const before = history[index - 1];
    if (!before || before.at_ms >= sample.at_ms) return [];
    const increase = Math.max(0, sample[counter] - before[counter]);
    return [{ at: sample.at_ms, value: (1000 * increase) / (sample.at_ms - before.at_ms) }];
  });
}

/**
 * The lag is measured by transactions, and by the leader's queries while none arrives.
 * @param {Sample[]} history
 */
function sourceLag(history) {
  return history.map(({ at_ms: at, source_lag_ms: delay, cluster_lag_ms: lag, transactions }, index) => {
    const ms = delay === null || transactions === history[index - 1]?.transactions ? lag : delay;
    return { at, value: ms === null ? null : ms / 1000 };
  });
}

/** @param {Sample[]} history */
function sendLag(history) {
  return history.map(({ at_ms: at, replicas_behind_ms: ms }) =>
    ({ at, value: ms === null ? null : ms / 1000 }));
}
