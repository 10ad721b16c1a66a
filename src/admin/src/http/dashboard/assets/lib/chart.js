// SPDX-License-Identifier: Apache-2.0
// Time series charts in SVG. All charts of a page share one cursor, and each legend shows the values at it.

import { find, h, render, svg } from './dom.js';
import { clock, toDate } from './format.js';

/** @typedef {{name: string, values: (number | undefined)[]}} Series One value for each of the chart's times. */
/**
 * @typedef {object} Style
 * @property {(value: number) => string} format
 * @property {boolean} [isStacked] bars that add up, in place of lines
 * @property {boolean} [isBinary] the axis ends at a power of two
 * @property {string} [emptyText]
 */

const HEIGHT = 128;
const MARGIN = { top: 8, right: 4, bottom: 20, left: 56 };
const BASELINE = HEIGHT - MARGIN.bottom;
const COLORS = 8;
const LEGEND_MAX = 6;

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
  /** @type {number[]} evenly spaced, in Unix seconds */
  #times = [];
  /** @type {Series[]} */
  #series = [];
  #width = 0;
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
    const share = (event.clientX - this.#plot.getBoundingClientRect().left - MARGIN.left) / this.#width;
    moveCursor(this.#times[Math.round(share * (this.#times.length - 1))]);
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
    return Math.round(10 * (MARGIN.left + (this.#width * index) / (this.#times.length - 1))) / 10;
  }

  /** @param {number} value */
  #y(value) {
    return Math.round(10 * (BASELINE - ((BASELINE - MARGIN.top) * value) / this.#top)) / 10;
  }

  #draw() {
    this.#width = this.#plot.clientWidth - MARGIN.left - MARGIN.right;
    if (this.#width <= 0 || this.#times.length < 2) return;
    const { isStacked, isBinary, emptyText } = this.#style;
    /** @type {(a: number, b: number) => number} */
    const combine = isStacked ? (a, b) => a + b : Math.max;
    const peaks = this.#times.map((_, at) => this.#series.reduce((peak, { values }) => combine(peak, values[at] ?? 0), 0));
    this.#top = axisTop(Math.max(...peaks), isBinary);
    const isEmpty = this.#series.every(({ values }) => values.every((value) => value === undefined));
    const middle = { class: 'note', x: MARGIN.left + this.#width / 2, y: BASELINE / 2 + 8 };
    render(
      this.#data,
      svg('g', { class: 'axes' }, ...this.#valueAxis(isEmpty), ...this.#timeAxis()),
      svg('g', {}, ...(isStacked ? this.#bars() : this.#lines())),
      isEmpty && svg('text', middle, emptyText ?? 'No samples yet'),
    );
    this.drawCursor();
  }

  /** @param {boolean} isEmpty */
  #valueAxis(isEmpty) {
    return (isEmpty ? [0] : [0, this.#top / 2, this.#top]).flatMap((value) => {
      const y = Math.round(this.#y(value)) + 0.5;
      const label = value === 0 ? '0' : this.#style.format(value);
      return [
        svg('line', { x1: MARGIN.left, x2: MARGIN.left + this.#width, y1: y, y2: y }),
        svg('text', { x: MARGIN.left - 8, y: y + 3.5, 'text-anchor': 'end' }, label),
      ];
    });
  }

  #timeAxis() {
    const span = this.#times[this.#times.length - 1] - this.#times[0];
    const every = span > 300 ? 300 : span > 60 ? 60 : 20;
    return this.#times.map((time, at) => {
      if (time % every !== 0) return undefined;
      const anchor = this.#x(at) > MARGIN.left + this.#width - 20 ? 'end' : 'middle';
      const label = clock(toDate(time)).slice(0, every < 60 ? 8 : 5);
      return svg('text', { x: this.#x(at), y: HEIGHT - 4, 'text-anchor': anchor }, label);
    });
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

    const entries = this.#series.map(({ name, values }, index) => ({ name, index, value: this.#reading(values, at) }));
    const largest = [...entries].sort((a, b) => (b.value ?? -1) - (a.value ?? -1)).slice(0, LEGEND_MAX);
    const items = entries
      .filter((entry) => largest.includes(entry))
      .map(({ name, index, value }) =>
        h('li', { class: color(index) }, name, ' ', h('b', {}, value === undefined ? '–' : this.#style.format(value))),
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
