// Checks the overview in states that are slow or hard to bring about. Each one is an edit of the
// responses of a real, healthy cluster.

const assert = require('node:assert/strict');

const TAKEN = '2027-01-02T03:00:00.000000Z';

/** Adds a backup, and names the parts that are edited. */
function editable({ status, archive }) {
  const leader = status.nodes.find(({ node }) => node === status.leader);
  const { source } = leader.report;
  archive.backups = [{ name: 'backup', stored_bytes: 1, taken: TAKEN, problem: null, caveat: null }];
  archive.recovery_window = { from: TAKEN, to: TAKEN };
  return { status, archive, leader, failover: source.succession };
}

/** Returns a function that shows the overview after an edit. */
async function intercept(ui) {
  const { page } = ui;
  const isReady = async (response) => {
    if (!response.url().endsWith('/v1/status')) return false;
    const { nodes, findings, writer } = await response.json();
    const source = nodes.find(({ report }) => report?.source)?.report.source;
    return writer !== null && findings.every(({ urgency }) => urgency === 'notice') &&
      nodes.every((node) => node.silent_ms < 2000) &&
      source?.commits === 'quorum' && source.confirmed_ms < 10_000 && source.succession.had_all &&
      source.succession.candidates.every(({ ready }) => ready);
  };
  const status = await (await page.waitForResponse(isReady)).json();
  const archive = await (await page.waitForResponse('**/v1/archive')).json();
  let state = editable(structuredClone({ status, archive }));
  await page.route('**/v1/status', (route) => state.status && route.fulfill({ json: state.status }));
  await page.route('**/v1/archive', (route) =>
    (state.archive ? route.fulfill({ json: state.archive }) : route.abort()));
  return async (edit, { reload = true } = {}) => {
    state = editable(structuredClone({ status, archive }));
    edit(state);
    if (reload) await page.reload();
  };
}

/** Three nodes with two ready candidates, a replica and an archive. */
async function overview(ui, { monitor, candidates, replica }) {
  await ui.signIn(monitor);
  const show = await intercept(ui);
  for (const level of ['ok', 'notice', 'active', 'warning', 'critical']) {
    await show(({ status }) => Object.entries(status.answers).forEach(([name, answer]) =>
      Object.assign(answer, { level, summary: `About ${name}`, details: ['One.', 'Two.'] })));
    for (const title of ['Writer', 'Commits', 'Failover', 'Restore']) {
      await ui.answers(title, level, `About ${title.toLowerCase()}`, 'One.', 'Two.');
    }
  }
  const alert = { name: 'a', urgency: 'warning', node: null, for_s: 1, text: '', means: '', todo: '' };
  for (const [level, findings, header] of [
    ['warning', [], 'Warning'], ['critical', [], 'Critical'], ['critical', [alert], 'Critical'],
  ]) {
    await show(({ status }) => {
      Object.values(status.answers).forEach((answer) => Object.assign(answer, { level: 'ok' }));
      Object.assign(status.answers.commits, { level });
      Object.assign(status, { findings });
    });
    await ui.sees(ui.page.getByRole('banner'), header);
  }
  await topology(ui, show, candidates[0], replica);
  await binlog(ui, show);

  await show(() => {});
  await ui.answers('Writer', 'ok');
  await show((state) => (state.status = null), { reload: false });
  await ui.sees(ui.page.getByRole('alert'), 'slow to respond', 'shows the state at');
  await ui.sees(ui.page.locator('.stale'), 'Writer');
}

async function topology(ui, show, candidate, replica) {
  const titles = () => ui.region('Topology').locator('article strong').allInnerTexts();
  const clients = ({ nodes }) => nodes.flatMap(({ report }) => report.replicas);
  await show(() => {});
  await ui.sees(ui.card('Backups'), 'Usable', '2027-01-02 03:00:00');
  const before = await titles();
  assert.deepEqual(before, [...new Set(before)]);

  await show(({ archive }) => (archive.backups[0].caveat = 'a caveat'));
  await ui.sees(ui.card('Backups'), 'May not restore');
  await show(({ archive }) => (archive.backups[0].inexact = 'JSON numbers'));
  await ui.sees(ui.card('Backups'), 'Inexact');
  await show(({ archive }) => (archive.last_drill = { result: 'different' }));
  await ui.sees(ui.card('Backups'), 'Drill failed');

  // A disconnected candidate and a consumer's connection have no card of their own.
  await show(({ status, leader }) => {
    const own = clients(status).find(({ name }) => name === candidate);
    status.disconnected_replicas.push({ ...own, node: 1, disconnected_s: 60 });
    Object.assign(own, { client: 'GET /v1/changes', name: null, uuid: null, server_id: 0 });
    leader.report.candidates.find(({ server }) => server === candidate).problem = 'applier stopped';
  });
  await ui.sees(ui.card(candidate), 'Applier stopped');
  await ui.card('Backups').waitFor();
  assert.deepEqual(await titles(), before);

  // Without `report_host`, a candidate is recognized by its server ID, or else by its IP address.
  await show(({ status }) => {
    Object.assign(clients(status).find(({ name }) => name === candidate), { name: null });
  });
  await ui.sees(ui.card(candidate), 'via node');
  await ui.card('Backups').waitFor();
  assert.deepEqual(await titles(), before);
  await show(({ status, failover }) => {
    const own = clients(status).find(({ name }) => name === candidate);
    Object.assign(own, { name: null, client: 'repl@10.0.0.7:50000' });
    const server = failover.candidates.find(({ host, port }) => `${host}:${port}` === candidate);
    server.host = '10.0.0.7';
  });
  await ui.sees(ui.card('10.0.0.7'), 'via node');
  assert.equal(await ui.card('10.0.0.7').count(), 1);
  await ui.card(replica).waitFor();

  await show(({ status, leader }) => {
    status.sinks = [{ name: 'orders', state: 'running', node: 1, lag_transactions: 0, tables: [] }];
    leader.silent_ms = 5000;
  });
  await ui.sees(ui.card('orders'), 'Unknown');
}

/** MariaDB's GTIDs, and a backup with a long caveat. */
async function binlog(ui, show) {
  await ui.page.route('**/v1/binlogs', (route) => route.fulfill({
    json: [{ name: 'mariadb.000001', bytes: 1, last_commit: null, gtids: '0-1-1..700,0-2-701' }],
  }));
  await show(({ archive }) => (archive.backups[0].caveat = 'it has a long caveat, '.repeat(9)));
  await ui.open('Binlog');
  await ui.sees(ui.row('mariadb.000001').getByRole('cell'), /^701$/);
  await ui.look('backup-caveat');
  const link = async () => (await import('./ui/row-change.js')).gtidLink({ gtid: '0-1-14' }).textContent;
  assert.equal(await ui.page.evaluate(link), '0-1-14');
  await ui.open('Overview');
}

/** The leader of a cluster whose source commits with semi-sync. */
async function commitWait(ui, { monitor }) {
  await ui.signIn(monitor);
  const chart = ui.page.getByRole('figure', { name: 'Commit wait' });
  await ui.sees(chart.locator('figcaption'), /[1-9][\d.,]* ms/);
  await ui.sees(chart, 'until a quorum has a commit on disk');
}

module.exports = { overview, commitWait };
