// One stream or super stream: its totals, consumer groups and partitions.

import { get, path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { bytes, count, number, perSecond } from '../lib/format.js';
import { cluster } from '../lib/health.js';
import { list, local, table, tile } from '../lib/list.js';
import { to } from '../lib/place.js';
import { replicaDots } from '../lib/replicas.js';
import { may, readOnly } from '../lib/who.js';
import { lag } from './groups.js';
import { quiet, stateName, stateOf } from './queues.js';
import { atLeast, retention, size, state } from './streams.js';

const ORDER = { sort: 'partition' };

/** Only a partition's leader reports its size and rates. @param {any} row */
const isServed = (row) => !['down', 'unknown'].includes(row.state);

/** @param {string} vhost @param {string} name @param {string[]} down @returns {import('../lib/list.js').Column[]} */
const partitionColumns = (vhost, name, down) => [
  { name: 'Partition', sort: 'partition', small: true, show: (row) => String(row.partition) },
  { name: 'Stream', show: (row) => h('a', { href: to(['queue', vhost, row.name]), title: row.name }, row.name) },
  {
    name: 'Leader',
    sort: 'leader',
    small: true,
    show: (row) => (row.leader ? h('a', { href: to(['node', row.leader]) }, row.leader) : '–'),
  },
  {
    name: 'Replicas',
    hint: 'Large dot: leader. Filled dot: in sync. Hollow dot: out of sync.',
    show: (row) => replicaDots(row, down),
  },
  {
    name: 'State',
    sort: 'state',
    small: true,
    show: (row) => h('span', { class: `tag ${stateOf(row)}`, title: row.why }, stateName(row)),
  },
  { name: 'Start', sort: 'start', number: true, hint: 'The oldest offset', show: (row) => number(row.start) },
  { name: 'End', sort: 'end', number: true, small: true, hint: 'The next offset', show: (row) => number(row.end) },
  { name: 'Size', sort: 'bytes', number: true, show: (row) => (isServed(row) ? quiet(row.bytes, bytes) : '–') },
  { name: 'Retention', off: true, show: (row) => retention(row.retention) },
  {
    name: 'Written',
    sort: 'rates.publish',
    number: true,
    show: (row) => (isServed(row) ? quiet(row.rates.publish, perSecond) : '–'),
  },
  {
    name: 'Read',
    sort: 'rates.deliver',
    number: true,
    show: (row) => (isServed(row) ? quiet(row.rates.deliver, perSecond) : '–'),
  },
  {
    name: 'Records',
    show: (row) =>
      may.use(vhost) &&
      isServed(row) &&
      h(
        'a',
        {
          href: to(['records', vhost, name], { partition: row.partition }),
          'aria-label': `Browse partition ${row.partition}`,
        },
        'Browse',
      ),
  },
];

/** @param {string} vhost @returns {import('../lib/list.js').Column[]} */
const groupColumns = (vhost) => [
  { name: 'Group', small: true, show: (row) => h('a', { href: to(['group', vhost, row.name]) }, row.name) },
  { name: 'Members', number: true, show: (row) => quiet(row.members) },
  { name: 'Lag', number: true, small: true, show: (row) => lag(row.lag, row.unknown) },
];

/** @param {any} topic */
function outage({ unavailable, partitions }) {
  const first = partitions.find((/** @type {any} */ row) => !isServed(row));
  return (
    first &&
    h(
      'p',
      { class: 'card' },
      h('b', { class: 'bad' }, `${count(unavailable, 'partition is', 'partitions are')} unavailable. `),
      `The totals may be too low. Partition ${first.partition}: ${first.why}.`,
    )
  );
}

/** @param {string} vhost @param {string} name */
export default function stream(vhost, name) {
  return {
    title: name,
    load: async () => {
      const [topic, { nodes }] = await Promise.all([get(path`streams/${vhost}/${name}`), cluster()]);
      const down = nodes.filter((/** @type {any} */ node) => !node.alive).map((/** @type {any} */ node) => node.name);
      const text = (/** @type {any} */ row) => `${row.partition} ${row.name} ${row.leader ?? ''} ${row.state}`;
      return { topic, down, answer: local(topic.partitions, ORDER, text) };
    },
    show: (/** @type {any} */ { topic, down, answer }) => {
      const limits = retention(topic.retention);
      const varies = topic.partitions.some((/** @type {any} */ row) => retention(row.retention) !== limits);
      return [
        h(
          'p',
          { class: 'sub' },
          state(topic),
          `${topic.is_super_stream ? 'super stream' : 'stream'} in virtual host ${vhost}`,
          ` · retention: ${varies ? 'differs between partitions' : limits}`,
        ),
        may.use(vhost)
          ? h(
              'div',
              { class: 'acts' },
              h('a', { class: 'button', href: to(['records', vhost, name]) }, 'Browse records'),
            )
          : readOnly(),
        h(
          'div',
          { class: 'tiles' },
          tile('Partitions', number(topic.partition_count)),
          tile('Records', atLeast(topic, number(topic.records))),
          tile('Size', size(topic)),
          tile('Written', perSecond(topic.rates.publish)),
          tile('Read', perSecond(topic.rates.deliver)),
          tile('Highest lag', topic.max_lag === null ? '–' : atLeast(topic, number(topic.max_lag))),
        ),
        outage(topic),
        h(
          'section',
          { 'data-key': 'groups' },
          h('h2', null, 'Consumer groups'),
          table('Consumer groups', groupColumns(vhost), topic.groups, 'No group reads this stream.'),
        ),
        h(
          'section',
          { 'data-key': 'partitions' },
          h('h2', null, 'Partitions'),
          list({
            of: 'partitions',
            columns: partitionColumns(vhost, name, down),
            answer,
            order: ORDER,
            key: (row) => String(row.partition),
            empty: 'No partitions.',
          }),
        ),
      ];
    },
  };
}
