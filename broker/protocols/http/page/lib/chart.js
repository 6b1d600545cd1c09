// Time series charts. The server keeps the samples, so a chart has its history as soon as it opens.

import { h, s } from './dom.js';
import { bytes, clock, short } from './format.js';

/** @typedef {[number, number | null]} Point Unix time in milliseconds, and the value */
/** @typedef {{name: string, color: number, points: Point[], show: (n: number | null) => string}} Line */
/** @typedef {{at: number, what: string}} Mark a labeled event, at a Unix time in milliseconds */

/**
 * The samples of a gauge.
 * @param {any} details
 * @returns {Point[]}
 */
export const level = (details) =>
  (details?.samples ?? []).map((/** @type {any} */ one) => [one.timestamp, one.sample]).reverse();

/**
 * The per-second rates between the samples of a counter. A decrease means that the counter was
 * reset, so the rate for that interval is unknown.
 * @param {any} details
 * @returns {Point[]}
 */
export function rates(details) {
  const points = level(details);
  return points.slice(1).map(([at, now], nth) => {
    const [before, was] = /** @type {Point} */ (points[nth]);
    const grown = (now ?? 0) - (was ?? 0);
    return [at, grown < 0 ? null : (grown * 1000) / (at - before)];
  });
}

const HEIGHT = 150;
const TOP = 8;
const BOTTOM = 20;
/** Wide enough for the longest axis label, such as "50.0 GiB". */
const LEFT = 60;

/** Rounds an axis maximum up to 1, 2, 2.5 or 5 times a power of ten, in the displayed unit. @param {number} max @param {boolean} inBytes */
function round(max, inBytes) {
  const unit = inBytes ? 1024 ** Math.floor(Math.log2(max) / 10) : 1;
  const power = 10 ** Math.floor(Math.log10(max / unit)) * unit;
  return [1, 2, 2.5, 5, 10].map((step) => step * power).find((step) => step >= max) ?? max;
}

/** A chart element that redraws itself when its width changes. */
class Chart extends HTMLElement {
  /** @type {{title: string, lines: Line[], marks: Mark[]}} */
  #data = { title: '', lines: [], marks: [] };
  /** @type {number | null} the time under the cursor */
  #at = null;
  #width = 0;
  #seen = new ResizeObserver(([entry]) => {
    const width = Math.floor(entry?.contentRect.width ?? 0);
    if (width === this.#width) return;
    this.#width = width;
    this.#draw();
  });

  connectedCallback() {
    this.#seen.observe(this);
  }

  disconnectedCallback() {
    this.#seen.disconnect();
  }

  get data() {
    return this.#data;
  }

  set data(data) {
    this.#data = data;
    this.#draw();
  }

  /** @param {number | null} at */
  #point(at) {
    this.#at = at;
    this.#draw();
  }

  #draw() {
    if (!this.#width) return;
    const lines = this.#data.lines;
    const all = lines.flatMap((line) => line.points);
    const times = all.map(([at]) => at);
    const until = all.length ? Math.max(...times) : 1;
    // A minimum range keeps the axis labels distinct when there is only one sample.
    const from = Math.min(...times, until - 5000);
    const inBytes = lines[0]?.show === bytes;
    const max = round(Math.max(1, ...all.map(([, value]) => value ?? 0)), inBytes);
    // Leave room above the plot for the numbers of the marks.
    const top = this.#data.marks.length ? 20 : TOP;
    const inner = HEIGHT - top - BOTTOM;
    const x = (/** @type {number} */ at) => LEFT + ((at - from) / Math.max(1, until - from)) * (this.#width - LEFT - 6);
    const y = (/** @type {number} */ value) => top + inner * (1 - value / max);
    const moments = [...new Set(times)].sort((a, b) => a - b);
    const at = this.#at === null ? null : nearest(moments, this.#at);
    const grid = [0, 0.5, 1].map((part) => [
      s('line', { class: 'grid', x1: LEFT, x2: this.#width - 6, y1: y(max * part), y2: y(max * part) }),
      s(
        'text',
        { x: LEFT - 8, y: y(max * part) + 4, 'text-anchor': 'end' },
        inBytes ? bytes(max * part) : short(max * part),
      ),
    ]);
    const marks = this.#width > 420 ? [0, 0.25, 0.5, 0.75, 1] : [0, 0.5, 1];
    const hours = marks.map((part) => {
      const moment = from + (until - from) * part;
      const anchor = part === 0 ? 'start' : part === 1 ? 'end' : 'middle';
      return s(
        'text',
        { x: x(moment), y: HEIGHT - 4, 'text-anchor': anchor },
        clock(moment).slice(0, until - from > 900000 ? 5 : 8),
      );
    });
    const svg = s(
      'svg',
      {
        width: this.#width,
        height: HEIGHT,
        role: 'img',
        tabindex: 0,
        'aria-label': `${this.#data.title}: ${lines.map((line) => `${line.name} ${line.show(last(line))}`).join(', ')}`,
        onpointermove: (/** @type {PointerEvent} */ event) => {
          const left = event.clientX - this.getBoundingClientRect().left;
          this.#point(from + ((left - LEFT) / (this.#width - LEFT - 6)) * (until - from));
        },
        onpointerleave: () => this.#point(null),
        onblur: () => this.#point(null),
        onkeydown: (/** @type {KeyboardEvent} */ event) => {
          const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
          if (!step || !moments.length) return;
          event.preventDefault();
          const nth = at === null ? moments.length - 1 : moments.indexOf(at) + step;
          this.#point(moments[Math.max(0, Math.min(moments.length - 1, nth))] ?? null);
        },
      },
      grid,
      all.length > 0 && hours,
      lines.map((line) => s('path', { class: `line c${line.color}`, d: pathData(line.points, x, y) })),
      this.#data.marks.map((mark, nth) =>
        s(
          'g',
          { class: 'mark' },
          s('title', null, mark.what),
          s('line', { x1: x(mark.at), x2: x(mark.at), y1: 15, y2: HEIGHT - BOTTOM }),
          s('text', { x: x(mark.at), y: 11, 'text-anchor': 'middle' }, String(nth + 1)),
        ),
      ),
      at !== null && s('line', { class: 'cursor', x1: x(at), x2: x(at), y1: top, y2: HEIGHT - BOTTOM }),
    );
    const legend = h(
      'ul',
      { class: 'legend' },
      lines.map((line) => {
        const value = at === null ? last(line) : (line.points.find(([moment]) => moment === at)?.[1] ?? null);
        return h('li', null, h('i', { class: `c${line.color}` }), line.name, ' ', h('b', null, line.show(value)));
      }),
      h('li', { class: 'when' }, at === null ? '' : clock(at)),
    );
    const focused = this.contains(document.activeElement);
    this.replaceChildren(svg, legend);
    if (focused) svg.focus({ preventScroll: true });
  }
}

/** @param {Line} line */
const last = (line) => line.points.at(-1)?.[1] ?? null;

/** @param {number[]} moments @param {number} wanted */
const nearest = (moments, wanted) =>
  moments.reduce(
    (/** @type {number | null} */ best, at) =>
      best === null || Math.abs(at - wanted) < Math.abs(best - wanted) ? at : best,
    null,
  );

/**
 * @param {Point[]} points
 * @param {(at: number) => number} x
 * @param {(value: number) => number} y
 */
function pathData(points, x, y) {
  let pen = 'M';
  return points
    .map(([at, value]) => {
      if (value === null) {
        pen = 'M';
        return '';
      }
      const step = `${pen}${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
      pen = 'L';
      return step;
    })
    .join('');
}

customElements.define('warren-chart', Chart);

/**
 * @param {string} title
 * @param {Line[]} lines
 * @param {Mark[]} [marks] numbered events within the time range of the lines
 */
export function chart(title, lines, marks = []) {
  const element = /** @type {Chart} */ (document.createElement('warren-chart'));
  element.setAttribute('data-own', title);
  element.data = { title, lines, marks };
  return h('figure', { class: 'chart' }, h('figcaption', null, title), element);
}
