// Shows the source, the failover policy and the candidates, with the controls that change them.

import { pause, resume, switchOver } from '../actions.js';
import { get } from '../api.js';
import * as cluster from '../cluster.js';
import { badge, banner, button, facts, h, message, mono, muted, panel, render, table } from '../dom.js';
import { capitalize, duration, position } from '../format.js';
import { command } from '../scope.js';
import { eventTable } from './events.js';

/** @import { Schema } from '../api.js' */
/** @import { Status } from '../cluster.js' */

/** The steps of a failover or switchover, in order. */
const STEPS = [
  ['preparing', 'The candidate catches up'],
  ['fencing', 'Writes to the source stop'],
  ['detached', 'The candidate applies the rest'],
  ['connecting', 'kingbus connects to it'],
  ['promoting', 'It is made writable'],
  ['finishing', 'Its settings are persisted'],
];

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function sourcePage({ isAdmin }) {
  const current = h('div', { class: 'stack' });
  const history = h('div');
  return {
    element: h('div', { class: 'stack' }, current, history),
    show: (status) => render(current,
      h('div', {}, operationPanel(status)),
      h('div', { class: 'pair' }, replicationPanel(status, isAdmin), failoverPanel(status)),
      candidatesPanel(status, isAdmin)),
    async load() {
      const events = await get('/v1/events', { kind: 'summary', limit: '5' });
      render(history, events.length > 0 && panel('Failover history', null, eventTable(events)));
    },
  };
}

/**
 * Shows the progress of the failover or switchover, if there is one.
 * @param {Status} status
 */
export function operationPanel(status) {
  const failover = cluster.sourceOf(status).succession;
  if (!failover?.operation) return null;
  const { id, from, to, step } = failover.operation;
  const current = STEPS.findIndex(([name]) => name === step);
  const steps = STEPS.map(([name = '', text], index) =>
    h('li', { class: index < current ? 'done' : null, 'aria-current': index === current && 'step' },
      h('strong', {}, capitalize(name)), muted(text)));
  return panel('Source change in progress', muted(`Operation ${id}: ${from ?? 'no source'} → ${to}`),
    h('ol', { class: 'steps' }, steps), hookBanner(failover.hook));
}

/** @param {Schema<'HookStatus'> | null} hook */
function hookBanner(hook) {
  if (!hook) return null;
  if (hook.error === null) return banner('notice', `Waiting for the \`${hook.event}\` hook.`);
  return banner('warning', `The \`${hook.event}\` hook failed and is being retried: ${hook.error}`);
}

/**
 * @param {Status} status
 * @param {boolean} isAdmin
 */
function replicationPanel(status, isAdmin) {
  const source = cluster.sourceOf(status);
  if (source.host === null) {
    return panel('Replication', null, banner('notice', 'No source is configured. Run `kingbus source set`.'));
  }
  const state = cluster.sourceState(status);
  const isStreaming = state[0] === 'ok';
  const { schema } = status;
  const control = isAdmin && status.leader !== null && (source.state === 'paused'
    ? button('Resume…', () => resume(status))
    : button('Pause…', () => pause(status)));
  return panel('Replication', control,
    facts([
      ['Source', [h('strong', {}, cluster.address(source)), ' ', badge(...state)]],
      ['Commits', answer(status.answers.commits)],
      ['Lag', isStreaming && source.behind_ms !== null && duration(source.behind_ms / 1000)],
      ['MySQL version', source.version],
      ['User', source.user],
      ['Connection', isStreaming && (source.encrypted ? 'TLS' : 'Not encrypted')],
      ['Position', mono(position(status.binlog))],
      ['Executed GTIDs', mono(status.executed || 'none')],
      ['Column names', schema && columnNames(schema)],
      ['Missing privilege', schema?.report.grant && mono(schema.report.grant)],
      ['Unlogged cascades', schema && schema.report.unlogged_cascades > 0 && unloggedCascades(schema)],
    ]),
    source.error !== null && banner('critical', source.error));
}

/** @param {Schema<'StatusAnswer'>} one */
function answer({ level, summary, details }) {
  const tone = /** @type {import('../dom.js').Tone} */ (level);
  return [badge(tone, summary), ' ', muted(message(details.join(' ')))];
}

/** @param {NonNullable<Status['schema']>} schema */
function columnNames({ names, stopped, report: { tables, unknown_tables, error } }) {
  const origin = { binlog: 'From the binlog', history: 'From the schema history', none: 'None' }[names];
  const notes = [
    stopped && 'Tracking is off.',
    tables !== null && `Tables: ${tables}, unknown: ${unknown_tables}.`,
    error !== null && `Cannot read table definitions: ${error}`,
  ];
  return [`${origin}. `, muted(notes.filter(Boolean).join(' '))];
}

/** @param {NonNullable<Status['schema']>} schema */
function unloggedCascades({ report: { unlogged_cascades: count, unlogged_cascade_tables: named } }) {
  const more = count > named.length ? ` and ${count - named.length} more` : '';
  return `The change stream misses foreign key cascades in ${named.join(', ')}${more}`;
}

/** @param {Status} status */
function failoverPanel(status) {
  const failover = cluster.sourceOf(status).succession;
  if (!failover) {
    return panel('Failover', null, h('p', { class: 'empty' }, 'Unknown until there is a leader.'));
  }
  const hasCandidates = failover.candidates.length > 0;
  return panel('Failover', null,
    facts([
      ['State', answer(status.answers.failover)],
      ['Attach former source', failover.attaches_old_source && 'As a replica, when it returns'],
      ['Next source', failover.next ?? 'None'],
      ['Writer', answer(status.answers.writer)],
      ['If the source fails', hasCandidates && badge(...cluster.fenceState(failover.failover_fence))],
      ['Former source', failover.fence && badge(...cluster.fenceState(failover.fence))],
    ]),
    failover.fence_risk !== null && banner('warning', failover.fence_risk),
    failover.source_blockers.map((check) => banner('critical', `Blocks a switchover: ${check.text}`)),
    failover.source_warnings.map((check) => banner('warning', check.text)),
    failover.failed !== null && banner('warning', `The last operation was abandoned. ${failover.failed}`),
    !failover.operation && hookBanner(failover.hook));
}

/**
 * @param {Status} status
 * @param {boolean} isAdmin
 */
function candidatesPanel(status, isAdmin) {
  const failover = cluster.sourceOf(status).succession;
  if (!failover) return null;
  const canSwitch = isAdmin && !failover.operation;
  return panel('Candidates', null, table(cluster.candidatesOf(status), [
    ['Server', (one) => h('strong', {}, cluster.address(one)), 'nowrap'],
    ['State', (one) => badge(...cluster.candidateState(one, failover))],
    ['Priority', cluster.priority, 'number'],
    ['Version', (one) => one.version, 'nowrap'],
    ['Read-only', (one) => one.read_only !== null && (one.read_only ? 'yes' : 'no'), 'nowrap'],
    ['Checks', checks, 'wide'],
    ['', (one) => canSwitch && button('Switch over…', () => switchOver(status, one)), 'action'],
  ], `No candidates. Add one with ${command('kingbus candidates add')}.`));
}

/** @param {Schema<'CandidateStatus'>} candidate */
function checks({ blockers, warnings, ready, text }) {
  return [
    blockers.length === 0 && !ready && h('p', {}, capitalize(text)),
    ...blockers.map((check) => h('p', {}, badge('critical', 'Blocker'), ' ', message(check.text))),
    ...warnings.map((check) => h('p', {}, badge('warning', 'Warning'), ' ', message(check.text))),
    ready && warnings.length === 0 && muted('All passed'),
  ];
}
