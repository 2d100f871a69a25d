// Draws a time series with axes. The pointer or the arrow keys select a sample and show its value.

import { h, muted, render, svg } from './dom.js';
import { timeOfDay } from './format.js';

/** @typedef {{ at: number, value: number | null }} Point */

const HEIGHT = 132;
const MARGIN = { top: 8, right: 8, bottom: 20, left: 56 };
const MINUTE_MS = 60_000;
const TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60];
const TICK_SPACING = 56;

export class Chart {
  #title;
  #format;
  #minimumTop;
  /** @type {Point[]} */
  #points = [];
  /** @type {number | null} The time of the selected sample. */
  #selectedAt = null;
  #caption = h('figcaption');
  #note = h('p', { class: 'muted' });
  #plot = svg('svg', { height: HEIGHT, tabindex: 0, role: 'img' });

  /**
   * @param {string} title
   * @param {(value: number) => string} format
   * @param {number} minimumTop The least extent of the value axis, so that noise looks small.
   */
  constructor(title, format, minimumTop) {
    this.#title = title;
    this.#format = format;
    this.#minimumTop = minimumTop;
    this.element = h('figure', { class: 'panel chart', 'aria-label': title },
      this.#caption, this.#plot, this.#note);
    this.#plot.addEventListener('pointermove', (event) => this.#selectAt(event.clientX));
    this.#plot.addEventListener('pointerleave', () => this.#select(null));
    this.#plot.addEventListener('blur', () => this.#select(null));
    this.#plot.addEventListener('keydown', (event) => this.#step(event));
    new ResizeObserver(() => this.#draw()).observe(this.#plot);
  }

  /** @param {Point[]} points Oldest first. */
  update(points) {
    this.#points = points;
    this.#draw();
  }

  /** @param {string} text What is measured, or why nothing is. */
  explain(text) {
    render(this.#note, text);
  }

  /** @param {Point | null | undefined} point */
  #select(point) {
    this.#selectedAt = point?.at ?? null;
    this.#draw();
  }

  /** @param {number} clientX */
  #selectAt(clientX) {
    const { x } = this.#scales();
    const offset = clientX - this.#plot.getBoundingClientRect().left;
    const distance = (/** @type {Point} */ point) => Math.abs(x(point.at) - offset);
    this.#select([...this.#points].sort((a, b) => distance(a) - distance(b))[0]);
  }

  /** @param {KeyboardEvent} event */
  #step(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const index = this.#points.findIndex((point) => point.at === this.#selectedAt);
    this.#select(index < 0 ? this.#points.at(-1) : this.#points[index + step] ?? this.#points[index]);
  }

  #scales() {
    const right = Math.max(this.#plot.clientWidth, 2 * MARGIN.left) - MARGIN.right;
    const end = this.#points.at(-1)?.at ?? Date.now();
    const start = Math.min(this.#points[0]?.at ?? end, end - 1.5 * MINUTE_MS);
    const top = roundUp(Math.max(this.#minimumTop, ...this.#points.map((point) => point.value ?? 0)));
    const x = (/** @type {number} */ at) => right - ((end - at) / (end - start)) * (right - MARGIN.left);
    const y = (/** @type {number} */ value) =>
      MARGIN.top + (1 - value / top) * (HEIGHT - MARGIN.top - MARGIN.bottom);
    return { start, end, top, x, y };
  }

  #draw() {
    const { start, end, top, x, y } = this.#scales();
    const selected = this.#points.find((point) => point.at === this.#selectedAt);
    const value = (selected ?? this.#points.at(-1))?.value ?? null;
    const text = value === null ? 'no data' : this.#format(value);
    const reading = h('span', {}, selected && muted(`${timeOfDay(selected.at)} `), h('strong', {}, text));
    render(this.#caption, h('h2', {}, this.#title), reading);
    this.#plot.setAttribute('aria-label', `${this.#title}: ${reading.textContent}`);

    const valueAxis = [0, top / 2, top].map((tick) => svg('g', {},
      svg('line', { class: 'grid', x1: x(start), x2: x(end), y1: y(tick), y2: y(tick) }),
      svg('text', { x: x(start) - 6, y: y(tick) + 4, 'text-anchor': 'end' }, tick ? this.#format(tick) : 0)));
    const timeAxis = timeTicks(start, end, x(end) - x(start)).filter((at) => x(at) < x(end) - 8).map((at) =>
      svg('text', { x: x(at), y: HEIGHT - 4, 'text-anchor': 'middle' }, timeOfDay(at).slice(0, 5)));
    const series = runs(this.#points).map((run) => {
      const line = run.map((point) => `${x(point.at).toFixed(1)},${y(point.value ?? 0).toFixed(1)}`);
      const base = [run.at(-1), run[0]].map((point) => `${x(point?.at ?? end)},${y(0)}`);
      return svg('g', {},
        svg('polygon', { class: 'area', points: [...line, ...base].join(' ') }),
        // Repeating the first point makes an isolated sample visible as a dot.
        svg('polyline', { class: 'line', points: [line[0], ...line].join(' ') }));
    });
    const cursor = selected && svg('g', { class: 'cursor' },
      svg('line', { x1: x(selected.at), x2: x(selected.at), y1: y(top), y2: y(0) }),
      value !== null && svg('circle', { cx: x(selected.at), cy: y(value), r: 3.5 }));
    render(this.#plot, valueAxis, timeAxis, series, cursor);
  }
}

/**
 * Rounds up to a number whose half is round too.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 4, 6, 8].find((factor) => factor * power >= value) ?? 10) * power;
}

/**
 * @param {number} start
 * @param {number} end
 * @param {number} width In pixels.
 */
function timeTicks(start, end, width) {
  const least = ((end - start) * TICK_SPACING) / width;
  const step = TICK_MINUTES.map((minutes) => minutes * MINUTE_MS).find((ms) => ms >= least) ?? least;
  const first = Math.ceil(start / step);
  return Array.from({ length: Math.floor(end / step) - first + 1 }, (_, index) => (first + index) * step);
}

/**
 * Splits a series at the samples that have no value.
 * @param {Point[]} points
 */
function runs(points) {
  /** @type {Point[][]} */
  const all = [[]];
  for (const point of points) {
    if (point.value === null) all.push([]);
    else all.at(-1)?.push(point);
  }
  return all.filter((run) => run.length > 0);
}
