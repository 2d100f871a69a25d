// Draws who replicates from whom: the MySQL servers, the nodes, their readers, and the archive.

import * as cluster from './cluster.js';
import { badge, h, render, svg } from './dom.js';
import { bytes, count, dateTime, duration } from './format.js';

/** @import { Schema } from './api.js' */
/** @import { Archive, Replica, State, Status } from './cluster.js' */

/**
 * @typedef {object} Card
 * @property {string} title
 * @property {State} state
 * @property {(string | false | null | undefined)[]} details
 * @property {State[]} [tags]
 * @property {number | null} [node] The node that it is connected to.
 */

/** Cards per group. The pages for the source and the replicas list all. */
const CARDS_MAX = 6;

export class Topology {
  #edges = svg('svg', { class: 'edges', 'aria-hidden': 'true' });
  #columns = h('div', { class: 'columns' });
  element = h('div', { class: 'topology' }, this.#edges, this.#columns);

  constructor() {
    new ResizeObserver(() => this.#drawEdges()).observe(this.#columns);
  }

  /**
   * @param {Status} status
   * @param {Archive} archive
   */
  update(status, archive) {
    const source = cluster.sourceOf(status);
    const candidates = cluster.candidatesOf(status);
    // A client without an account reads over HTTP, and has a card only as a consumer.
    const connected = cluster.replicasOf(status).filter(({ client }) => client.includes('@'));
    const all = [...connected, ...status.disconnected_replicas];
    const servers = [source, ...candidates];
    const own = servers.map((server) => connectionOf(server, servers, all, status));
    const others = connected.filter((one) => !own.includes(one));
    const replicas = [
      ...status.disconnected_replicas.filter((one) => !own.includes(one)).map(disconnectedCard),
      ...others.filter((one) => cluster.replicaState(one)[0] !== 'ok').map(replicaCard),
      ...others.filter((one) => cluster.replicaState(one)[0] === 'ok').map(replicaCard),
    ];
    const standbys = candidates.map((candidate, index) =>
      candidateCard(candidate, connected.find((one) => one === own[index + 1]), status));
    const consumers = cluster.consumersOf(status).map(consumerCard);
    const nodes = status.nodes.map((node) => card(nodeCard(node, status), { 'data-is-node': node.node }));
    render(this.#columns,
      h('div', {},
        h('h3', {}, 'Source'), card(sourceCard(status), { 'data-is-source': '' }),
        group('Candidates', standbys, '#/source')),
      h('div', {}, h('h3', {}, 'Nodes'), nodes, group('Storage', storageCards(archive, status), '#/binlog')),
      h('div', {},
        group('Replicas', replicas, '#/replicas'),
        group('Sinks', status.sinks.map((sink) => sinkCard(sink, status)), '#/sinks'),
        group('Consumers', consumers, '#/replicas')));
    this.#drawEdges();
  }

  #drawEdges() {
    const origin = this.element.getBoundingClientRect();
    const paths = [...this.#columns.querySelectorAll('[data-node]')].map((end) => {
      const node = this.#columns.querySelector(`[data-is-node="${end.getAttribute('data-node')}"]`);
      if (!node) return null;
      const isSource = end.hasAttribute('data-is-source');
      const [from, to] = (isSource ? [end, node] : [node, end]).map((one) => one.getBoundingClientRect());
      if (!from || !to) return null;
      const direction = Math.sign(to.left - from.left);
      // An edge to a candidate or down to the archive starts lower, so that it does not cover another.
      const x1 = (direction < 0 ? from.left : from.right) - origin.left;
      const y1 = from.top + from.height * (direction > 0 ? 0.5 : 0.8) - origin.top;
      const x2 = (direction > 0 ? to.left - 2 : to.right + 2) - origin.left;
      const y2 = to.top + to.height / 2 - origin.top;
      const middle = direction === 0 ? x1 + 32 : (x1 + x2) / 2;
      const barb = direction > 0 ? x2 - 6 : x2 + 6;
      const line = `M${x1} ${y1} C${middle} ${y1} ${middle} ${y2} ${barb} ${y2} H${x2}`;
      const d = `${line} M${barb} ${y2 - 4} L${x2} ${y2} L${barb} ${y2 + 4}`;
      return svg('path', { d, class: isSource ? 'ingest' : null });
    });
    render(this.#edges, paths);
  }
}

/**
 * Finds a server among the replicas: by its `report_host`, its server ID, or an IP address of its own.
 * @template {{ name: string | null, client: string, uuid: string | null, server_id: number }} R
 * @param {{ host: string | null, port: number | null }} server
 * @param {{ host: string | null }[]} servers
 * @param {R[]} replicas
 * @param {Status} status
 */
function connectionOf(server, servers, replicas, status) {
  const address = cluster.address(server);
  const id = cluster.appliersOf(status).find((one) => one.server === address)?.server_id;
  const named = replicas.find(({ name }) => name === address) ?? replicas.find((one) => one.server_id === id);
  const isAlone = servers.filter(({ host }) => host === server.host).length === 1;
  const unnamed = replicas.filter(({ name, uuid, client }) =>
    name === null && uuid !== null && client.replace(/^.*@\[?|]?:\d+$/g, '') === server.host);
  return named ?? (isAlone && unnamed.length === 1 ? unnamed[0] : undefined);
}

/**
 * @param {string} title
 * @param {Card[]} cards
 * @param {string} href The page that lists all.
 */
function group(title, cards, href) {
  const more = cards.length - CARDS_MAX;
  return cards.length > 0 && [
    h('h3', {}, title),
    ...cards.slice(0, CARDS_MAX).map((one) => card(one)),
    more > 0 && h('a', { href }, `${more} more`),
  ];
}

/**
 * @param {Card} card
 * @param {import('./dom.js').Attributes} [attributes]
 */
function card({ title, state, details, tags = [], node = null }, attributes = {}) {
  const all = { class: `card is-${state[0]}`, 'aria-label': title, 'data-node': node, ...attributes };
  return h('article', all,
    h('div', { class: 'card-head' }, h('strong', {}, title), badge(...state)),
    h('div', { class: 'muted' }, details.filter(Boolean).join(' · ')),
    tags.length > 0 && h('div', { class: 'tags wraps' }, tags.map((tag) => badge(...tag))));
}

/**
 * @param {Status} status
 * @returns {Card}
 */
function sourceCard(status) {
  const source = cluster.sourceOf(status);
  const state = cluster.sourceState(status);
  if (source.host === null) return { title: 'No source', state, details: [] };
  const failover = source.succession;
  /** @type {State[]} */
  const tags = [];
  if (failover?.source_read_only) tags.push(['critical', 'Read-only']);
  if (failover?.fence && failover.operation?.from === cluster.address(source)) {
    tags.push(cluster.fenceState(failover.fence));
  } else if (failover && failover.candidates.length > 0) {
    const fence = failover.failover_fence;
    tags.push([cluster.fenceState(fence)[0], `Failover fence: ${fence}`]);
  }
  const isStreaming = state[0] === 'ok';
  const lag = isStreaming && source.behind_ms !== null && `lag ${duration(source.behind_ms / 1000)}`;
  return {
    title: cluster.address(source),
    state,
    details: [source.version, lag, isStreaming && source.encrypted && 'TLS'],
    tags,
    node: isStreaming ? status.leader : null,
  };
}

/**
 * @param {Schema<'CandidateStatus'>} candidate
 * @param {Replica | undefined} replica Its connection to a node.
 * @param {Status} status
 * @returns {Card}
 */
function candidateCard(candidate, replica, status) {
  const failover = cluster.sourceOf(status).succession;
  const title = cluster.address(candidate);
  const state = cluster.candidateState(candidate, failover);
  const isReachable = state[1] !== 'Unreachable';
  const applier = cluster.appliersOf(status).find(({ server }) => server === title);
  const lagMs = applier?.lag_ms ?? null;
  const replication = applier && cluster.applierState(applier);
  /** @type {State[]} */
  const tags = [];
  if (failover?.next === title && !failover.operation) tags.push(['notice', 'Next in line']);
  if (candidate.blockers.some(({ code }) => code === 'not_fenced')) tags.push(['critical', 'Not fenced']);
  if (isReachable && replication?.[0] === 'critical') tags.push(replication);
  const details = [
    isReachable && candidate.read_only !== null && (candidate.read_only ? 'read-only' : 'writable'),
    replica && `via node ${replica.node}`,
    lagMs !== null && `apply lag ${duration(lagMs / 1000)}`,
  ];
  return { title, state, details, tags, node: replica?.node };
}

/**
 * @param {Schema<'NodeReport'>} node
 * @param {Status} status
 * @returns {Card}
 */
function nodeCard(node, status) {
  const report = cluster.currentReport(node);
  const state = cluster.nodeState(node);
  const title = node.node === status.node ? `Node ${node.node} (this node)` : `Node ${node.node}`;
  if (!report) {
    const lastSeen = node.report && `last seen ${duration(node.silent_ms / 1000)} ago`;
    return { title, state, details: [node.address, lastSeen] };
  }
  /** @type {State[]} */
  const tags = [];
  if (!report.serving) tags.push(['warning', 'Not serving']);
  if (report.disk.endsWith('full')) tags.push(['critical', `Disk ${report.disk}`]);
  const lag = cluster.nodeLag(report);
  const details = [node.address, bytes(report.kept_bytes), lag !== 'none' && `lag ${lag}`];
  return { title, state, details, tags };
}

/**
 * @param {Replica} replica
 * @returns {Card}
 */
function replicaCard(replica) {
  return {
    title: cluster.replicaName(replica),
    state: cluster.replicaState(replica),
    details: [
      `ID ${replica.server_id}`, `via node ${replica.node}`, `send lag ${duration(replica.behind_ms / 1000)}`,
      replica.acknowledged && 'semi-sync',
    ],
    node: replica.node,
  };
}

/**
 * @param {Schema<'DisconnectedReplica'>} replica
 * @returns {Card}
 */
function disconnectedCard(replica) {
  return {
    title: cluster.replicaName(replica),
    state: ['critical', 'Disconnected'],
    details: [`ID ${replica.server_id}`, `last seen ${duration(replica.disconnected_s)} ago`],
  };
}

/**
 * @param {Schema<'ConsumerStatus'>} consumer
 * @returns {Card}
 */
function consumerCard(consumer) {
  return {
    title: consumer.name,
    state: ['notice', 'Consumer'],
    details: [`lag ${count(consumer.behind, 'transaction')}`],
  };
}

/**
 * @param {Schema<'SinkStatus'>} sink
 * @param {Status} status
 * @returns {Card}
 */
function sinkCard(sink, status) {
  const isUnknown = ['starting', 'running'].includes(sink.state) && !cluster.hasLeader(status);
  const isStale = sink.tables.some(({ state }) => state === 'stale');
  return {
    title: sink.name,
    state: cluster.sinkState(isUnknown ? 'unknown' : sink.state),
    details: [`lag ${count(sink.lag_transactions, 'transaction')}`],
    tags: isStale ? [['warning', 'Stale tables']] : [],
    node: sink.state === 'running' && !isUnknown ? sink.node : null,
  };
}

/**
 * @param {Archive} archive
 * @param {Status} status
 * @returns {Card[]}
 */
function storageCards(archive, status) {
  if (archive === 'loading') return [];
  if (archive !== 'failed' && archive.url === null) return [];
  if (archive === 'failed' || archive.files === null) {
    return [{ title: 'Archive', state: ['warning', 'Unknown'], details: [] }];
  }
  const state = archiveState(archive, status);
  const since = archive.recoverable?.first_commit;
  const usable = archive.backups.filter(({ problem }) => problem === null);
  const newest = usable.at(-1);
  return [{
    title: 'Archive',
    state,
    details: [since && `binlog since ${dateTime(since)}`, `lag ${duration(archive.lag_seconds)}`],
    node: state[0] === 'ok' ? status.leader : null,
  }, {
    title: 'Backups',
    state: cluster.backupsState(archive),
    details: [`${usable.length} usable`, newest && `newest ${dateTime(newest.taken)}`],
  }];
}

/**
 * @param {Schema<'ArchiveStatus'>} archive
 * @param {Status} status
 * @returns {State}
 */
function archiveState({ flaws }, status) {
  if (!cluster.hasLeader(status)) return ['warning', 'Unknown'];
  if (status.findings.some(({ name }) => name === 'not-archived')) return ['warning', 'Lagging'];
  return flaws.length > 0 ? ['warning', 'Incomplete'] : ['ok', 'Archiving'];
}
