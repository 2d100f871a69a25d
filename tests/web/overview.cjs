// Checks the overview in states that are slow or hard to bring about. Each one is an edit of the
// responses of a real, healthy cluster.

const assert = require('node:assert/strict');

const TAKEN = '2027-01-02T03:00:00.000000Z';
const WEEK_S = 7 * 86_400;

const alert = (name, urgency = 'warning') => ({ name, urgency, text: name, means: '', todo: '', for_s: 1 });

/** An edit, and the tone and text of each answer that it affects. */
const ANSWERS = [
  [() => {}, { Writer: 'ok 127.0.0.1', Commits: 'ok Protected', Failover: 'ok Ready', Restore: 'ok 7 days' }],
  [({ leader }) => (leader.silent_ms = 5000), {
    Writer: 'critical Unknown', Commits: 'critical Unknown', Failover: 'critical Unavailable',
    Restore: 'warning may be outdated',
  }],
  [({ follower }) => (follower.silent_ms = 5000), { Commits: 'warning one more failure loses quorum' }],
  [({ source }) => Object.assign(source, { state: 'failed', commits: 'unknown' }),
    { Writer: 'critical Unknown', Commits: 'warning Unknown', Failover: 'warning Waiting' }],
  [({ source }) => (source.confirmed_ms = 20_000),
    { Writer: 'warning 20 s ago', Commits: 'warning Unknown', Failover: 'warning Waiting' }],
  [({ source }) => Object.assign(source, { state: 'paused', commits: 'blocked' }),
    { Writer: 'warning paused', Commits: 'critical Blocked', Failover: 'warning Suspended' }],
  [({ status }) => (status.writer = null), { Writer: 'warning None' }],
  [({ status }) => status.findings.push(alert('multiple-writable-servers'), alert('no-successor')),
    { Writer: 'critical Several servers', Failover: 'critical Blocked' }],
  [({ source }) => (source.commits = 'asynchronous'), { Commits: 'notice Not protected' }],
  [({ source }) => (source.commits = 'other_replicas'), { Commits: 'warning Not guaranteed' }],
  [({ failover }) => failover.candidates.forEach((one) => (one.blockers = [{ code: 'errant' }])),
    { Failover: 'warning Blocked' }],
  [({ failover }) => (failover.candidates = []), { Failover: 'warning No candidate' }],
  [({ failover }) => (failover.after_ms = null), { Failover: 'notice Manual' }],
  [({ failover }) => (failover.had_all = false), { Failover: 'warning kingbus is lagging' }],
  [({ failover }) => (failover.promotes = false), { Failover: 'notice External' }],
  [({ failover }) => failover.candidates.forEach((one) => (one.ready = false)),
    { Failover: 'warning No candidate has caught up' }],
  [({ failover }) => (failover.failover_fence = 'none'), { Failover: 'warning No fence' }],
  [({ status }) => status.findings.push(alert('backup-overdue')), { Restore: 'warning backup-overdue' }],
];

/** The same for the archive, which is fetched less often. */
const RESTORES = [
  [(state) => (state.archive = null), 'warning did not report'],
  [({ archive }) => (archive.url = null), 'notice No archive'],
  [({ archive }) => (archive.files = null), 'warning not been listed'],
  [({ archive }) => (archive.recovery_window = null), 'warning No usable backup'],
  [({ archive }) => archive.flaws.push('a gap'), 'warning gaps'],
  [({ archive }) => (archive.backups[0].caveat = 'a caveat'), 'warning May not restore'],
  [({ archive }) => (archive.last_drill = { result: 'different' }), 'warning Drill failed'],
];

/** Adds a backup, and names the parts that are edited. */
function editable({ status, archive }) {
  const leader = status.nodes.find(({ node }) => node === status.leader);
  const follower = status.nodes.find(({ node }) => node !== status.leader && node !== status.node);
  const { source } = leader.report;
  status.nodes.forEach(({ report }) => (report.unix_s = Date.parse(TAKEN) / 1000 + WEEK_S));
  archive.backups = [{ name: 'backup', stored_bytes: 1, taken: TAKEN, problem: null, caveat: null }];
  archive.recovery_window = { from: TAKEN, to: TAKEN };
  return { status, archive, leader, follower, source, failover: source.succession };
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
  for (const [edit, expected] of [...ANSWERS, ...RESTORES.map(([edit, Restore]) => [edit, { Restore }])]) {
    await show(edit);
    for (const [title, answer] of Object.entries(expected)) {
      const [tone, ...words] = answer.split(' ');
      await ui.answers(title, tone, words.join(' '));
    }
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
