// Builds and updates elements. Strings always become text nodes, never markup.

import { STREAM, command } from './scope.js';

/** @typedef {Node | string | number | false | null | undefined} Content */
/** @typedef {Content | Content[]} Child */
/** @typedef {Record<string, string | number | boolean | null | (() => void)>} Attributes */
/** @typedef {'ok' | 'notice' | 'warning' | 'critical' | 'active'} Tone */

/** Characters that would reorder the text around them. */
const BIDI_CONTROLS = /[\u202a-\u202e\u2066-\u2069]/g;

/**
 * Creates an HTML element. The only event handler that `attributes` may have is `onclick`.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes]
 * @param {...Child} children
 */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes]
 * @param {...Child} children
 */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.onclick = value;
    else if (value === true) element.setAttribute(name, '');
    else if (value !== false && value !== null) element.setAttribute(name, String(value));
  }
  element.append(...toNodes(children));
  return element;
}

/** @param {Child[]} children */
function toNodes(children) {
  return children.flat().flatMap((child) => {
    if (child === false || child === null || child === undefined) return [];
    if (child instanceof Node) return [child];
    const text = String(child).replace(BIDI_CONTROLS, (c) => `\\u${c.charCodeAt(0).toString(16)}`);
    return [document.createTextNode(text)];
  });
}

/**
 * Makes the children of `parent` look like `children`. Nodes are updated in place, so that a refresh
 * keeps the focus and the selection.
 * @param {Node} parent
 * @param {...Child} children
 */
export function render(parent, ...children) {
  const wanted = toNodes(children);
  wanted.forEach((next, index) => {
    const current = parent.childNodes[index];
    if (!current) parent.appendChild(next);
    else if (current.nodeName !== next.nodeName) current.replaceWith(next);
    else if (current instanceof Element && next instanceof Element) update(current, next);
    else if (current.nodeValue !== next.nodeValue) current.nodeValue = next.nodeValue;
  });
  [...parent.childNodes].slice(wanted.length).forEach((node) => node.remove());
}

/**
 * @param {Element} current
 * @param {Element} next
 */
function update(current, next) {
  for (const name of current.getAttributeNames()) {
    if (!next.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  if (current instanceof HTMLElement && next instanceof HTMLElement) current.onclick = next.onclick;
  render(current, [...next.childNodes]);
}

/**
 * Formats a message of the node, which has commands between backticks. They apply to `stream`.
 * @param {string} text
 */
export function message(text, stream = STREAM) {
  return h('span', {}, text.split('`').map((part, index) =>
    (index % 2 ? h('code', {}, command(part, stream)) : part)));
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h('span', { class: `badge ${tone}` }, text);
}

/** @param {...Child} children */
export function muted(...children) {
  return h('span', { class: 'muted' }, ...children);
}

/** @param {...Child} children */
export function mono(...children) {
  return h('span', { class: 'mono' }, ...children);
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function banner(tone, text) {
  return h('p', { class: `banner ${tone}` }, message(text));
}

/**
 * @param {string} label
 * @param {() => void} onclick
 */
export function button(label, onclick) {
  return h('button', { type: 'button', onclick }, label);
}

/**
 * Marks a part of a whole. `from` and `to` are between 0 and 1.
 * @param {number} from
 * @param {number} to
 */
export function bar(from, to) {
  const width = Math.max(to - from, 0.005);
  const percent = (/** @type {number} */ share) => `${(100 * share).toFixed(1)}%`;
  const part = svg('rect', { x: percent(Math.min(from, 1 - width)), width: percent(width), height: '100%' });
  return svg('svg', { class: 'bar', 'aria-hidden': 'true' }, part);
}

/**
 * A titled box. `aside` is shown opposite the title.
 * @param {string} title
 * @param {Child} aside
 * @param {...Child} children
 */
export function panel(title, aside, ...children) {
  const head = h('div', { class: 'panel-head' }, h('h2', {}, title), aside);
  return h('section', { class: 'panel', 'aria-label': title }, head, ...children);
}

/**
 * A list of labelled values. Rows without a value are omitted.
 * @param {[string, Child][]} rows
 */
export function facts(rows) {
  const shown = rows.filter(([, value]) => value);
  return h('dl', {}, shown.flatMap(([label, value]) => [h('dt', {}, label), h('dd', {}, value)]));
}

/**
 * A table whose rows become cards on a narrow screen.
 * @template Row
 * @param {Row[]} rows
 * @param {[title: string, cell: (row: Row) => Child, className?: string][]} columns
 * @param {string} empty Shown instead of a table without rows.
 */
export function table(rows, columns, empty) {
  if (rows.length === 0) return h('p', { class: 'empty' }, empty);
  const head = columns.map(([title, , className = null]) =>
    h('th', { scope: 'col', class: className }, title));
  const body = rows.map((row) =>
    h('tr', {}, columns.map(([title, cell, className = null]) =>
      h('td', { 'data-label': title, class: className }, h('div', {}, cell(row))))));
  return h('table', {}, h('thead', {}, h('tr', {}, head)), h('tbody', {}, body));
}

/**
 * A form that is never sent to the server.
 * @param {() => void} onsubmit
 * @param {...Child} children
 */
export function toolbar(onsubmit, ...children) {
  const form = h('form', { class: 'toolbar' }, ...children);
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    onsubmit();
  });
  return form;
}

/** @param {string} placeholder */
export function textInput(placeholder) {
  return h('input', { placeholder, spellcheck: 'false', autocomplete: 'off', autocapitalize: 'off' });
}

/**
 * A choice between `values` and all of them, whose value is empty.
 * @param {string[]} values
 */
export function selectFilter(values) {
  const options = values.map((value) => h('option', { value }, value));
  return h('select', {}, h('option', { value: '' }, 'all'), options);
}
