// The list of client connections.

import { path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { bytes, moment } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { noClients, who } from '../lib/who.js';
import { quiet } from './queues.js';

/** @param {number} n */
const bytesPerSecond = (n) => `${bytes(n)}/s`;

/** @type {import('../lib/list.js').Column[]} */
const COLUMNS = [
  {
    name: 'Name',
    sort: 'name',
    small: true,
    show: (row) => h('a', { href: to(['connection', row.name]), title: row.name }, row.user_provided_name ?? row.name),
  },
  {
    name: 'Peer address',
    sort: 'peer_host',
    show: (row) => (row.peer_host ? `${row.peer_host}:${row.peer_port}` : 'internal'),
  },
  { name: 'User', sort: 'user', small: true, show: (row) => row.user },
  { name: 'Virtual host', sort: 'vhost', off: true, show: (row) => row.vhost },
  { name: 'Node', sort: 'node', show: (row) => row.node },
  {
    name: 'State',
    sort: 'state',
    show: ({ state }) =>
      h('span', { class: `tag ${!state || state === 'running' ? 'well' : 'warn'}` }, state ?? 'running'),
  },
  { name: 'Protocol', sort: 'protocol', show: (row) => row.protocol },
  { name: 'Client ID', show: (row) => row.client_properties?.client_id ?? row.container_id ?? '' },
  { name: 'TLS', sort: 'ssl', show: (row) => (row.ssl ? row.ssl_protocol : h('span', { class: 'zero' }, 'no')) },
  {
    name: 'Client library',
    sort: 'client_properties.product',
    off: true,
    show: (row) => [row.client_properties?.product, ' ', row.client_properties?.version],
  },
  { name: 'Channels', sort: 'channels', number: true, show: (row) => quiet(row.channels) },
  {
    name: 'From client',
    sort: 'recv_oct_details.rate',
    number: true,
    show: (row) => quiet(row.recv_oct_details?.rate, bytesPerSecond),
  },
  {
    name: 'To client',
    sort: 'send_oct_details.rate',
    number: true,
    show: (row) => quiet(row.send_oct_details?.rate, bytesPerSecond),
  },
  { name: 'Connected', sort: 'connected_at', number: true, show: (row) => moment(row.connected_at) },
];

export default () => ({
  title: 'Connections',
  load: () => paged(who.vhost ? path`vhosts/${who.vhost}/connections` : 'connections', { sort: 'name' }),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'connections',
      columns: COLUMNS,
      answer,
      order: { sort: 'name' },
      key: (row) => row.name,
      empty: noClients('connections'),
    }),
});
