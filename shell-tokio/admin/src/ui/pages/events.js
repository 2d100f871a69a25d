// Shows the cluster's timeline.

import { get } from '../api.js';
import { badge, h, message, muted, panel, render, selectFilter, table, textInput, toolbar } from '../dom.js';
import { count, dateTime } from '../format.js';

/** @typedef {import('../api.js').Schema<'TimelineEvent'>} TimelineEvent */

export const KINDS = ['cluster', 'source', 'failover', 'summary', 'binlog', 'alert', 'operator'];

/** As many as a node keeps of one kind. */
const FETCHED_MAX = 1000;
const SHOWN_MAX = 200;

/** @returns {import('../main.js').Page} */
export function eventsPage() {
  const [kind, search, list, total] = [selectFilter(KINDS), textInput('Text or name'), h('div'), muted()];
  /** @type {TimelineEvent[]} */
  let events = [];
  const show = () => {
    const needle = search.value.trim().toLowerCase();
    const matches = events.filter((event) => (!kind.value || event.kind === kind.value) &&
      `${event.text} ${event.actor ?? ''}`.toLowerCase().includes(needle));
    render(total, matches.length > SHOWN_MAX ? `The newest ${SHOWN_MAX}` : count(matches.length, 'event'));
    render(list, eventTable(matches.slice(-SHOWN_MAX)));
  };
  const filters = toolbar(show,
    h('label', {}, 'Kind', kind), h('label', { class: 'grow' }, 'Search', search));
  filters.addEventListener('input', show);
  return {
    element: panel('Timeline', total, filters, list),
    async load() {
      events = await get('/v1/events', { kind: kind.value, limit: String(FETCHED_MAX) });
      show();
    },
  };
}

/** @param {TimelineEvent[]} events Oldest first. They are shown newest first. */
export function eventTable(events) {
  return h('div', { class: 'feed' }, table([...events].reverse(), [
    ['Time', (event) => h('time', { title: event.time }, dateTime(event.time)), 'nowrap'],
    ['Kind', ({ kind, severity }) =>
      badge(kind === 'operator' && severity === 'notice' ? 'active' : severity, kind)],
    ['Event', (event) => message(event.text), 'wide'],
    ['By', (event) => event.actor ?? muted(`node ${event.node}`), 'actor'],
  ], 'No events.'));
}
