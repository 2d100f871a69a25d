// Shows the range of time that can be recovered, the backups, the binlog files and the archive, and
// finds transactions.

import { describe, get } from '../api.js';
import {
  badge, banner, bar, facts, h, mono, muted, panel, render, table, textInput, toolbar,
} from '../dom.js';
import { bytes, count, dateTime, duration, gtidCount, number, position, truncate } from '../format.js';

/** @import { Schema } from '../api.js' */
/** @import { Status } from '../cluster.js' */
/** @typedef {{ place: string, from: number, to: number, gtids: number }} Range */

const FILES_MAX = 100;

/** A search may have to scan an archived file. */
const SEARCH_TIMEOUT_MS = 600_000;

/**
 * @param {import('../main.js').Visit} visit
 * @returns {import('../main.js').Page}
 */
export function binlogPage({ isAdmin, query }) {
  const [top, bottom] = [h('div'), h('div', { class: 'stack' })];
  return {
    element: h('div', { class: 'stack' }, top, isAdmin && searchPanel(query.get('at') ?? ''), bottom),
    loadIntervalMs: 5000,
    async load(status) {
      const [files, archive] = await Promise.all([get('/v1/binlogs'), get('/v1/archive')]);
      const ranges = [archiveRange(archive), await nodesRange(files, isAdmin)].filter((one) => one !== null);
      render(top, rangePanel(ranges, status));
      render(bottom, archive.url !== null && backupsPanel(archive), archivePanel(archive), filesPanel(files));
    },
  };
}

/**
 * @param {Schema<'ArchiveStatus'>} archive
 * @returns {Range | null}
 */
function archiveRange({ recoverable }) {
  if (!recoverable?.first_commit || !recoverable.last_commit) return null;
  const [from, to] = [Date.parse(recoverable.first_commit), Date.parse(recoverable.last_commit)];
  return { place: 'Archive', from, to, gtids: gtidCount(recoverable.gtids) };
}

/**
 * A read-only token cannot look up the first transaction, so its range starts at the end of the first file.
 * @param {Schema<'Binlog'>[]} files
 * @param {boolean} isAdmin
 * @returns {Promise<Range | null>}
 */
async function nodesRange(files, isAdmin) {
  const dated = files.filter((file) => file.last_commit !== null);
  const [first, last] = [dated[0], dated.at(-1)];
  if (!first?.last_commit || !last?.last_commit) return null;
  const found = isAdmin ? await get('/v1/transaction', { at: `${first.name}:4` }).catch(() => null) : null;
  return {
    place: found ? 'Nodes' : 'Nodes (at least)',
    from: Date.parse(found?.committed ?? first.last_commit),
    to: Date.parse(last.last_commit),
    gtids: files.reduce((sum, file) => sum + gtidCount(file.gtids), 0),
  };
}

/**
 * @param {Range[]} ranges
 * @param {Status} status
 */
function rangePanel(ranges, status) {
  const start = Math.min(...ranges.map((range) => range.from));
  const span = Math.max(...ranges.map((range) => range.to - start), 1);
  const coverage = (/** @type {Range} */ { from, to }) => bar((from - start) / span, (to - start) / span);
  return panel('Recoverable range', muted('By commit time on the source'),
    table(ranges, [
      ['Stored in', (range) => h('strong', {}, range.place), 'nowrap'],
      ['From', (range) => dateTime(range.from), 'nowrap'],
      ['Coverage', coverage, 'wide'],
      ['To', (range) => dateTime(range.to), 'nowrap'],
      ['Span', (range) => duration(Math.max(range.to - range.from, 0) / 1000), 'number'],
      ['Transactions', (range) => number(range.gtids), 'number'],
    ], 'No transaction is stored yet.'),
    facts([
      ['Executed GTIDs', mono(status.executed || 'none')],
      ['Purged from the nodes', mono(status.purged || 'none')],
    ]));
}

/** @param {string} initial */
function searchPanel(initial) {
  const input = textInput('GTID, time, SCN or FILE:OFFSET');
  const result = h('div', { role: 'status' });
  let latest = 0;
  const search = async () => {
    const attempt = ++latest;
    render(result, banner('notice', 'Searching…'));
    const shown = await get('/v1/transaction', { at: input.value.trim() }, SEARCH_TIMEOUT_MS)
      .then(transactionFacts, (error) => banner('critical', describe(error)));
    if (attempt === latest) render(result, shown);
  };
  input.required = true;
  input.value = initial;
  if (initial) search();
  const form = toolbar(search, h('label', { class: 'grow' }, 'Position', input), h('button', {}, 'Find'));
  return panel('Find a transaction', null, form, result);
}

/** @param {Schema<'Place'>} found */
function transactionFacts(found) {
  const changes = new URLSearchParams({ after: position(found), until: found.gtid });
  return facts([
    ['GTID', mono(found.gtid)],
    ['Position', mono(position(found))],
    ['Committed', [dateTime(found.committed), found.is_first && muted(' (nothing older is stored)')]],
    ['Size', [bytes(found.bytes), ' · ', h('a', { href: `#/changes?${changes}` }, 'Show its row changes')]],
  ]);
}

/** @param {Schema<'ArchiveStatus'>} archive */
function backupsPanel({ backups, recovery_window: window }) {
  const summary = window
    ? `Restorable from ${dateTime(window.from)} to ${dateTime(window.to)}, and later from the nodes`
    : 'No backup can be restored';
  return panel('Backups', muted(summary),
    table(backups.slice(-FILES_MAX).reverse(), [
      ['Name', (backup) => mono(backup.name), 'nowrap'],
      ['Taken', (backup) => dateTime(backup.taken), 'nowrap'],
      ['Method', (backup) => backup.method, 'nowrap'],
      ['Stored', (backup) => bytes(backup.stored_bytes), 'number'],
      ['Drill', ({ drill }) => drill && `${drill.result.replace('_', ' ')}, ${dateTime(drill.ended)}`],
      ['State', backupState, 'wide wraps'],
    ], 'The archive has no backup. Take one with `kingbus backups create`.'));
}

/** @param {Schema<'BackupStatus'>} backup */
function backupState({ problem, inexact, caveat }) {
  if (problem) return badge('critical', `Unusable: ${problem}`);
  if (inexact) return badge('warning', `Inexact: it has changed ${inexact}`);
  return caveat ? badge('warning', `Usable, but ${caveat}`) : 'Usable';
}

/** @param {Schema<'ArchiveStatus'>} archive */
function archivePanel(archive) {
  if (archive.url === null) {
    return panel('Archive', null, h('p', { class: 'empty' }, 'No archive is configured on this node.'));
  }
  const since = archive.waiting_since ? `, since ${dateTime(archive.waiting_since)}` : '';
  const backlog = `${count(archive.waiting, 'file')} from ${archive.first_waiting}${since}`;
  return panel('Archive', null,
    facts([
      ['Location', mono(archive.url)],
      ['Contents', archive.files === null
        ? 'Not listed yet'
        : `${count(archive.files, 'closed file')}, ${bytes(archive.bytes)}`],
      ['Files', archive.first_file && mono(`${archive.first_file} to ${archive.last_file}`)],
      ['Lag', archive.lag_transactions !== null && count(archive.lag_transactions, 'transaction') +
        (archive.lag_seconds > 0 ? `, waiting for up to ${duration(archive.lag_seconds)}` : '')],
      ['Backup needed', archive.recoverable?.before &&
        [muted('One that contains '), mono(archive.recoverable.before)]],
      ['Backlog', archive.waiting > 0 ? badge('warning', backlog) : 'No closed file is waiting'],
    ]),
    archive.flaws.slice(-FILES_MAX).map((text) => banner('warning', text)));
}

/** @param {Schema<'Binlog'>[]} files */
function filesPanel(files) {
  const total = bytes(files.reduce((sum, file) => sum + file.bytes, 0));
  const shown = files.length > FILES_MAX ? `; the newest ${FILES_MAX} are shown` : '';
  return panel('Files on the nodes', muted(`${count(files.length, 'file')}, ${total}${shown}`),
    table(files.slice(-FILES_MAX).reverse(), [
      ['File', (file) => mono(file.name), 'nowrap'],
      ['Size', (file) => bytes(file.bytes), 'number'],
      ['Transactions', (file) => number(gtidCount(file.gtids)), 'number'],
      ['Last commit', (file) => file.last_commit && dateTime(file.last_commit), 'nowrap'],
      ['GTIDs', (file) => mono(truncate(file.gtids, 300)), 'wide'],
    ], 'No binlog is stored yet.'));
}
