// The charts of the cluster, queues and nodes, and the time range selector that they share.

import { chart, level, rates } from './chart.js';
import { h } from './dom.js';
import { number, perSecond } from './format.js';
import { remember, remembered } from './place.js';

/** The time ranges that nodes retain: the age and the sample interval, in seconds. */
const SPANS = [
  { name: '10 min', age: 600, incr: 5 },
  { name: '1 h', age: 3600, incr: 60 },
  { name: '8 h', age: 28800, incr: 600 },
  { name: '24 h', age: 86400, incr: 1800 },
];

const chosen = () => SPANS[remembered('span', 0)] ?? /** @type {typeof SPANS[0]} */ (SPANS[0]);

/** The query parameters for samples in the selected range. @param {...string} of RabbitMQ's names of the sample groups */
export function samples(...of) {
  const { age, incr } = chosen();
  return Object.fromEntries(
    of.flatMap((name) => [
      [`${name}_age`, age],
      [`${name}_incr`, incr],
    ]),
  );
}

/** @param {number} nth */
function choose(nth) {
  remember('span', nth);
  window.dispatchEvent(new Event('changed'));
}

/**
 * Charts under a heading with the time range selector.
 * @param {string} title
 * @param {import('./dom.js').Child[]} charts
 */
export const charts = (title, charts) => [
  h(
    'div',
    { class: 'heading' },
    h('h2', null, title),
    h(
      'div',
      { class: 'choice', role: 'group', 'aria-label': 'Chart time range' },
      SPANS.map((span, nth) =>
        h('button', { 'aria-pressed': String(span === chosen()), onclick: () => choose(nth) }, span.name),
      ),
    ),
  ),
  h('div', { class: 'charts' }, charts),
];

/**
 * @param {any} lengths an object with `messages_ready_details`
 * @param {any} stats its `message_stats`
 * @param {boolean} [isStream] whether messages stay after they are read
 */
export function messages(lengths, stats, isStream) {
  const length = (/** @type {string} */ name, /** @type {string} */ key, /** @type {number} */ color) => ({
    name,
    color,
    points: level(lengths[`${key}_details`]),
    show: number,
  });
  const flow = (/** @type {string} */ name, /** @type {string} */ key, /** @type {number} */ color) => ({
    name,
    color,
    points: rates(stats[`${key}_details`]),
    show: perSecond,
  });
  return charts('Messages', [
    isStream
      ? chart('Retained messages', [length('Retained', 'messages_ready', 1)])
      : chart('Queued messages', [
          length('Ready', 'messages_ready', 1),
          length('Unacked', 'messages_unacknowledged', 2),
        ]),
    chart('Message rates', [
      flow('Publish', 'publish', 3),
      flow('Deliver / get', 'deliver_get', 4),
      flow('Consumer ack', 'ack', 5),
    ]),
  ]);
}
