// The list of consumer groups.

import { path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { count, number } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { who } from '../lib/who.js';
import { quiet } from './queues.js';

/** The names of the topics that a group reads. @param {any} group @returns {string[]} */
export const topics = (group) => [...new Set(group.partitions.map((/** @type {any} */ row) => row.topic))];

/**
 * A sum of lags, marked as a lower bound if it lacks some partitions.
 * @param {number} sum
 * @param {number} unknown the number of those partitions
 */
export const lag = (sum, unknown) =>
  unknown ? h('span', { title: `Without ${count(unknown, 'unavailable partition')}` }, `≥ ${number(sum)}`) : quiet(sum);

/** @param {any} group */
export const totalLag = (group) =>
  lag(group.lag, group.partitions.filter((/** @type {any} */ row) => row.lag === null).length);

/** @type {import('../lib/list.js').Column[]} */
const COLUMNS = [
  {
    name: 'Name',
    sort: 'name',
    small: true,
    show: (row) => h('a', { href: to(['group', row.vhost, row.name]) }, row.name),
  },
  { name: 'Virtual host', sort: 'vhost', show: (row) => row.vhost },
  { name: 'Topics', text: true, show: (row) => topics(row).join(', ') },
  { name: 'Members', number: true, show: (row) => quiet(row.members.length) },
  {
    name: 'Lag',
    sort: 'lag',
    number: true,
    small: true,
    hint: 'Offsets that the group has yet to read, in all partitions',
    show: totalLag,
  },
];
const ORDER = { sort: 'lag', desc: true };

export default () => ({
  title: 'Consumer groups',
  load: () => paged(who.vhost ? path`consumer-groups/${who.vhost}` : 'consumer-groups', ORDER),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'consumer groups',
      columns: COLUMNS,
      answer,
      order: ORDER,
      key: (row) => `${row.vhost} ${row.name}`,
      empty: 'No consumer groups. A group appears when a Kafka or stream client stores an offset.',
    }),
});
