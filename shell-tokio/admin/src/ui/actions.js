// Implements the operator's actions. Each one explains its effect in a dialog and asks first.

import { describe, post, runOperation } from './api.js';
import { address, sourceOf } from './cluster.js';
import { confirm } from './dialog.js';
import { banner, button, h, render } from './dom.js';

/** @import { Schema } from './api.js' */
/** @import { Status } from './cluster.js' */

/** The leader accepts one dry run at a time, so each waits for the previous one. */
let dryRuns = Promise.resolve();

/** @param {number} node */
export function transferLeadership(node) {
  const text = `Node ${node} takes over the connection to the source. Semi-sync commits wait briefly, ` +
    'and replicas stay connected.';
  confirm(`Transfer leadership to node ${node}?`, 'Transfer leadership', h('p', {}, text), async () => {
    const { leader } = await post('/v1/leader/transfer', { to: node });
    return `Node ${leader} is now the leader.`;
  });
}

/** @param {Status} status */
export function pause(status) {
  const source = sourceOf(status);
  const body = [
    h('p', {}, `kingbus stops replicating from ${address(source)}. Replicas get no new transactions.`),
    source.semi_sync_enabled !== false &&
      banner('warning', 'Semi-sync commits on the source are blocked until you resume, or they time out.'),
  ];
  confirm('Pause replication?', 'Pause', body, async () => {
    await post('/v1/source/pause');
    return 'Replication is paused.';
  });
}

/** @param {Status} status */
export function resume(status) {
  const source = sourceOf(status);
  const body = [
    h('p', {}, `kingbus reconnects to ${address(source)} and continues where it stopped.`),
    source.error !== null && banner('warning', source.error),
  ];
  confirm('Resume replication?', 'Resume', body, async () => {
    await post('/v1/source/resume');
    return 'Replication has resumed.';
  });
}

/**
 * Offers a switchover, which can be confirmed only after a dry run with the same options has passed.
 * @param {Status} status
 * @param {Schema<'CandidateStatus'>} candidate
 */
export function switchOver(status, candidate) {
  const source = sourceOf(status);
  const [from, to] = [address(source), address(candidate)];
  const attach = h('input', { type: 'checkbox' });
  attach.checked = source.succession?.attaches_old_source ?? false;
  const force = h('input', { type: 'checkbox' });
  const verdict = h('div', { 'aria-live': 'polite' });
  const overridden = [...source.succession?.source_blockers ?? [], ...candidate.blockers]
    .filter((one) => one.forceable);
  const run = (/** @type {boolean} */ isDryRun) => {
    /** @type {Schema<'NewSwitch'>} */
    const body = {
      to, force: force.checked, attach_old_source: attach.checked, dry_run: isDryRun, cancel: false,
    };
    return runOperation('/v1/source/switch', body);
  };
  const accept = confirm(`Switch over to ${to}?`, 'Switch over', [
    h('ol', {},
      h('li', {}, `${from} is made read-only, and writes stop.`),
      h('li', {}, `${to} applies the remaining transactions.`),
      h('li', {}, `kingbus replicates from ${to} and makes it writable. Replicas stay connected.`)),
    h('label', { class: 'check' }, attach, 'Attach the old source as a replica'),
    h('label', { class: 'check' }, force, 'Force: override blockers, which can lose data'),
    h('div', { class: 'summary' }, h('h3', {}, 'Dry run'), button('Run again', check)),
    verdict,
  ], () => run(false));

  let latest = 0;
  /** @param {number} attempt */
  const dryRun = async (attempt) => {
    if (attempt !== latest) return;
    const [passed, text] = await run(true).then((it) => [true, it], (error) => [false, describe(error)]);
    if (attempt !== latest) return;
    accept.disabled = !passed;
    render(verdict,
      banner(passed ? 'ok' : 'critical', String(text)),
      force.checked && overridden.map((one) => banner('critical', `Overridden: ${one.text}`)),
      candidate.warnings.map((one) => banner('warning', one.text)));
  };
  function check() {
    const attempt = ++latest;
    accept.disabled = true;
    render(verdict, banner('notice', 'Checking the source and the candidate…'));
    dryRuns = dryRuns.then(() => dryRun(attempt));
  }
  attach.addEventListener('change', check);
  force.addEventListener('change', check);
  check();
}
