// Runs the production checks of `kingbus doctor`.

import { describe, get } from '../api.js';
import { badge, banner, button, h, message, muted, panel, render, table } from '../dom.js';
import { capitalize, count } from '../format.js';

/** @typedef {import('../api.js').Schema<'Diagnosis'>} Diagnosis */

/** @type {Record<string, import('../cluster.js').State>} */
const VERDICTS = { ok: ['ok', 'OK'], warning: ['warning', 'Warning'], failed: ['critical', 'Failed'] };

/** The checks wait for servers that do not answer, and list the whole archive. */
const TIMEOUT_MS = 600_000;

/** @returns {import('../main.js').Page} */
export function checksPage() {
  const element = h('div', { class: 'stack feed' });
  const run = async () => {
    const summary = (/** @type {import('../dom.js').Child} */ text) =>
      h('div', { class: 'summary' }, text, button('Run again', run));
    render(element, summary(muted('Checking the cluster, its source and its candidates…')));
    try {
      const all = await get('/v1/doctor', {}, TIMEOUT_MS);
      const total = (/** @type {string} */ verdict) => all.filter((one) => one.verdict === verdict).length;
      const text = `${total('failed')} failed, ${count(total('warning'), 'warning')}, ${total('ok')} passed`;
      const subjects = [...new Set(all.map((one) => one.subject))];
      render(element, summary(h('strong', {}, text)), subjects.map((subject) =>
        panel(capitalize(subject), null, results(all.filter((one) => one.subject === subject)))));
    } catch (error) {
      render(element, summary(banner('critical', describe(error))));
    }
  };
  run();
  return { element };
}

/** @param {Diagnosis[]} all */
function results(all) {
  return table(all, [
    ['Result', (one) => badge(...VERDICTS[one.verdict] ?? ['notice', 'Skipped']), 'verdict'],
    ['Check', (one) => one.check, 'name'],
    ['Details', ({ text, fix }) => [message(text), fix && h('p', { class: 'muted' }, message(fix))], 'wide'],
  ], '');
}
