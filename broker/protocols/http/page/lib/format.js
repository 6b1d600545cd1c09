// Formatting of numbers, sizes, times and plurals.

import { h } from './dom.js';

const THIN = '\u202f';

/** @param {number} n */
const grouped = (n) => String(Math.round(n)).replace(/\B(?=(\d{3})+(?!\d))/g, THIN);

/** An integer: 12 345. @param {number | null | undefined} n */
export const number = (n) => (n === null || n === undefined || Number.isNaN(n) ? '–' : grouped(n));

/**
 * A rate: 0, 0.4, 12, 1 234.
 * @param {number | null | undefined} n
 */
export const rate = (n) => (!n ? '0' : n < 0.05 ? '<0.1' : n < 9.95 ? n.toFixed(1) : grouped(n));

/** A rate with its unit: 12/s. @param {number | null | undefined} n */
export const perSecond = (n) => `${rate(n)}/s`;

/** @param {number} n @param {number} base @param {string[]} units */
function scaled(n, base, units) {
  let unit = 0;
  while (Math.abs(n) >= base * 0.9995 && unit < units.length - 1) {
    n /= base;
    unit += 1;
  }
  const digits = unit === 0 || Math.abs(n) >= 99.95 ? 0 : Math.abs(n) >= 9.995 ? 1 : 2;
  return [n.toFixed(digits), units[unit]];
}

/** An axis label: 12 k. @param {number} n */
export function short(n) {
  if (Math.abs(n) < 100 && n % 1) return String(Number(n.toPrecision(3)));
  const [text, unit] = scaled(n, 1000, ['', 'k', 'M', 'G', 'T']);
  return Number(text) + (unit ? THIN + unit : '');
}

/** @param {number | null | undefined} n */
export function bytes(n) {
  if (n === null || n === undefined) return '–';
  const [text, unit] = scaled(n, 1024, ['B', 'KiB', 'MiB', 'GiB', 'TiB']);
  return text + THIN + unit;
}

/** A duration: 40 s, 5 min, 3 h 20 min, 12 d. @param {number} seconds */
export function span(seconds) {
  const n = Math.max(0, Math.floor(seconds));
  const part = (/** @type {number} */ count, /** @type {string} */ unit) => (count ? ` ${count}${THIN}${unit}` : '');
  if (n < 60) return `${n}${THIN}s`;
  if (n < 3600) return part(Math.floor(n / 60), 'min').trim();
  if (n < 86400) return (part(Math.floor(n / 3600), 'h') + part(Math.floor(n / 60) % 60, 'min')).trim();
  return (part(Math.floor(n / 86400), 'd') + (n < 864000 ? part(Math.floor(n / 3600) % 24, 'h') : '')).trim();
}

/** A duration that may be unknown. @param {number | null | undefined} seconds */
export const age = (seconds) => (typeof seconds === 'number' ? span(seconds) : '–');

/**
 * A relative time, with the exact time as a tooltip.
 * @param {number} at Unix time in milliseconds
 */
export function moment(at) {
  const seconds = (Date.now() - at) / 1000;
  const date = new Date(at);
  return h(
    'time',
    { datetime: date.toISOString(), title: date.toLocaleString() },
    seconds < -1 ? `in ${span(-seconds)}` : seconds < 5 ? 'just now' : `${span(seconds)} ago`,
  );
}

/** Hours, minutes and seconds. @param {number} at */
export const clock = (at) =>
  new Date(at).toLocaleTimeString([], { hour: '2-digit', minute: '2-digit', second: '2-digit', hour12: false });

/** The word form that agrees with a number. @param {number} n @param {string} one @param {string} [many] */
export const plural = (n, one, many = `${one}s`) => (n === 1 ? one : many);

/** "1 queue", "12 queues". @param {number} n @param {string} one @param {string} [many] */
export const count = (n, one, many) => `${number(n)} ${plural(n, one, many)}`;
