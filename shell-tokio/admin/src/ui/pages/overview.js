// Shows what an operator looks at first: four answers, the alerts, the topology and recent history.

import { get } from '../api.js';
import { Chart } from '../chart.js';
import { badge, h, message, muted, panel, render } from '../dom.js';
import { bytes, capitalize, duration, number } from '../format.js';
import { STREAM } from '../scope.js';
import { Topology } from '../topology.js';
import { KINDS, eventTable } from './events.js';
import { operationPanel } from './source.js';

/** @import { Schema } from '../api.js' */
/** @import { Archive, Status } from '../cluster.js' */
/** @typedef {Schema<'Sample'>} Sample */

/** A failover's summary stands for its many steps. */
const RECENT_EVENTS = { kind: KINDS.filter((kind) => kind !== 'failover').join(), limit: '6' };

/** @returns {import('../main.js').Page} */
export function overviewPage() {
  const alerts = h('section', { id: 'alerts', 'aria-label': 'Alerts' });
  const [summary, operation, events] = [h('div', { class: 'answers' }), h('div'), h('div')];
  const topology = new Topology();
  const commitWait = new Chart('Commit wait', (ms) => `${number(ms)} ms`, 2);
  /** @type {[Chart, (history: Sample[]) => import('../chart.js').Point[]][]} */
  const charts = [
    [commitWait, thousandths('commit_wait_us')],
    [new Chart('Lag behind the source', duration, 0.1), sourceLag],
    [new Chart('Send lag on this node', duration, 0.1), thousandths('replicas_behind_ms')],
    [new Chart('Transactions', (value) => `${number(value)}/s`, 2), rate('transactions')],
    [new Chart('Ingest', (value) => `${bytes(value)}/s`, 2000), rate('log_bytes')],
  ];
  /** @type {Archive} */
  let archive = 'loading';
  /** @type {Status} */
  let latest;

  /** @param {Status} status */
  function show(status) {
    latest = status;
    render(summary,
      answer('Writer', '#/source', status.answers.writer),
      answer('Commits', '#/source', status.answers.commits),
      answer('Failover', '#/source', status.answers.failover),
      answer('Restore', '#/binlog', status.answers.restore));
    render(operation, operationPanel(status));
    render(alerts, status.findings.map((one) => alert(one)));
    topology.update(status, archive);
    commitWait.explain(commitWaitNote(status));
  }
  async function loadArchive() {
    archive = await get('/v1/archive').catch(() => /** @type {const} */ ('failed'));
    show(latest);
  }
  async function loadHistory() {
    const [history, recent] = await Promise.all([get('/v1/history'), get('/v1/events', RECENT_EVENTS)]);
    charts.forEach(([chart, points]) => chart.update(points(history)));
    render(events, eventTable(recent));
  }
  return {
    element: h('div', { class: 'stack' },
      summary, operation, alerts,
      panel('Topology', null, topology.element),
      h('div', { class: 'charts' }, charts.map(([chart]) => chart.element)),
      panel('Recent events', h('a', { href: '#/events' }, 'All events'), events)),
    show,
    loadIntervalMs: 5000,
    async load() {
      await Promise.all([loadArchive(), loadHistory()]);
    },
  };
}

/**
 * @param {string} title
 * @param {string} href The page with the details.
 * @param {Schema<'StatusAnswer'>} answer
 */
function answer(title, href, { level, summary, details }) {
  return h('section', { class: `panel tile answer is-${level}`, 'aria-label': title },
    h('h2', {}, h('a', { href }, title)), h('strong', {}, summary),
    details.map((text) => muted(message(text))));
}

/** @param {Status} status */
function commitWaitNote({ node, leader, source }) {
  if (leader === null) return 'Only a leader measures this.';
  if (leader !== node) return `Only the leader measures this. Open the web UI of node ${leader}.`;
  if (!source.semi_sync || source.commits === 'asynchronous') return 'Commits do not wait for kingbus.';
  const scope = STREAM === null ? '' : ', over all streams that this node leads';
  return `Mean time until a quorum has a commit on disk${scope}.`;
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

/** @param {'commit_wait_us' | 'replicas_behind_ms'} field */
function thousandths(field) {
  return (/** @type {Sample[]} */ history) =>
    history.map(({ at_ms: at, [field]: value }) => ({ at, value: value === null ? null : value / 1000 }));
}
