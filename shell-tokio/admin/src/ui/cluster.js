// Interprets a node's status. Every page takes its terms and their tones from here.

import { capitalize, duration } from './format.js';

/** @import { Schema } from './api.js' */
/** @import { Tone } from './dom.js' */
/** @typedef {Schema<'NodeStatus'>} Status */
/** @typedef {[tone: Tone, label: string]} State */
/** @typedef {Schema<'ReplicaReport'> & { node: number }} Replica */
/** @typedef {Schema<'ArchiveStatus'> | 'loading' | 'failed'} Archive */

/** The time after which the nodes also consider a member unreachable. */
const UNREACHABLE_MS = 4000;

/** A follower hears from the leader only so often, so less than this is not lag. */
const NODE_LAG_MS = 2000;

const REPLICA_LAG_MS = 10_000;

/** @type {Record<string, State>} */
const COMMITS = {
  quorum: ['ok', 'Protected'],
  asynchronous: ['notice', 'Not protected'],
  other_replicas: ['warning', 'Not guaranteed'],
  blocked: ['critical', 'Blocked'],
  may_be_blocked: ['critical', 'May be blocked'],
};

/** @type {Record<string, State>} */
const SOURCE_STATES = {
  streaming: ['ok', 'Streaming'],
  stalled: ['critical', 'Stalled'],
  connecting: ['warning', 'Connecting'],
  paused: ['warning', 'Paused'],
  failed: ['critical', 'Failed'],
  none: ['notice', 'Not configured'],
};

/** @type {Record<string, State>} */
const FENCES = {
  none: ['warning', 'Not fenced'],
  'semi-sync': ['ok', 'Fenced by semi-sync'],
  hook: ['ok', 'Fenced by hook'],
  'read-only': ['ok', 'Fenced by read-only'],
};

/** @type {Record<string, State>} */
const FAILOVER_READINESS = {
  ready: ['ok', 'Ready'],
  manual: ['notice', 'Manual'],
  blocked: ['warning', 'Blocked'],
  none: ['notice', 'No candidate'],
};

/**
 * Returns a node's health report, unless it is outdated.
 * @param {Schema<'NodeReport'>} node
 */
export function currentReport(node) {
  return node.silent_ms > UNREACHABLE_MS ? null : node.report;
}

/**
 * Returns the leader's health report, unless there is no leader or it is unreachable.
 * @param {Status} status
 */
function leaderReport(status) {
  const leader = status.nodes.find(({ node }) => node === status.leader);
  return leader ? currentReport(leader) : null;
}

/**
 * Whether what this node says about the source and the candidates is current.
 * @param {Status} status
 */
export function hasLeader(status) {
  return Boolean(leaderReport(status)?.source);
}

/**
 * Returns the source's status as the leader reports it, or else as this node knows it.
 * @param {Status} status
 */
export function sourceOf(status) {
  return leaderReport(status)?.source ?? status.source;
}

/**
 * Returns the alerts of all streams in their overview, and otherwise those of the one shown.
 * @param {Status} status
 */
export function alertsOf(status) {
  return status.overview?.alerts.map((merged) => merged.alert) ?? status.findings;
}

/** @param {{ host: string | null, port: number | null }} server */
export function address(server) {
  return server.host === null ? '' : `${server.host}:${server.port}`;
}

/**
 * @param {Status} status
 * @returns {State}
 */
export function health(status) {
  const urgencies = alertsOf(status).map((alert) => alert.urgency);
  // Alerts are delayed by a few seconds, but the answers are not.
  const levels = Object.values(status.answers).map((answer) => answer.level);
  const isChanging = Boolean(sourceOf(status).succession?.operation);
  if (urgencies.includes('critical')) return ['critical', 'Critical'];
  if (levels.includes('critical') && !isChanging) return ['critical', 'Critical'];
  if (urgencies.includes('warning')) return ['warning', 'Warning'];
  if (status.leader === null) return ['warning', 'No leader'];
  if (isChanging) return ['active', 'Changing source'];
  return levels.includes('warning') ? ['warning', 'Warning'] : ['ok', 'Healthy'];
}

/** @param {Status} status */
export function quorum(status) {
  const voters = status.members.filter((member) => member.role === 'voter');
  const up = voters.filter((voter) => status.nodes.some((node) => {
    const report = node.node === voter.node && currentReport(node);
    return report && report.disk !== 'damaged';
  }));
  return { up: up.length, voters: voters.length, needed: Math.floor(voters.length / 2) + 1 };
}

/**
 * @param {Status} status
 * @returns {State}
 */
export function sourceState(status) {
  const source = sourceOf(status);
  if (status.leader === null && source.host !== null) return ['critical', 'Not replicating'];
  if (source.refused) return ['critical', 'Refused'];
  return SOURCE_STATES[source.state] ?? ['notice', 'Unknown'];
}

/**
 * @param {Schema<'StreamOverview'>} stream
 * @returns {State}
 */
export function streamSourceState({ source, source_state: state }) {
  if (state === null && source !== null) return ['critical', 'Not replicating'];
  return SOURCE_STATES[state ?? ''] ?? ['notice', 'Unknown'];
}

/**
 * @param {Schema<'StreamOverview'>} stream
 * @returns {State}
 */
export function streamCommitState({ commits }) {
  return COMMITS[commits ?? ''] ?? ['notice', 'Unknown'];
}

/**
 * @param {Schema<'StreamOverview'>} stream
 * @returns {State}
 */
export function streamFailoverState({ failover }) {
  return FAILOVER_READINESS[failover ?? ''] ?? ['notice', 'Unknown'];
}

/**
 * @param {string} fence
 * @returns {State}
 */
export function fenceState(fence) {
  return FENCES[fence] ?? ['notice', fence];
}

/**
 * @param {Schema<'NodeReport'>} node
 * @returns {State}
 */
export function nodeState(node) {
  const report = currentReport(node);
  if (!report && node.report?.role === 'learner') return ['warning', 'Unreachable learner'];
  if (!report) return ['critical', 'Unreachable'];
  if (report.disk === 'damaged') return ['critical', 'Corrupt'];
  if (report.role === 'candidate') return ['warning', 'Electing'];
  if (report.role === 'leader') return ['active', 'Leader'];
  return [report.serving ? 'ok' : 'warning', capitalize(report.role)];
}

/** @param {Schema<'Report'>} report */
export function nodeLag(report) {
  return report.behind_ms > NODE_LAG_MS ? duration(report.behind_ms / 1000) : 'none';
}

/**
 * @param {Schema<'CandidateStatus'>} candidate
 * @param {Schema<'SuccessionStatus'> | null} failover
 * @returns {State}
 */
export function candidateState(candidate, failover) {
  if (address(candidate) === failover?.operation?.to) return ['active', 'Being promoted'];
  if (candidate.blockers.some((check) => check.code === 'maintenance')) return ['notice', 'Maintenance'];
  if (candidate.blockers.some((check) => check.code === 'unreachable')) return ['critical', 'Unreachable'];
  if (candidate.blockers.length > 0) return ['critical', 'Blocked'];
  if (candidate.ready) return ['ok', 'Ready'];
  // An SRV name is listed like a server, but is never checked.
  return candidate.version === null ? ['notice', 'Not checked'] : ['warning', 'Lagging'];
}

/**
 * A former source that was never added as a candidate has the largest priority.
 * @param {Schema<'CandidateStatus'>} candidate
 */
export function priority(candidate) {
  return candidate.priority === 2 ** 32 - 1 ? 'last' : candidate.priority;
}

/**
 * Returns the candidates other than the source, the preferred one first.
 * @param {Status} status
 */
export function candidatesOf(status) {
  const source = sourceOf(status);
  const others = source.succession?.candidates.filter((one) => address(one) !== address(source)) ?? [];
  return others.sort((a, b) => a.priority - b.priority);
}

/**
 * Returns the candidates' apply lag and replication problems.
 * @param {Status} status
 */
export function appliersOf(status) {
  return leaderReport(status)?.candidates ?? [];
}

/**
 * @param {Schema<'CandidateLag'>} applier
 * @returns {State}
 */
export function applierState({ problem, replicating, lag_ms: lagMs }) {
  if (problem !== null) return ['critical', capitalize(problem.replace(/^is /, ''))];
  if (!replicating) return ['critical', 'Not replicating'];
  return (lagMs ?? 0) > REPLICA_LAG_MS ? ['warning', 'Lagging'] : ['ok', 'Replicating'];
}

/**
 * Returns the clients of all reachable nodes, by name.
 * @param {Status} status
 * @returns {Replica[]}
 */
export function replicasOf(status) {
  const all = status.nodes.flatMap((node) =>
    currentReport(node)?.replicas.map((replica) => ({ ...replica, node: node.node })) ?? []);
  return all.sort((a, b) => replicaName(a).localeCompare(replicaName(b)) || a.server_id - b.server_id);
}

/**
 * Returns a replica's `report_host`, or else its account without the ephemeral port.
 * @param {{ name: string | null, client: string }} replica
 */
export function replicaName(replica) {
  return replica.name ?? replica.client.replace(/:\d+$/, '');
}

/**
 * @param {Replica} replica
 * @returns {State}
 */
export function replicaState(replica) {
  if (replica.behind_ms > REPLICA_LAG_MS) return ['warning', 'Lagging'];
  if (replica.state === 'locating') return ['notice', 'Locating'];
  return ['ok', 'Streaming'];
}

/**
 * Returns the consumers, without the archive and the sinks, whose positions are stored in the same way.
 * @param {Status} status
 */
export function consumersOf({ consumers, sinks }) {
  return consumers.filter(({ name }) => name !== 'archive' && !sinks.some((sink) => sink.name === name));
}

/** @type {Record<string, Tone>} */
const SINK_TONES = { running: 'ok', retrying: 'warning', stopped: 'critical', live: 'ok', stale: 'warning' };

/**
 * @param {string} state Of a sink or one of its tables.
 * @returns {State}
 */
export function sinkState(state) {
  return [SINK_TONES[state] ?? 'notice', capitalize(state)];
}

/**
 * @param {Schema<'ArchiveStatus'>} archive
 * @returns {State}
 */
export function backupsState({ backups, last_drill: drill }) {
  const usable = backups.filter(({ problem }) => problem === null);
  if (usable.length === 0) return ['warning', 'None usable'];
  if (drill && drill.result !== 'equal') return ['warning', 'Drill failed'];
  const sound = usable.filter(({ caveat }) => caveat === null);
  if (sound.length === 0) return ['warning', 'May not restore'];
  return sound.every(({ inexact }) => inexact) ? ['warning', 'Inexact'] : ['ok', 'Usable'];
}
