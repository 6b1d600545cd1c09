// The list of channels.

import { path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { perSecond } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { noClients, who } from '../lib/who.js';
import { quiet } from './queues.js';

/** @param {any} row */
const mode = (row) => [
  row.confirm && h('span', { class: 'tag', title: 'Publisher confirms are enabled' }, 'confirm'),
  row.transactional && h('span', { class: 'tag' }, 'transactional'),
];

/** @type {import('../lib/list.js').Column[]} */
export const COLUMNS = [
  {
    name: 'Channel',
    sort: 'name',
    small: true,
    show: (row) => h('a', { href: to(['channel', row.name]), title: row.name }, row.name),
  },
  { name: 'User', sort: 'user', show: (row) => row.user },
  { name: 'Node', sort: 'node', off: true, show: (row) => row.node },
  { name: 'Mode', show: mode },
  {
    name: 'Unacked',
    sort: 'messages_unacknowledged',
    number: true,
    small: true,
    show: (row) => quiet(row.messages_unacknowledged),
  },
  { name: 'Unconfirmed', sort: 'messages_unconfirmed', number: true, show: (row) => quiet(row.messages_unconfirmed) },
  { name: 'Prefetch', sort: 'prefetch_count', number: true, show: (row) => quiet(row.prefetch_count) },
  { name: 'Consumers', sort: 'consumer_count', number: true, show: (row) => quiet(row.consumer_count) },
  {
    name: 'Publish',
    sort: 'message_stats.publish_details.rate',
    number: true,
    show: (row) => quiet(row.message_stats?.publish_details.rate, perSecond),
  },
  {
    name: 'Deliver / get',
    sort: 'message_stats.deliver_get_details.rate',
    number: true,
    show: (row) => quiet(row.message_stats?.deliver_get_details.rate, perSecond),
  },
];

export default () => ({
  title: 'Channels',
  load: () => paged(who.vhost ? path`vhosts/${who.vhost}/channels` : 'channels', { sort: 'name' }),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'channels',
      columns: COLUMNS,
      answer,
      order: { sort: 'name' },
      key: (row) => row.name,
      empty: noClients('channels'),
    }),
});
