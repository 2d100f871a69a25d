// Shows the retention limits, how full the disks are, and what was purged.

import { get } from '../api.js';
import { currentReport } from '../cluster.js';
import { badge, banner, bar, facts, h, mono, muted, panel, render, table } from '../dom.js';
import { bytes, duration, limit } from '../format.js';
import { command } from '../scope.js';
import { eventTable } from './events.js';

/** @import { Status } from '../cluster.js' */

/** @returns {import('../main.js').Page} */
export function retentionPage() {
  const [state, purges] = [h('div', { class: 'stack' }), h('div')];
  return {
    element: h('div', { class: 'stack' }, state, panel('Recent purges and repairs', null, purges)),
    show: (status) => render(state, limitsPanel(status), disksPanel(status)),
    load: async () => render(purges, eventTable(await get('/v1/events', { kind: 'binlog', limit: '20' }))),
  };
}

/** @param {Status} status */
function limitsPanel(status) {
  const { seconds, bytes: size, free_bytes: free, held_bytes: graceBytes, held_seconds: graceS } =
    status.retention;
  const isUnlimited = seconds === null && size === null && free === null;
  const origin = status.retention_agreed ? 'Set for the whole cluster' : "From this node's configuration";
  const names = ['purge-hindered', 'quota-nearly-full', 'over-quota'];
  const blocked = status.findings.filter((alert) => names.includes(alert.name));
  const quota = status.quota_bytes;
  const used = status.nodes.find((node) => node.node === status.node)?.report?.kept_bytes ?? 0;
  const outcome = quota === null ? 'the disks will fill up' : 'ingest stalls at the quota';
  return panel('Limits', muted(origin),
    facts([
      ['Quota', quota !== null && `${bytes(used)} of ${limit(quota)} used`],
      ['Age', seconds === null ? muted('No limit') : duration(seconds)],
      ['Size', size === null ? muted('No limit') : limit(size)],
      ['Free disk space', free === null ? muted('No limit') : `At least ${limit(free)}`],
      ['For lagging readers', !isUnlimited && `Up to ${limit(graceBytes)} or ${duration(graceS)} more`],
      ['Oldest file', status.first_file && mono(status.first_file)],
      ['To change them', h('code', {}, command('kingbus retention set'))],
    ]),
    isUnlimited && banner('warning', `Nothing is purged automatically, so ${outcome}.`),
    blocked.map((alert) => banner(alert.urgency, alert.text)));
}

/** @param {Status} status */
function disksPanel(status) {
  const rows = status.nodes.flatMap((node) => {
    const report = currentReport(node);
    return report ? [{ ...report, node: node.node }] : [];
  });
  const missing = status.nodes.filter((node) => !currentReport(node)).map(({ node }) => node);
  const note = missing.length > 0 && banner('warning', `Unreachable nodes: ${missing.join(', ')}.`);
  return panel('Disks', null, note, table(rows, [
    ['Node', (row) => h('strong', {}, row.node)],
    ['State', (row) => (row.disk === 'ok'
      ? badge('ok', 'OK')
      : badge('critical', row.disk === 'damaged' ? 'corrupt' : row.disk))],
    ['Binlog', (row) => bytes(row.kept_bytes), 'number'],
    ['Usage', ({ kept_bytes: used, free_bytes: free }) => free !== null && bar(0, used / (used + free || 1)),
      'wide'],
    ['Free', (row) => row.free_bytes !== null && bytes(row.free_bytes), 'number'],
    ['Full in', (row) => (row.full_in_s === null ? muted('–') : duration(row.full_in_s)), 'number'],
  ], 'No node has reported.'));
}
