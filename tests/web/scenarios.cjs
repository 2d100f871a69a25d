// The scenarios of the browser tests. Each one gets the console of browser.cjs and the test's facts.

const assert = require('node:assert/strict');
const fs = require('node:fs');

/** One node without a token. `hostile` is markup, and names an account, a consumer, a table and a value. */
async function hostileNames(ui, { hostile, gtid, webhook }) {
  const { page } = ui;
  const seesAsText = async (elements, ...texts) => {
    await ui.sees(elements, ...texts);
    assert.equal(await page.locator('main img').count(), 0);
  };
  await seesAsText(ui.region('Topology'), `${hostile}@127.0.0.1`, 'Consumer');
  await ui.answers('Failover', 'notice', 'No candidate');
  await ui.answers('Restore', 'notice', 'No archive');
  assert.doesNotMatch(await page.locator('body').innerText(), /\bstreams?\b/i);
  await ui.open('Replicas');
  await seesAsText(ui.region('Connected'), hostile);
  await seesAsText(ui.region('Consumers'), hostile);
  await ui.open('Events');
  await seesAsText(ui.row(`CREATE USER for '${hostile}'`), 'no token, localhost');
  await seesAsText(ui.row("CREATE USER for 'cdc'"), `${hostile} (SQL, 127.0.0.1)`);
  for (const [title, text] of [
    ['Source', 'Streaming'], ['Nodes', 'Leader'], ['Retention', 'No limit'], ['Checks', 'fewer than 3'],
  ]) {
    await ui.open(title);
    await ui.sees(page.getByRole('main'), text);
  }

  // Nothing is being committed, so this change is from before the page was opened.
  await ui.open('Row changes');
  await seesAsText(ui.row('insert'), `d.${hostile}`);
  await ui.sees(ui.row('update'), /"…x+ " → …x+/);
  await page.getByLabel('Contains').fill('C:\\temp');
  await page.getByRole('button', { name: 'Apply' }).click();
  await ui.sees(ui.row('update'), 'd.notes');
  assert.equal(await ui.row(hostile).count(), 0);

  await page.goto(`${page.url().split('#')[0]}#${gtid}`);
  await ui.sees(ui.region('Find a transaction'), gtid, 'binlog.00000');
  await page.getByRole('link', { name: 'Show its row changes' }).click();
  await seesAsText(ui.row('insert'), `d.${hostile}`, '=18446744073709551615', `=${hostile}\\u202e`);
  await ui.sees(page.getByRole('main'), 'Finished');
  assert.equal(await ui.row('insert').count(), 1);

  await page.getByRole('link', { name: 'History', exact: true }).click();
  await seesAsText(ui.region('Changes of a row').getByRole('row'), 'insert', '=18446744073709551615');
  await page.getByRole('button', { name: 'Undo SQL' }).click();
  await seesAsText(ui.region('Undo SQL'), 'DELETE FROM', hostile, '18446744073709551615');
  await page.getByRole('button', { name: 'Copy' }).click();
  await page.getByRole('button', { name: 'Copied' }).waitFor();
  assert.match(await page.evaluate(() => String(document.getSelection())), /DELETE FROM/);
  await ui.look('history');
  await page.getByLabel('Table', { exact: true }).fill('d.notes');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.reload();
  await ui.sees(ui.region('Changes of a row'), 'the key column id takes a number');
  assert.equal(await page.getByLabel('Table', { exact: true }).inputValue(), 'd.notes');

  await ui.open('Sinks');
  await page.getByRole('button', { name: 'Add a sink' }).click();
  await page.goBack();
  await ui.dialog.waitFor({ state: 'detached' });
  await sinks(ui, webhook);
}

/** The webhook never answers. */
async function sinks(ui, webhook) {
  const { page, dialog } = ui;
  const click = (name) => page.getByRole('main').getByRole('button', { name }).click();
  await ui.open('Sinks');
  await click('Add a sink');
  await dialog.getByLabel('Name').fill('orders');
  await dialog.getByRole('button', { name: 'Add', exact: true }).click();
  await ui.sees(dialog, 'Enter the Kafka brokers');
  await dialog.getByLabel('webhook URL').fill(webhook);
  await dialog.getByLabel('Tables').fill('orders');
  await dialog.getByRole('button', { name: 'Add', exact: true }).click();
  await ui.sees(dialog, 'Tables: ');
  await dialog.getByLabel('Tables').fill('');
  await ui.confirm('Add', 'signing secret');
  await click('Pause');
  await ui.confirm('Pause', 'is paused');
  await ui.sees(ui.row('orders'), 'Paused', '0 transactions');
  await click('Reset');
  assert.ok(await dialog.getByRole('button', { name: 'Reset' }).isDisabled());
  await dialog.getByLabel('Start after').fill('earliest');
  await ui.confirm('Reset', 'has been reset');
  await ui.sees(ui.row('orders'), /[1-9]\d* transactions/);
  const lag = await ui.row('orders').getByText('transactions').boundingBox();
  assert.ok(lag.height < 30, 'the lag fits on one line');
  await ui.open('Overview');
  await ui.sees(ui.card('orders'), 'Paused');
  assert.equal(await ui.card('orders').count(), 1);
  await ui.open('Replicas');
  await ui.region('Consumers').waitFor();
  assert.equal(await ui.row('orders').count(), 0);
  await ui.open('Sinks');
  await page.getByRole('link', { name: 'orders' }).click();
  await ui.sees(ui.region('Sink orders'), webhook);
  await click('Reset');
  await dialog.getByLabel('Start after').fill('latest');
  await ui.confirm('Reset', 'has been reset');
  await ui.sees(ui.region('Tables'), 'Stale', 'skipped');
  await ui.look('sinks');
  await click('Repair');
  await ui.sees(dialog, 'cannot delete rows');
  await dialog.getByRole('button', { name: 'Cancel' }).click();
  await click('Acknowledge');
  await ui.confirm('Acknowledge', 'Acknowledged');
  await ui.region('Tables').getByText('Stale').first().waitFor({ state: 'detached' });
  await click('Resume');
  await ui.confirm('Resume', 'has resumed');
  await click('Remove');
  await ui.confirm('Remove', 'Removed');
  await ui.sees(ui.region('Destinations'), 'No sink');
}

async function healthy(ui, { admin, source, candidates, replica }) {
  const { page } = ui;
  await ui.signIn('wrong');
  await ui.sees(page.getByRole('alert'), 'does not accept');
  await ui.screenshot('sign-in');
  await ui.signIn(admin);
  // There is no backup.
  await ui.sees(page.getByRole('banner'), 'Warning');
  await ui.answers('Writer', 'ok', source);
  await ui.answers('Commits', 'ok', 'Protected', '3 of 3 voters');
  await ui.answers('Failover', 'ok', 'Ready', 'After 5 s', candidates[0]);
  await ui.answers('Restore', 'warning', 'No usable backup');
  await ui.sees(ui.card(source), 'Streaming', 'Failover fence: hook');
  await ui.sees(ui.card(candidates[0]), 'Ready', 'read-only', 'via node', 'apply lag', 'Next in line');
  await ui.sees(ui.card('Archive'), 'Archiving', 'binlog since');
  await ui.sees(ui.card('Backups'), 'None usable');
  await ui.sees(ui.card(replica), 'Streaming', 'send lag');
  await ui.sees(ui.card('search-index'), 'lag');

  await ui.open('Source');
  await ui.sees(ui.region('Failover'), 'Ready', candidates[0]);
  await ui.look('source');
  await ui.open('Nodes');
  await ui.sees(ui.region('Members'), '3 of 3 voters');
  await ui.look('nodes');
  await ui.open('Replicas');
  await ui.sees(ui.row(replica), 'Streaming');
  await ui.sees(ui.region('Candidates'), candidates[0], 'Replicating', 'Apply lag');
  await ui.look('replicas');
  await ui.open('Retention');
  await ui.sees(ui.region('Limits'), '7 days');
  await ui.sees(ui.row('was purged'), 'binlog');
  await ui.look('retention');
  await ui.open('Checks');
  await ui.sees(ui.row('placement'), 'Failed');
  await ui.sees(ui.row('semi-sync'), 'OK', 'quorum');
  await ui.look('checks');
  await binlog(ui);
  await rowChanges(ui);
  await charts(ui);
  await ui.look('overview');

  await page.getByRole('button', { name: 'Theme: auto' }).click();
  await page.getByRole('button', { name: 'Theme: light' }).click();
  await ui.sees(page.locator('html[data-theme=dark]'));
  await ui.screenshot('overview-dark');
  await page.context().setOffline(true);
  await ui.sees(page.getByRole('alert'), 'No response from this node', 'shows the state at');
  await page.context().setOffline(false);
  await ui.sees(page.getByRole('banner'), 'Warning');
}

async function binlog(ui) {
  await ui.open('Binlog');
  await ui.sees(ui.region('Recoverable range'), 'Archive', 'Nodes');
  const [input, search] = [ui.page.getByLabel('Position'), ui.region('Find a transaction')];
  await input.fill('nonsense');
  await input.press('Enter');
  await ui.sees(search, 'nonsense');
  await input.fill('earliest');
  await input.press('Enter');
  await ui.sees(search, 'GTID', 'Committed');
  await ui.look('binlog');
}

async function rowChanges(ui) {
  const { page } = ui;
  const main = page.getByRole('main');
  await ui.open('Row changes');
  await ui.sees(ui.row('shop.stock'), 'update');
  await page.getByLabel('Tables').fill('shop.writes');
  await page.getByRole('button', { name: 'Apply' }).click();
  await ui.row('shop.writes').nth(2).waitFor();
  assert.equal(await ui.row('shop.stock').count(), 0);

  // A pause loses and repeats nothing. Each transaction inserts one row.
  await page.getByRole('button', { name: 'Pause' }).click();
  await ui.sees(main, 'Paused');
  const before = await ui.row('shop.writes').count();
  await page.waitForTimeout(1000);
  assert.equal(await ui.row('shop.writes').count(), before);
  await page.getByRole('button', { name: 'Resume' }).click();
  await ui.row('shop.writes').nth(Math.min(before + 5, 199)).waitFor();
  const gtids = await page.locator('td[data-label=GTID] a').allInnerTexts();
  const numbers = gtids.map((gtid) => Number(gtid.split(':')[1]));
  assert.deepEqual(numbers, numbers.map((_, index) => numbers[0] - index));

  await page.getByLabel('Tables').fill('');
  await page.getByLabel('Operation').selectOption('update');
  await page.getByRole('button', { name: 'Apply' }).click();
  await ui.row('shop.stock').nth(5).waitFor();
  await page.getByRole('button', { name: 'Pause' }).click();
  assert.equal(await ui.row('shop.writes').count(), 0);
  await ui.look('changes');
  await page.getByLabel('After').fill('nonsense');
  await page.getByRole('button', { name: 'Apply' }).click();
  await ui.sees(main, 'Failed', 'nonsense');
}

async function charts(ui) {
  await ui.open('Overview');
  await ui.sees(ui.page.getByRole('figure', { name: 'Commit wait' }), 'no data', 'Only the leader');
  const chart = ui.page.getByRole('figure', { name: 'Transactions' });
  const [caption, plot] = [chart.locator('figcaption'), chart.getByRole('img')];
  await ui.sees(caption, /[1-9].*\/s/);
  await ui.sees(plot.locator('text'), /^\d\d:\d\d$/);
  await plot.press('ArrowLeft');
  await ui.sees(caption, /\d\d:\d\d:\d\d .*\/s/);
  await plot.blur();
  await ui.sees(caption, /^Transactions[\d.,]+\/s$/);
  await plot.hover();
  await ui.sees(caption, /\d\d:\d\d:\d\d .*\/s/);
}

async function readOnly(ui, { monitor }) {
  const { page } = ui;
  await ui.signIn(monitor);
  await ui.sees(page.getByRole('banner'), 'read-only');
  const pages = {
    Overview: 'operator', Source: 'Ready', Nodes: 'Follower', Replicas: 'Streaming', Binlog: 'at least',
    Retention: 'was purged', Events: 'elected',
  };
  assert.deepEqual(await page.getByRole('navigation').getByRole('link').allInnerTexts(), Object.keys(pages));
  for (const [title, text] of Object.entries(pages)) {
    await ui.open(title);
    await ui.sees(page.getByRole('main'), text);
    assert.equal(await page.locator('main :is(button, .load-error *)').count(), 0, title);
  }
  await page.goto(`${page.url().split('#')[0]}#/changes`);
  await ui.sees(page.getByRole('main'), 'needs the admin token');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByRole('heading', { name: 'Sign in' }).waitFor();
}

/** The second candidate has a blocker. */
async function actions(ui, { admin, candidates: [ready, blocked], follower }) {
  const { page, dialog } = ui;
  await ui.signIn(admin, 'Zoë');
  await ui.open('Nodes');
  const node = ui.row(new RegExp(`^${follower}`));
  await node.getByRole('button', { name: 'Make leader' }).press('Enter');
  await ui.confirm('Transfer leadership', `Node ${follower} is now the leader`);
  await ui.sees(node, /Leader/);

  await ui.open('Source');
  await page.getByRole('button', { name: 'Pause' }).press('Enter');
  await ui.sees(dialog, 'commits on the source are blocked');
  // The focus is on Cancel.
  await page.keyboard.press('Enter');
  await dialog.waitFor({ state: 'detached' });
  await page.getByRole('button', { name: 'Pause' }).press('Enter');
  await ui.confirm('Pause', 'is paused');
  await page.getByRole('button', { name: 'Resume' }).press('Enter');
  await ui.confirm('Resume', 'has resumed');
  await ui.sees(ui.region('Replication'), 'Streaming');

  await ui.sees(ui.row(blocked), 'Blocked', 'offline_mode');
  await ui.row(blocked).getByRole('button').click();
  await ui.sees(dialog.locator('.critical'), 'offline_mode');
  assert.ok(await dialog.getByRole('button', { name: 'Switch over' }).isDisabled());
  await ui.screenshot('switchover-refused');
  await dialog.getByLabel('Force').check();
  await ui.sees(dialog, 'would be accepted', 'Overridden');
  await dialog.getByRole('button', { name: 'Cancel' }).click();

  await ui.sees(ui.row(ready), 'Ready');
  await ui.row(ready).getByRole('button').click();
  await dialog.getByLabel('Attach the old source').check();
  await ui.sees(dialog, 'would be accepted');
  await ui.look('switchover');
  await ui.confirm('Switch over', `source is now ${ready}`);

  await ui.open('Events');
  await ui.sees(ui.row('elected'), `Node ${follower} was`);
  await ui.look('events');
  await page.getByLabel('Kind').selectOption('operator');
  await page.getByLabel('Search').fill('zoë');
  await ui.sees(ui.region('Timeline'), '4 events');
  const expected = [`Started a switchover to ${ready}`, 'Resumed', 'Paused', 'Transferred'];
  for (const [index, text] of expected.entries()) {
    await ui.sees(ui.row('Zoë (admin token, localhost)').nth(index), text);
  }
}

/** The source has been killed, and the fence hook waits for the file `release`. */
async function failover(ui, { admin, source, release }) {
  await ui.signIn(admin);
  const progress = ui.region('Source change in progress');
  await ui.sees(progress, source, 'fence');
  await ui.answers('Writer', 'active', 'None');
  await ui.sees(ui.region('Failover'), 'In progress');
  await ui.sees(ui.region('Topology'), 'Being promoted');
  await ui.sees(ui.region('Recent events'), 'source');
  assert.equal(await ui.region('Recent events').getByText('failover', { exact: true }).count(), 0);
  await ui.look('failover');
  await ui.open('Source');
  await ui.screenshot('failover-source');
  fs.writeFileSync(release, '');
  await progress.waitFor({ state: 'detached' });
  await ui.sees(ui.region('Replication'), 'Streaming');
  await ui.sees(ui.row(source), 'Unreachable');
  await ui.sees(ui.region('Failover'), 'Former source', 'Fenced by hook');
  await ui.sees(ui.region('Failover history'), `from ${source}`, 'Cause', 'Data loss');
}

/** The other two nodes have been killed. */
async function noQuorum(ui, { admin, replica }) {
  await ui.signIn(admin);
  await ui.sees(ui.page.getByRole('banner'), 'Critical');
  await ui.answers('Writer', 'critical', 'Unknown');
  await ui.answers('Commits', 'critical', /blocked/i, 'No quorum: 1 of 3 voters');
  await ui.answers('Failover', 'critical', 'Unavailable');
  await ui.sees(ui.region('Topology'), 'Not replicating');
  await ui.sees(ui.card('Archive'), 'Unknown');
  await ui.sees(ui.region('Recent events'), 'no-leader');
  await ui.sees(ui.card(replica), 'Disconnected');
  assert.equal(await ui.page.locator('.edges path').count(), 0);
  await ui.look('no-quorum');
  for (const title of ['Source', 'Nodes']) {
    await ui.open(title);
    assert.equal(await ui.page.locator('main button').count(), 0, title);
  }
  // The timeline is left out, because it describes the past.
  const claims = /\b(Running|Live|Healthy|Streaming|Replicating|Protected|Ready|Archiving|Enabled)\b/;
  for (const [title, loaded] of [
    ['Overview', 'search'], ['Source', 'Not replicating'], ['Nodes', 'Unreachable'],
    ['Replicas', 'search-index'], ['Binlog', 'Backlog'], ['Retention', '7 d'], ['Row changes', 'Tables'],
    ['Row history', 'Key'], ['Checks', 'no-leader'], ['Sinks', 'Unknown'],
  ]) {
    await ui.open(title);
    await ui.sees(ui.page.getByRole('main'), loaded);
    await ui.sees(ui.page.getByRole('banner'), 'Critical');
    assert.doesNotMatch(await ui.page.getByRole('main').innerText(), claims, title);
  }
}

/** A node with the streams `a` and `b`, which have no source. Creates and deletes the stream `c`. */
async function streams(ui, { admin }) {
  const { page } = ui;
  const start = page.url();
  const link = (name) => page.getByRole('link', { name, exact: true });
  const row = (name) => page.getByRole('row').filter({ has: link(name) });
  if (admin) await ui.signIn(admin);
  await ui.sees(ui.region('Nodes'), 'Up');
  await ui.sees(ui.region('Alerts').getByRole('article'), 'no-source', '2 streams: a, b', '--stream a');
  await ui.sees(row('a'), 'Not configured');
  await ui.look('streams');
  await page.getByLabel('Filter').fill('b');
  await row('a').waitFor({ state: 'detached' });

  await row('b').getByRole('link').click();
  await ui.sees(page.getByRole('banner'), 'Streams / b');
  await ui.answers('Writer', 'notice', 'No source', 'kingbus source set --stream b');
  await ui.answers('Restore', 'notice', 'No archive');
  const paths = [];
  page.on('request', (request) => paths.push(new URL(request.url()).pathname));
  await ui.open('Source');
  await ui.sees(ui.region('Replication'), 'kingbus source set --stream b');
  await ui.open('Replicas');
  await ui.sees(page.getByRole('main'), 'USER@b');
  await ui.look('stream');
  await ui.open('Sinks');
  await page.getByRole('button', { name: 'Add a sink' }).click();
  await ui.sees(ui.dialog, 'Stream b');
  // A form without a name is refused. Only its path matters.
  await ui.dialog.getByLabel('webhook URL').fill('http://127.0.0.1:9/');
  const sent = page.waitForResponse((response) => response.request().method() === 'POST');
  await ui.confirm('Add', 'Close');
  assert.equal((await sent).url(), `${start}v1/streams/b/sinks`);
  assert.deepEqual(paths.filter((path) => !/^\/(ui|v1\/streams\/b)\//.test(path)), []);

  await link('Streams').click();
  await page.getByRole('button', { name: 'Create a stream' }).click();
  await ui.dialog.getByLabel('Name').fill('c');
  await ui.confirm('Create', 'USER@c');
  await row('c').getByRole('button', { name: 'Delete' }).click();
  await ui.sees(ui.dialog, 'Delete stream c?', 'accounts, consumers and sinks');
  await ui.dialog.getByRole('textbox').fill('b');
  assert.ok(await ui.dialog.getByRole('button', { name: 'Delete' }).isDisabled());
  await ui.dialog.getByRole('textbox').fill('c');
  await ui.screenshot('stream-delete');
  await ui.confirm('Delete', 'Deleted the stream');
  await row('c').waitFor({ state: 'detached' });

  for (const [name, error] of [['unknown', 'unknown'], ['..', 'not valid']]) {
    await page.goto(`${start}?stream=${name}`);
    await ui.sees(page.getByRole('alert'), error);
  }
  await page.goto(`${start}#/nodes`);
  await ui.sees(page.getByRole('banner'), 'Streams / default');
  await ui.region('Members').waitFor();
}

/** The stream `a` has reached its quota. */
async function stalledStream(ui) {
  await ui.sees(ui.row('commits-blocked'), 'Stalled', /Blocked/, 'No candidate', '0 B');
  await ui.sees(ui.region('Streams'), '0 replicating');
  const top = async (name) => (await ui.region(name).boundingBox()).y;
  assert.ok(await top('All streams') < await top('Alerts'));
  await ui.look('stalled-stream');
  await ui.row('Stalled').getByRole('link').click();
  await ui.answers('Commits', 'critical', 'Blocked');
  await ui.open('Retention');
  await ui.sees(ui.region('Limits'), 'Quota', 'ingest stalls at the quota');
}

module.exports = { hostileNames, healthy, readOnly, actions, failover, noQuorum, streams, stalledStream };
