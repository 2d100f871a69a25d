// Asks before an action, and shows its result.

import { ApiError, NO_RESPONSE, describe } from './api.js';
import { banner, button, h, render } from './dom.js';
import { STREAM } from './scope.js';

/** @import { Child } from './dom.js' */

/**
 * Opens a modal dialog, whose confirm button runs `action` and shows its result. After a refusal, the form
 * can be corrected and sent again.
 * @param {string} title
 * @param {string} verb The label of the confirm button.
 * @param {Child} body
 * @param {() => Promise<string | string[]>} action Returns the result, which warnings may follow.
 */
export function confirm(title, verb, body, action) {
  const controls = h('fieldset', {}, STREAM && h('p', {}, 'Stream ', h('strong', {}, STREAM)), body);
  const result = h('div', { role: 'status' });
  const close = button('Cancel', () => dialog.close());
  const accept = button(verb, async () => {
    controls.disabled = true;
    close.textContent = 'Close';
    close.focus();
    accept.remove();
    render(result, banner('active', 'In progress. Closing this dialog does not cancel it.'));
    try {
      const texts = [await action()].flat();
      render(result, texts.map((text, index) => banner(index === 0 ? 'ok' : 'warning', text)));
    } catch (error) {
      const isRefused = error instanceof ApiError && error.status !== NO_RESPONSE;
      const unknown = isRefused ? '' : ' The action may have taken effect: see the events.';
      render(result, banner('critical', describe(error) + unknown));
      if (isRefused && error.status < 500 && controls.querySelector('input')) {
        controls.disabled = false;
        buttons.append(accept);
      }
    }
  });
  accept.className = 'primary';
  close.autofocus = true;
  const buttons = h('div', { class: 'buttons' }, close, accept);
  const dialog = h('dialog', { 'aria-label': title }, h('h2', {}, title), controls, result, buttons);
  dialog.addEventListener('close', () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return accept;
}
