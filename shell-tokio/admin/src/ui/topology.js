// Draws who replicates from whom: the MySQL servers, the nodes, and their replicas and consumers.

import * as cluster from './cluster.js';
import { badge, h, render, svg } from './dom.js';
import { bytes, count, duration } from './format.js';

/** @import { Schema } from './api.js' */
/** @import { Replica, State, Status } from './cluster.js' */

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

  /** @param {Status} status */
  update(status) {
    const replicas = cluster.replicasOf(status);
    const candidates = candidateCards(status, replicas);
    const others = replicas.filter((one) => !candidates.some((card) => card.title === one.name));
    const readers = [
      ...status.disconnected_replicas.map(disconnectedCard),
      ...others.filter((one) => cluster.replicaState(one)[0] !== 'ok').map(replicaCard),
      ...others.filter((one) => cluster.replicaState(one)[0] === 'ok').map(replicaCard),
    ];
    // The positions of the archive and the sinks are stored like a consumer's.
    const builtIn = ['archive', ...status.sinks.map((sink) => sink.name)];
    const consumers = status.consumers.filter((one) => !builtIn.includes(one.name)).map(consumerCard);
    const nodes = status.nodes.map((node) => card(nodeCard(node, status), { 'data-is-node': node.node }));
    render(this.#columns,
      h('div', {},
        h('h3', {}, 'Source'), card(sourceCard(status), { 'data-is-source': '' }),
        candidates.length > 0 && group('Candidates', candidates, '#/source')),
      h('div', {}, h('h3', {}, 'Nodes'), nodes),
      h('div', {},
        group(others.length < replicas.length ? 'Other replicas' : 'Replicas', readers, '#/replicas'),
        status.sinks.length > 0 && group('Sinks', status.sinks.map(sinkCard), '#/sinks'),
        consumers.length > 0 && group('Consumers', consumers, '#/replicas')));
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
      // An edge back to a candidate starts lower, so that it does not cover the one from the source.
      const x1 = (direction > 0 ? from.right : from.left) - origin.left;
      const y1 = from.top + from.height * (direction > 0 ? 0.5 : 0.8) - origin.top;
      const x2 = (direction > 0 ? to.left : to.right) - origin.left - 2 * direction;
      const y2 = to.top + to.height / 2 - origin.top;
      const [middle, barb] = [(x1 + x2) / 2, x2 - 6 * direction];
      const line = `M${x1} ${y1} C${middle} ${y1} ${middle} ${y2} ${barb} ${y2} H${x2}`;
      const d = `${line} M${barb} ${y2 - 4} L${x2} ${y2} L${barb} ${y2 + 4}`;
      return svg('path', { d, class: isSource ? 'ingest' : null });
    });
    render(this.#edges, paths);
  }
}

/**
 * @param {string} title
 * @param {Card[]} cards
 * @param {string} href The page that lists all.
 */
function group(title, cards, href) {
  const more = cards.length - CARDS_MAX;
  return [
    h('h3', {}, title),
    ...cards.slice(0, CARDS_MAX).map((one) => card(one)),
    cards.length === 0 && h('p', { class: 'muted' }, 'None connected'),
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
    tags.length > 0 && h('div', { class: 'tags' }, tags.map((tag) => badge(...tag))));
}

/**
 * @param {Status} status
 * @returns {Card}
 */
function sourceCard(status) {
  const source = cluster.sourceOf(status);
  const state = cluster.sourceState(status);
  if (source.host === null) return { title: 'No source', state, details: [] };
  const [tone, commits] = cluster.commitState(status);
  const failover = source.succession;
  /** @type {State[]} */
  const tags = source.commits === 'unknown' ? [] : [[tone, `Commits: ${commits.toLowerCase()}`]];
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
 * @param {Status} status
 * @param {Replica[]} replicas
 * @returns {Card[]}
 */
function candidateCards(status, replicas) {
  const failover = cluster.sourceOf(status).succession;
  if (!failover) return [];
  return cluster.candidatesOf(status).map((candidate) => {
    const title = cluster.address(candidate);
    const replica = replicas.find((one) => one.name === title);
    /** @type {State[]} */
    const tags = [];
    if (failover.next === title && !failover.operation) tags.push(['notice', 'Next in line']);
    if (candidate.blockers.some(({ code }) => code === 'not_fenced')) tags.push(['critical', 'Not fenced']);
    const access = candidate.read_only !== null && (candidate.read_only ? 'read-only' : 'writable');
    const state = cluster.candidateState(candidate, failover);
    const details = [`priority ${cluster.priority(candidate)}`, state[1] !== 'Unreachable' && access];
    if (replica) details.push(...connection(replica));
    return { title, state, details, tags, node: replica?.node };
  });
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

/** @param {Replica} replica */
function connection(replica) {
  return [`via node ${replica.node}`, `send lag ${duration(replica.behind_ms / 1000)}`];
}

/**
 * @param {Replica} replica
 * @returns {Card}
 */
function replicaCard(replica) {
  return {
    title: cluster.replicaName(replica),
    state: cluster.replicaState(replica),
    details: [`ID ${replica.server_id}`, ...connection(replica), replica.acknowledged && 'semi-sync'],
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
 * @returns {Card}
 */
function sinkCard(sink) {
  return {
    title: sink.name,
    state: cluster.sinkState(sink.state),
    details: [`lag ${count(sink.lag_transactions, 'transaction')}`],
    node: sink.node ?? undefined,
  };
}
