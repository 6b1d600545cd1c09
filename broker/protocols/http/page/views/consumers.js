// The list of consumers.

import { path } from '../lib/api.js';
import { CLIENT, PROGRESS, PROGRESS_FIELDS } from '../lib/consumers.js';
import { h } from '../lib/dom.js';
import { number } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { noClients, who } from '../lib/who.js';

/** @type {import('../lib/list.js').Column[]} */
const COLUMNS = [
  {
    name: 'Queue',
    sort: 'queue.name',
    small: true,
    show: (row) => h('a', { href: to(['queue', row.queue.vhost, row.queue.name]) }, row.queue.name),
  },
  CLIENT,
  { name: 'Consumer tag', sort: 'consumer_tag', show: (row) => h('code', null, row.consumer_tag) },
  {
    name: 'Channel',
    sort: 'channel_details.name',
    off: true,
    show: (row) => h('a', { href: to(['channel', row.channel_details.name]) }, row.channel_details.name),
  },
  { name: 'User', sort: 'channel_details.user', show: (row) => row.channel_details.user },
  { name: 'Node', sort: 'channel_details.node', show: (row) => row.channel_details.node },
  { name: 'Ack required', off: true, show: (row) => (row.ack_required ? 'yes' : 'no') },
  ...PROGRESS,
  {
    name: 'Ack timeout',
    sort: 'consumer_timeout',
    number: true,
    off: true,
    show: (row) => (row.consumer_timeout ? `${number(row.consumer_timeout)} ms` : 'none'),
  },
];
const FIELDS = ['queue', 'consumer_tag', 'channel_details', 'ack_required', 'consumer_timeout', ...PROGRESS_FIELDS];
const ORDER = { sort: 'queue.name' };

export default () => ({
  title: 'Consumers',
  load: () => paged(who.vhost ? path`consumers/${who.vhost}` : 'consumers', ORDER, FIELDS),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'consumers',
      columns: COLUMNS,
      answer,
      order: ORDER,
      key: (row) => `${row.channel_details.name} ${row.consumer_tag}`,
      empty: noClients('consumers'),
    }),
});
