// Lists the members of the cluster, and transfers leadership.

import { transferLeadership } from '../actions.js';
import { currentReport, nodeLag, nodeState, quorum } from '../cluster.js';
import { badge, banner, button, facts, h, muted, panel, render, table } from '../dom.js';
import { bytes, dateTime, duration, number } from '../format.js';

/** @import { Status } from '../cluster.js' */

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function nodesPage({ isAdmin }) {
  const element = h('div', { class: 'stack' });
  return { element, show: (status) => render(element, membersPanel(status, isAdmin), ownPanel(status)) };
}

/**
 * @param {Status} status
 * @param {boolean} isAdmin
 */
function membersPanel(status, isAdmin) {
  const { up, voters, needed } = quorum(status);
  const rows = status.nodes.map((node) => ({ ...node, live: currentReport(node) }));
  const canTransfer = isAdmin && status.leader !== null;
  return panel('Members', muted(`${up} of ${voters} voters are up; a quorum is ${needed}`), table(rows, [
    ['Node', ({ node }) => [h('strong', {}, node), node === status.node && muted(' (this node)')], 'nowrap'],
    ['Address', (row) => row.address],
    ['Role', (row) => badge(...nodeState(row))],
    ['Serving', ({ live }) => live && (live.serving ? 'yes' : badge('warning', 'No'))],
    ['Lag', ({ live }) => live && nodeLag(live), 'number'],
    ['Round trip', ({ live, round_trip_ms: ms }) => live && ms !== null && `${ms} ms`, 'number'],
    ['Replicas', ({ live }) => live?.replicas.length, 'number'],
    ['Free disk', ({ live }) => live && live.free_bytes !== null && bytes(live.free_bytes), 'number'],
    ['Version', (row) => row.report?.program],
    ['Last seen', ({ live, report, silent_ms: ms }) =>
      (live ? 'now' : report ? `${duration(ms / 1000)} ago` : 'never'), 'nowrap'],
    ['', ({ live, node }) => canTransfer && live?.role === 'follower' &&
      button('Make leader…', () => transferLeadership(node)), 'action'],
  ], 'This node is not a member of a cluster.'));
}

/** @param {Status} status */
function ownPanel(status) {
  const { scrub, repaired, error } = status.disk;
  const lastPass = scrub.ended_unix_s ? `; last completed ${dateTime(scrub.ended_unix_s * 1000)}` : '';
  const [last, commit, applied] = [status.last, status.commit, status.applied].map(number);
  return panel(`Node ${status.node}`, null,
    facts([
      ['Raft term', String(status.term)],
      ['Raft log', `last ${last}, committed ${commit}, applied ${applied}`],
      ['Cluster version', status.speaks + 1 !== status.knows ? `${status.speaks}`
        : `${status.speaks}. Upgrade to ${status.knows} pending: once all nodes are upgraded, run `
          + 'kingbus upgrade finalize'],
      ['Scrub', `${scrub.percent}% of the current pass${lastPass}`],
      ['Repairs since start', String(repaired)],
    ]),
    [status.not_serving_because, error].map((text) => text !== null && banner('warning', text)));
}
