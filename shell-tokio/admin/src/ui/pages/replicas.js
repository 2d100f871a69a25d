// Lists the replicas and the consumers, with their lag.

import { applierState, appliersOf, consumersOf, replicaName, replicaState, replicasOf } from '../cluster.js';
import { badge, banner, h, mono, muted, panel, render, table } from '../dom.js';
import { duration, gtidCount, number, position } from '../format.js';
import { DEFAULT_STREAM, STREAM } from '../scope.js';

/** @import { Status } from '../cluster.js' */

/** @returns {import('../main.js').Page} */
export function replicasPage() {
  const element = h('div', { class: 'stack' });
  const panels = [loginHint, applyPanel, connectedPanel, disconnectedPanel, consumersPanel];
  return { element, show: (status) => render(element, panels.map((one) => one(status))) };
}

function loginHint() {
  return STREAM !== null && STREAM !== DEFAULT_STREAM &&
    banner('notice', `On the shared MySQL port, replicas log in with \`SOURCE_USER = 'USER@${STREAM}'\`.`);
}

/** @param {Status} status */
function applyPanel(status) {
  const candidates = appliersOf(status);
  const note = muted('kingbus logs in to these servers');
  return candidates.length > 0 && panel('Candidates', note, table(candidates, [
    ['Server', (one) => h('strong', {}, one.server)],
    ['State', (one) => badge(...applierState(one)), 'wraps'],
    ['Apply lag', (one) => (one.lag_ms === null ? 'unknown' : duration(one.lag_ms / 1000)), 'number'],
  ], ''));
}

/** @param {Status} status */
function connectedPanel(status) {
  const note = muted('Send lag does not include the time that a replica needs to apply');
  return panel('Connected', note, table(replicasOf(status), [
    ['Name', (one) => [h('strong', {}, replicaName(one)), h('div', {}, muted(one.client))], 'wide'],
    ['State', (one) => badge(...replicaState(one))],
    ['Send lag', (one) => duration(one.behind_ms / 1000), 'number'],
    ['Unsent GTIDs', (one) => (one.lacks === null ? 'unknown' : number(gtidCount(one.lacks))), 'number'],
    ['Node', (one) => one.node, 'number'],
    ['Server ID', (one) => one.server_id, 'number'],
    ['Sent', (one) => mono(position(one.sent)), 'nowrap'],
    ['Semi-sync ACK', (one) => mono(position(one.acknowledged) || 'none'), 'nowrap'],
  ], 'No replica is connected.'));
}

/** @param {Status} status */
function disconnectedPanel({ disconnected_replicas: replicas }) {
  return replicas.length > 0 && panel('Disconnected', null, table(replicas, [
    ['Name', (one) => h('strong', {}, replicaName(one))],
    ['Last seen', (one) => badge('critical', `${duration(one.disconnected_s)} ago`)],
    ['Last node', (one) => one.node, 'number'],
    ['Server ID', (one) => one.server_id, 'number'],
    ['Server UUID', (one) => mono(one.uuid)],
  ], ''));
}

/** @param {Status} status */
function consumersPanel(status) {
  return panel('Consumers', null, table(consumersOf(status), [
    ['Name', (one) => h('strong', {}, one.name)],
    ['Lag (transactions)', (one) => number(one.behind), 'number'],
    ['SCN', (one) => one.scn, 'number'],
    ['Position stored', (one) => one.silent_s !== null && `${duration(one.silent_s)} ago`, 'number'],
  ], 'No consumer has stored a position.'));
}
