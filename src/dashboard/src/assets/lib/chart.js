// SPDX-License-Identifier: Apache-2.0
// Time series charts in SVG. All charts of a page share one cursor, and each legend shows the values at it.

import { find, h, render, svg } from './dom.js';
import { calendarDay, clock, toDate } from './format.js';

/**
 * @typedef {object} Series
 * @property {string} name
 * @property {(number | undefined)[]} values one for each of the chart's times
 * @property {string[]} [texts] what the legend shows for each value, in place of its format
 */
/**
 * @typedef {object} Style
 * @property {(value: number) => string} format
 * @property {boolean} [isStacked] bars that add up, in place of lines
 * @property {boolean} [isBinary] the axis ends at a power of two
 * @property {boolean} [isFitted] the axis spans only the values, which may be negative
 * @property {string} [emptyText]
 */

const HEIGHT = 128;
const MARGIN = { top: 8, right: 4, bottom: 20, left: 56 };
const BASELINE = HEIGHT - MARGIN.bottom;
const COLORS = 8;
const LEGEND_MAX = 6;
const DIGIT_WIDTH = 6.8;
const DAY_SECS = 86_400;
const TICK_SECS = [1, 2, 5, 10, 20, 60, 120, 300, 900, 1800, 3600, 3 * 3600, 6 * 3600];

/** @type {Chart[]} */
const charts = [];
/** @type {number | undefined} Unix seconds */
let cursor;

/** @param {number | undefined} time */
function moveCursor(time) {
  if (time === cursor) return;
  cursor = time;
  for (const chart of charts) chart.drawCursor();
}

export class Chart {
  #figure;
  #plot;
  #style;
  #data = svg('g');
  #overlay = svg('g');
  /** @type {number[]} ascending, in Unix seconds */
  #times = [];
  /** @type {Series[]} */
  #series = [];
  #left = MARGIN.left;
  #width = 0;
  #bottom = 0;
  #top = 1;

  /**
   * @param {HTMLElement} figure
   * @param {Style} style
   */
  constructor(figure, style) {
    this.#figure = figure;
    this.#style = style;
    this.#plot = find('.plot', figure);
    this.#plot.append(svg('svg', { height: HEIGHT, 'aria-hidden': 'true' }, this.#data, this.#overlay));
    this.#plot.onpointermove = this.#plot.onpointerdown = (event) => this.#point(event);
    this.#plot.onpointerleave = (event) => event.pointerType === 'mouse' && moveCursor(undefined);
    this.#plot.onblur = () => moveCursor(undefined);
    this.#plot.onkeydown = (event) => this.#step(event);
    new ResizeObserver(() => this.#draw()).observe(this.#plot);
    charts.push(this);
  }

  /**
   * @param {number[]} times
   * @param {Series[]} series
   */
  show(times, series) {
    this.#times = times;
    this.#series = series;
    this.#draw();
  }

  /** @param {PointerEvent} event */
  #point(event) {
    const x = event.clientX - this.#plot.getBoundingClientRect().left;
    const distances = this.#times.map((_, at) => Math.abs(this.#x(at) - x));
    moveCursor(x < this.#left - MARGIN.right ? undefined : this.#times[distances.indexOf(Math.min(...distances))]);
  }

  /** @param {KeyboardEvent} event */
  #step(event) {
    const last = this.#times.length - 1;
    const at = cursor === undefined ? last : this.#times.indexOf(cursor);
    const target = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: last }[event.key];
    if (event.key === 'Escape') moveCursor(undefined);
    if (target === undefined) return;
    event.preventDefault();
    moveCursor(this.#times[Math.min(last, Math.max(0, target))]);
  }

  /** @param {number} index */
  #x(index) {
    return this.#xOfTime(this.#times[index]);
  }

  /** @param {number} time */
  #xOfTime(time) {
    return Math.round(10 * (this.#left + (this.#width * (time - this.#times[0])) / this.#span())) / 10;
  }

  #span() {
    return this.#times[this.#times.length - 1] - this.#times[0];
  }

  /** @param {number} value */
  #y(value) {
    // Halves, because the difference of two large numbers may be infinite.
    const share = (value / 2 - this.#bottom / 2) / (this.#top / 2 - this.#bottom / 2);
    return Math.round(10 * (BASELINE - (BASELINE - MARGIN.top) * share)) / 10;
  }

  #draw() {
    if (this.#times.length < 2) return;
    const { isStacked, emptyText } = this.#style;
    this.#scale();
    this.#width = this.#plot.clientWidth - this.#left - MARGIN.right;
    if (this.#width <= 0) return;
    const isEmpty = this.#series.every(({ values }) => values.every((value) => value === undefined));
    const middle = { class: 'note', x: this.#left + this.#width / 2, y: BASELINE / 2 + 8 };
    render(
      this.#data,
      svg('g', { class: 'axes' }, ...this.#valueAxis(isEmpty), ...this.#timeAxis()),
      svg('g', {}, ...(isStacked ? this.#bars() : this.#lines())),
      isEmpty && svg('text', middle, emptyText ?? 'No samples yet'),
    );
    this.drawCursor();
  }

  /** Chooses the ends of the value axis, and leaves room for its labels. */
  #scale() {
    const { isStacked, isBinary, isFitted, format } = this.#style;
    if (isFitted) {
      const all = this.#series.flatMap(({ values }) => values.filter((value) => value !== undefined));
      [this.#bottom, this.#top] = axisAround(Math.min(...all), Math.max(...all));
      this.#left = 12 + DIGIT_WIDTH * Math.max(...this.#ticks().map((value) => format(value).length));
      return;
    }
    /** @type {(a: number, b: number) => number} */
    const combine = isStacked ? (a, b) => a + b : Math.max;
    const peaks = this.#times.map((_, at) => this.#series.reduce((peak, { values }) => combine(peak, values[at] ?? 0), 0));
    this.#top = axisTop(Math.max(...peaks), isBinary);
  }

  #ticks() {
    return [this.#bottom, this.#bottom / 2 + this.#top / 2, this.#top];
  }

  /** @param {boolean} isEmpty */
  #valueAxis(isEmpty) {
    return (isEmpty ? [0] : this.#ticks()).flatMap((value) => {
      const y = Math.round(this.#y(value)) + 0.5;
      const label = value === 0 ? '0' : this.#style.format(value);
      return [
        svg('line', { x1: this.#left, x2: this.#left + this.#width, y1: y, y2: y }),
        svg('text', { x: this.#left - 8, y: y + 3.5, 'text-anchor': 'end' }, label),
      ];
    });
  }

  #timeAxis() {
    const span = this.#span();
    // Labels with seconds are wider, so fewer fit.
    const every = TICK_SECS.find((step) => span / step <= (step < 60 ? 3.5 : 5)) ?? DAY_SECS * Math.ceil(span / DAY_SECS / 3);
    const labels = [];
    for (let time = Math.ceil(this.#times[0] / every) * every; time <= this.#times[0] + span; time += every) {
      const x = this.#xOfTime(time);
      const label = every >= DAY_SECS ? calendarDay(toDate(time)) : clock(toDate(time)).slice(0, every < 60 ? 8 : 5);
      labels.push(svg('text', { x, y: HEIGHT - 4, 'text-anchor': x > this.#left + this.#width - 20 ? 'end' : 'middle' }, label));
    }
    return labels;
  }

  #lines() {
    return this.#series.map(({ values }, index) => {
      // A missing sample leaves a gap. "h0" makes a sample between two gaps visible as a dot.
      const steps = values.map((value, at) => {
        if (value === undefined) return '';
        const point = `${this.#x(at)} ${this.#y(value)}`;
        return values[at - 1] === undefined ? `M${point}h0` : `L${point}`;
      });
      return svg('path', { class: `line ${color(index)}`, d: steps.join('') });
    });
  }

  #bars() {
    const stack = this.#times.map(() => 0);
    const width = Math.max(1.5, (0.8 * this.#width) / this.#times.length);
    return this.#series.map(({ values }, index) => {
      const bars = values.map((value, at) => {
        if (!value) return '';
        const bottom = this.#y(stack[at]);
        stack[at] += value;
        // One dropped message stays visible beside a million.
        return `M${this.#x(at)} ${bottom}V${Math.min(bottom - 1, this.#y(stack[at]))}h${-width}V${bottom}z`;
      });
      return svg('path', { class: `bar ${color(index)}`, d: bars.join('') });
    });
  }

  drawCursor() {
    const at = cursor === undefined ? -1 : this.#times.indexOf(cursor);
    const line = at >= 0 && svg('line', { class: 'cursor', x1: this.#x(at), x2: this.#x(at), y1: MARGIN.top, y2: BASELINE });
    render(this.#overlay, line);
    render(find('.at', this.#figure), at >= 0 && clock(toDate(this.#times[at])));

    const entries = this.#series.map(({ name, values, texts }, index) => ({ name, index, value: this.#reading(values, at), text: texts?.at(at) }));
    const largest = [...entries].sort((a, b) => (b.value ?? -1) - (a.value ?? -1)).slice(0, LEGEND_MAX);
    const items = entries
      .filter((entry) => largest.includes(entry))
      .map(({ name, index, value, text }) =>
        h('li', { class: color(index) }, name, ' ', h('b', {}, value === undefined ? '–' : (text ?? this.#style.format(value)))),
      );
    const hidden = entries.length - items.length;
    render(find('.legend', this.#figure), ...items, hidden > 0 && h('li', { class: 'more' }, `${hidden} more`));
  }

  /**
   * The value at the cursor. Without a cursor: the total of bars, or the end of a line.
   * @param {Series['values']} values
   * @param {number} at
   */
  #reading(values, at) {
    if (at >= 0) return values[at];
    if (this.#style.isStacked) return values.reduce((/** @type {number} */ total, value) => total + (value ?? 0), 0);
    // The newest sample of another node may still be on its way.
    return values.at(-1) ?? values.at(-2);
  }
}

/** @param {number} index */
const color = (index) => `color-${index % COLORS}`;

/**
 * A round number at or above the peak whose half is round too.
 * @param {number} peak
 * @param {boolean} [isBinary]
 */
function axisTop(peak, isBinary) {
  const least = Math.max(2, peak);
  if (isBinary) return 2 ** Math.ceil(Math.log2(least));
  const magnitude = 10 ** Math.floor(Math.log10(least));
  return magnitude * ([1, 2, 4, 6, 8].find((step) => step * magnitude >= least) ?? 10);
}

/**
 * Round ends of an axis that has both values, and a round middle.
 * @param {number} least
 * @param {number} most
 */
function axisAround(least, most) {
  // A constant gets a range too, and no step is lost in the rounding of large values.
  const size = Math.max(Math.abs(least), Math.abs(most));
  const half = Math.max(most > least ? most / 2 - least / 2 : size / 100 || 1, size * 1e-14, 1e-300);
  const magnitude = 10 ** Math.floor(Math.log10(half));
  const middle = Math.round((least / 2 + most / 2) / magnitude) * magnitude;
  for (const step of [1, 2, 3, 4, 5, 6, 8, 10, 20].map((factor) => factor * magnitude)) {
    const ends = [middle - step, middle + step];
    if (ends[0] <= least && most <= ends[1] && ends.every(Number.isFinite)) return least >= 0 && ends[0] < 0 && most > 0 ? [0, 2 * step] : ends;
  }
  return [-Number.MAX_VALUE, Number.MAX_VALUE];
}
