// Answers the overview's four questions. An answer has the tone `ok` only on current evidence.

import * as cluster from './cluster.js';
import { count, dateTime, duration } from './format.js';

/** @import { Schema } from './api.js' */
/** @import { Archive, Status } from './cluster.js' */
/** @import { Tone } from './dom.js' */
/** @typedef {[tone: Tone, value: string, ...details: (string | false | null)[]]} Answer */

/** The leader queries the source every 5 s. */
const UNCONFIRMED_MS = 12_000;

/**
 * Who writes?
 * @param {Status} status
 * @returns {Answer}
 */
export function writer(status) {
  const source = cluster.sourceOf(status);
  const name = cluster.address(source);
  if (!cluster.hasLeader(status)) {
    return ['critical', 'Unknown', 'This node has no leader.', name && `The last source was ${name}.`];
  }
  // An import is recorded as a source without a port.
  if (!source.port) return ['notice', 'No source', 'Configure one with `kingbus source set`.'];
  if (raised(status, ['multiple-writable-servers'])) {
    return ['critical', 'Several servers', `The source is ${name}, but another server is writable.`];
  }
  const operation = source.succession?.operation;
  if (operation) return ['active', status.writer ?? 'None', `The source is changing to ${operation.to}.`];
  if (source.state === 'failed' || source.state === 'connecting') {
    return ['critical', 'Unknown', `kingbus is not connected to the source, ${name}.`];
  }
  if (status.writer === null) {
    const reason = source.succession?.source_read_only ? 'is read-only' : 'is not confirmed as the writer';
    return withAlert(['warning', 'None', `The source, ${name}, ${reason}.`], status, ['no-writable-server']);
  }
  const [tone, state] = cluster.sourceState(status);
  if (tone !== 'ok') return [tone, status.writer, `Replication: ${state.toLowerCase()}.`];
  if (isUnconfirmed(source)) return ['warning', status.writer, unconfirmed(source)];
  const lag = source.behind_ms !== null && `Lag: ${duration(source.behind_ms / 1000)}.`;
  return withAlert(['ok', status.writer, 'kingbus replicates from it.', lag], status,
    ['no-writable-server', 'source-left-group', 'source-lost', 'source-behind']);
}

/**
 * Are commits protected?
 * @param {Status} status
 * @returns {Answer}
 */
export function commits(status) {
  const { up, voters, needed } = cluster.quorum(status);
  const source = cluster.sourceOf(status);
  const [tone, label, meaning] = cluster.commitState(status);
  const votes = `${up} of ${count(voters, 'voter')} ${voters === 1 ? 'is' : 'are'} up`;
  if (up < needed || !cluster.hasLeader(status)) {
    const problem = `${up < needed ? 'No quorum' : 'No leader'}: ${votes}.`;
    return tone === 'critical' ? [tone, label, meaning, problem] : ['critical', 'Unknown', problem];
  }
  if (!source.port) return ['notice', 'No source', `${votes}.`];
  if (tone === 'ok' && isUnconfirmed(source)) return ['warning', 'Unknown', unconfirmed(source)];
  const isDegraded = up < voters;
  const risk = isDegraded && up === needed ? '; one more failure loses quorum' : '';
  return withAlert([isDegraded && tone !== 'critical' ? 'warning' : tone, label, meaning, `${votes}${risk}.`],
    status, ['commits-blocked', 'source-does-not-wait', 'semi-sync-lost', 'source-misconfigured']);
}

/**
 * Is failover ready?
 * @param {Status} status
 * @returns {Answer}
 */
export function failover(status) {
  if (!cluster.hasLeader(status)) return ['critical', 'Unavailable', 'A failover needs a leader.'];
  const source = cluster.sourceOf(status);
  const state = source.succession;
  if (!source.port) return ['notice', 'No source'];
  if (!state) return ['warning', 'Unknown', 'The leader has not reported on it.'];
  const policy = cluster.failoverPolicy(state);
  const isAutomatic = state.after_ms !== null;
  const candidates = cluster.candidatesOf(status);
  if (state.operation) {
    const step = `Step: ${state.operation.step}.`;
    return withAlert(['active', 'In progress', step], status, ['no-successor', 'hook-failed']);
  }
  if (raised(status, ['no-successor'])) return ['critical', 'Blocked', 'The source cannot be replaced.'];
  if (candidates.length === 0) return [isAutomatic ? 'warning' : 'notice', 'No candidate', policy];
  if (isAutomatic && source.state === 'paused') return ['warning', 'Suspended', 'Replication is paused.'];

  // Privileges to promote do not matter where another tool promotes.
  const isExternal = isAutomatic && !state.promotes;
  const usable = candidates.filter(({ version, blockers }) =>
    version !== null && blockers.every(({ code }) => isExternal && code === 'privileges'));
  if (usable.length === 0 || raised(status, ['no-usable-candidate'])) {
    return ['warning', 'Blocked', 'No candidate would replace the source now.', policy];
  }
  const next = state.next !== null && `Next source: ${state.next}.`;
  if (!isAutomatic) return ['notice', 'Manual', policy, next];
  if (cluster.sourceState(status)[0] !== 'ok' || isUnconfirmed(source)) {
    return ['warning', 'Waiting', 'Nothing arrives from the source.', policy];
  }
  if (!state.had_all) return ['warning', 'Not ready', 'kingbus is lagging behind the source.', policy];
  if (isExternal) return ['notice', 'External', policy];
  if (!next || !usable.some((one) => one.ready)) {
    return ['warning', 'Not ready', 'No candidate has caught up.', policy];
  }
  if (state.failover_fence === 'none') {
    return ['warning', 'No fence', 'A source that is cut off could keep taking writes.', next];
  }
  return withAlert(['ok', 'Ready', policy, next], status, ['hook-failed']);
}

/**
 * How far back does a restore reach?
 * @param {Status} status
 * @param {Archive} archive
 * @returns {Answer}
 */
export function restore(status, archive) {
  if (archive === 'loading') return ['notice', 'Loading…'];
  if (archive === 'failed') return ['warning', 'Unknown', 'This node did not report on its archive.'];
  if (archive.url === null) return ['notice', 'No archive', 'This node has no archive, and so no backups.'];
  if (archive.files === null) return ['warning', 'Unknown', 'The archive has not been listed yet.'];
  const from = archive.recovery_window?.from;
  if (!from) return ['warning', 'No usable backup', 'Take one with `kingbus backups create`.'];

  // The browser's clock may be wrong.
  const nowS = status.nodes.find(({ node }) => node === status.node)?.report?.unix_s ?? Date.now() / 1000;
  const reach = `${duration(Math.max(1, Math.round(nowS - Date.parse(from) / 1000)))} back`;
  const range = `From ${dateTime(from)} to the last stored transaction.`;
  if (!cluster.hasLeader(status)) return ['warning', reach, range, 'This may be outdated without a leader.'];
  if (archive.flaws.length > 0) return ['warning', reach, range, 'The archive has gaps or corrupt files.'];
  const [tone, label] = cluster.backupsState(archive);
  const evidence = tone === 'ok' ? lastDrill(archive) : `Backups: ${label.toLowerCase()}.`;
  return withAlert([tone, reach, range, evidence], status, [
    'data-lost', 'recovery-gap', 'archive-corrupt', 'not-archived', 'drill-failed', 'backup-overdue',
    'drill-overdue',
  ]);
}

/** @param {Schema<'ArchiveStatus'>} archive */
function lastDrill({ last_drill: drill }) {
  return drill ? `A drill passed on ${drill.ended.slice(0, 10)}.` : 'No drill has tested it yet.';
}

/**
 * A source can be streaming while the cluster lags behind it, or while it answers no queries.
 * @param {Schema<'SourceStatus'>} source
 */
function isUnconfirmed(source) {
  return (source.confirmed_ms ?? 0) > UNCONFIRMED_MS;
}

/** @param {Schema<'SourceStatus'>} source */
function unconfirmed(source) {
  return `kingbus was last known to be caught up ${duration((source.confirmed_ms ?? 0) / 1000)} ago.`;
}

/**
 * Returns the most severe of these alerts, if any is raised.
 * @param {Status} status
 * @param {string[]} names
 */
function raised(status, names) {
  return status.findings.find(({ name, urgency }) => names.includes(name) && urgency !== 'notice');
}

/**
 * Makes an answer at least as severe as the alerts that concern it.
 * @param {Answer} answer
 * @param {Status} status
 * @param {string[]} names
 * @returns {Answer}
 */
function withAlert(answer, status, names) {
  const alert = raised(status, names);
  if (!alert) return answer;
  const [tone, value, ...details] = answer;
  return [tone === 'critical' ? tone : alert.urgency, value, ...details, `Alert: ${alert.name}.`];
}
