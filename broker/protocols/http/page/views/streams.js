// The list of streams: one row for each stream or super stream, however many partitions it has.

import { path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { bytes, count, number, perSecond } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { who } from '../lib/who.js';
import { lag } from './groups.js';
import { quiet, stateOf } from './queues.js';

/** The number of groups that a row names. */
const MAX_GROUPS = 3;
/** Units of time in milliseconds, the largest first. */
const UNITS = { d: 86400000, h: 3600000, min: 60000, s: 1000 };

/** An age limit, in the largest unit that shows it exactly. @param {number} millis */
function period(millis) {
  const [unit, length] = Object.entries(UNITS).find(([, length]) => millis % length === 0) ?? ['ms', 1];
  return `${number(millis / length)}\u202f${unit}`;
}

/** "7 d, 1.00 GiB, compacted". @param {any} limits */
export const retention = ({ max_age_ms: age, max_bytes: size, compacted }) =>
  [age !== null && period(age), size !== null && bytes(size), compacted && 'compacted'].filter(Boolean).join(', ') ||
  'unlimited';

/** @param {any} topic */
export const state = (topic) =>
  h(
    'span',
    { class: `tag ${stateOf(topic)}` },
    topic.unavailable > 0 && topic.unavailable < topic.partition_count
      ? `${number(topic.unavailable)} of ${number(topic.partition_count)} unavailable`
      : topic.state,
  );

/** Marks a total that may lack unavailable partitions. @param {any} topic @param {string} total */
export const atLeast = (topic, total) => (topic.unavailable ? `≥ ${total}` : total);

/** The size of a topic, which only leaders report. @param {any} topic */
export const size = (topic) => (topic.unavailable === topic.partition_count ? '–' : atLeast(topic, bytes(topic.bytes)));

/** The groups with the most lag. @param {any} topic */
function groups(topic) {
  const all = topic.groups.toSorted((/** @type {any} */ a, /** @type {any} */ b) => b.lag - a.lag);
  if (!all.length) return h('span', { class: 'zero' }, '–');
  return h(
    'ul',
    { class: 'lags' },
    all
      .slice(0, MAX_GROUPS)
      .map((/** @type {any} */ group) =>
        h(
          'li',
          null,
          h('a', { href: to(['group', topic.vhost, group.name]), title: group.name }, group.name),
          h('span', null, lag(group.lag, group.unknown)),
        ),
      ),
    all.length > MAX_GROUPS && h('li', { class: 'zero' }, `and ${count(all.length - MAX_GROUPS, 'other')}`),
  );
}

/** @type {import('../lib/list.js').Column[]} */
const COLUMNS = [
  {
    name: 'Name',
    sort: 'name',
    small: true,
    show: (row) => h('a', { href: to(['stream', row.vhost, row.name]), title: row.name }, row.name),
  },
  { name: 'Virtual host', sort: 'vhost', off: true, show: (row) => row.vhost },
  { name: 'Partitions', sort: 'partition_count', number: true, show: (row) => number(row.partition_count) },
  { name: 'State', sort: 'state', small: true, show: state },
  {
    name: 'Records',
    sort: 'records',
    number: true,
    small: true,
    hint: 'Retained offsets, whether or not they have been read',
    show: (row) => (row.unavailable ? atLeast(row, number(row.records)) : quiet(row.records)),
  },
  { name: 'Size', sort: 'bytes', number: true, show: size },
  { name: 'Retention', hint: 'The limits of each partition', show: (row) => retention(row.retention) },
  {
    name: 'Written',
    sort: 'rates.publish',
    number: true,
    hint: 'Records written per second',
    show: (row) => quiet(row.rates.publish, perSecond),
  },
  {
    name: 'Read',
    sort: 'rates.deliver',
    number: true,
    hint: 'Records read per second, by all consumers',
    show: (row) => quiet(row.rates.deliver, perSecond),
  },
  { name: 'Lag of groups', sort: 'max_lag', hint: 'Offsets that each consumer group has yet to read', show: groups },
];
const ORDER = { sort: 'name' };

export default () => ({
  title: 'Streams',
  load: () => paged(who.vhost ? path`streams/${who.vhost}` : 'streams', ORDER),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'streams',
      columns: COLUMNS,
      answer,
      order: ORDER,
      key: (row) => `${row.vhost}/${row.name}`,
      empty: 'No streams. Kafka topics, super streams and queues of the type stream appear here.',
    }),
});
