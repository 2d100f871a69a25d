// Runs the web UI: signs in, polls the node's status, and shows the page that the URL names.

import { ApiError, describe, get, hasToken, signIn, sleep } from './api.js';
import { alertsOf, health } from './cluster.js';
import { badge, banner, h, render } from './dom.js';
import { count, timeOfDay } from './format.js';
import { binlogPage } from './pages/binlog.js';
import { changesPage } from './pages/changes.js';
import { checksPage } from './pages/checks.js';
import { eventsPage } from './pages/events.js';
import { historyPage } from './pages/history.js';
import { nodesPage } from './pages/nodes.js';
import { overviewPage } from './pages/overview.js';
import { replicasPage } from './pages/replicas.js';
import { retentionPage } from './pages/retention.js';
import { sinksPage } from './pages/sinks.js';
import { sourcePage } from './pages/source.js';
import { streamsPage } from './pages/streams.js';
import { DEFAULT_STREAM, STREAM, isStreamName, streamUrl } from './scope.js';

/** @import { Status } from './cluster.js' */

/**
 * @typedef {object} Visit
 * @property {boolean} isAdmin
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborted when the user leaves the page.
 */

/**
 * @typedef {object} Page
 * @property {HTMLElement} element
 * @property {(status: Status) => void} [show] Called with each new status.
 * @property {(status: Status) => Promise<void>} [load] Fetches other data, never twice at a time.
 * @property {number} [loadIntervalMs]
 */

/** @type {{ path: string, title: string, create: (visit: Visit) => Page, needsAdmin?: boolean }[]} */
const ROUTES = [
  { path: '/', title: 'Overview', create: overviewPage },
  { path: '/source', title: 'Source', create: sourcePage },
  { path: '/nodes', title: 'Nodes', create: nodesPage },
  { path: '/replicas', title: 'Replicas', create: replicasPage },
  { path: '/binlog', title: 'Binlog', create: binlogPage },
  { path: '/retention', title: 'Retention', create: retentionPage },
  { path: '/changes', title: 'Row changes', create: changesPage, needsAdmin: true },
  { path: '/history', title: 'Row history', create: historyPage, needsAdmin: true },
  { path: '/sinks', title: 'Sinks', create: sinksPage, needsAdmin: true },
  { path: '/events', title: 'Events', create: eventsPage },
  { path: '/checks', title: 'Checks', create: checksPage, needsAdmin: true },
];

/** @type {typeof ROUTES} */
const CLUSTER_ROUTES = [{ path: '/', title: 'Streams', create: streamsPage }];

const POLL_MS = 1000;
/** A node that hangs must not keep looking healthy until the request times out. */
const OVERDUE_MS = 4000;
const LOAD_INTERVAL_MS = 2000;
const THEMES = ['auto', 'light', 'dark'];

/** @type {{ isAdmin: boolean, status: Status, receivedAt: number } | null} */
let session = null;
/** @type {Page | null} */
let page = null;
let title = '';
let showsAllStreams = false;
let leave = new AbortController();

/** @param {string} selector */
function find(selector) {
  return /** @type {HTMLElement} */ (document.querySelector(selector));
}

function navigate() {
  leave.abort();
  leave = new AbortController();
  page = null;
  if (!session) return;
  const { isAdmin, status } = session;
  const hash = location.hash.slice(1) || '/';
  // A bare GTID or time after the # links to that transaction.
  const target = hash.startsWith('/') ? hash : `/binlog?at=${hash.replaceAll('+', '%2B')}`;
  const [path, query] = target.split('?');
  showsAllStreams = Boolean(status.overview);
  // As in the API, a link that names no stream means the default one.
  if (showsAllStreams && path !== '/') return location.replace(streamUrl(DEFAULT_STREAM) + location.hash);
  const routes = showsAllStreams ? CLUSTER_ROUTES : ROUTES.filter((route) => isAdmin || !route.needsAdmin);
  const route = routes.find((one) => one.path === path);
  render(find('nav'), routes.map((one) =>
    h('a', { href: `#${one.path}`, 'aria-current': one === route && 'page' }, one.title)));
  const exists = ROUTES.some((one) => one.path === path);
  const missing = exists ? 'This page needs the admin token.' : 'There is no such page.';
  title = route?.title ?? 'Not available';
  page = route?.create({ isAdmin, query: new URLSearchParams(query), signal: leave.signal }) ??
    { element: banner('notice', missing) };
  const loadError = h('div', { class: 'load-error' });
  find('#page').replaceChildren(h('h1', {}, title), loadError, page.element);
  show(status);
  keepLoading(page, loadError, leave.signal);
}

/**
 * @param {Page} current
 * @param {HTMLElement} errors
 * @param {AbortSignal} signal
 */
async function keepLoading(current, errors, signal) {
  while (current.load && session && !signal.aborted) {
    try {
      if (!document.hidden) await current.load(session.status);
      render(errors);
    } catch (error) {
      render(errors, banner('warning', `Parts of this page may be outdated. ${describe(error)}`));
    }
    await sleep(document.hidden ? POLL_MS : current.loadIntervalMs ?? LOAD_INTERVAL_MS);
  }
}

/** @param {Status} status */
function show(status) {
  const [tone, label] = health(status);
  const alerts = alertsOf(status).length;
  render(find('#health'), badge(tone, alerts > 0 ? `${label} · ${count(alerts, 'alert')}` : label));
  const access = session?.isAdmin ? '' : ' · read-only';
  render(find('#identity'), `Node ${status.node}${access} · times in UTC`);
  document.title = [tone !== 'ok' && label, title, STREAM, 'kingbus'].filter(Boolean).join(' · ');
  page?.show?.(status);
}

/** @param {string | null} text */
function showError(text) {
  find('#error').hidden = text === null;
  render(find('#error'), text);
  find('#page').classList.toggle('stale', text !== null);
  if (text === null) return;
  find('#console').hidden = false;
  render(find('#health'), badge('critical', 'No status'));
  document.title = 'No status · kingbus';
}

function showSignIn() {
  session = null;
  navigate();
  find('#page').replaceChildren();
  [find('#health'), find('#identity')].forEach((element) => render(element));
  document.querySelector('dialog')?.close();
  document.title = 'Sign in · kingbus';
  find('#console').hidden = find('#sign-out').hidden = true;
  find('#sign-in').hidden = false;
  render(find('#sign-in-error'), hasToken() && 'This node does not accept the token for the web UI.');
  find('#token').focus();
}

async function refresh() {
  const isAdmin = session?.isAdmin ?? !(await get('/v1/permissions')).read_only;
  const status = await get('/v1/status');
  const isFirst = session === null;
  session = { isAdmin, status, receivedAt: Date.now() };
  find('#console').hidden = false;
  find('#sign-out').hidden = !hasToken();
  showError(null);
  // The first stream was created, or the last one deleted. An open dialog keeps its page.
  const isOutdated = showsAllStreams !== Boolean(status.overview) && !document.querySelector('dialog');
  if (isFirst || isOutdated) navigate();
  else show(status);
}

/** Polls until the node asks for a token. */
async function poll() {
  find('#sign-in').hidden = true;
  for (;;) {
    const since = session ? ` This page shows the state at ${timeOfDay(session.receivedAt)}.` : '';
    const overdue = setTimeout(() => showError(`This node is slow to respond.${since}`), OVERDUE_MS);
    try {
      await refresh();
    } catch (error) {
      const code = error instanceof ApiError && error.status;
      if (code === 401 || code === 403 && hasToken()) return showSignIn();
      showError(`${describe(error)}${since} Retrying.`);
    } finally {
      clearTimeout(overdue);
    }
    await sleep(POLL_MS);
  }
}

/** @param {string} theme */
function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  localStorage.setItem('theme', theme);
  render(find('#theme'), `Theme: ${theme}`);
}

find('#theme').addEventListener('click', () => {
  setTheme(THEMES[THEMES.indexOf(document.documentElement.dataset.theme ?? '') + 1] ?? 'auto');
});
find('#skip').addEventListener('click', () => find('main').focus());
find('#sign-in').addEventListener('submit', (event) => {
  event.preventDefault();
  const value = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (find(id)).value.trim();
  signIn(value('#token'), value('#user'));
  /** @type {HTMLInputElement} */ (find('#token')).value = '';
  poll();
});
find('#sign-out').addEventListener('click', () => {
  signIn('', '');
  location.reload();
});
addEventListener('hashchange', () => {
  document.querySelector('dialog')?.close();
  navigate();
  scrollTo(0, 0);
});
if (STREAM !== null) {
  find('#scope').hidden = false;
  render(find('#scope'), h('a', { href: './' }, 'Streams'), ' / ',
    isStreamName(STREAM) && h('strong', {}, STREAM));
}
setTheme(localStorage.getItem('theme') ?? 'auto');
poll();
