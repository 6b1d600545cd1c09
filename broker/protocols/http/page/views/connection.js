// One connection, with its channels, its AMQP 1.0 links, or its stream publishers and consumers.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, moment, number } from '../lib/format.js';
import { facts, table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may, who } from '../lib/who.js';
import { COLUMNS } from './channels.js';

const stream = (/** @type {any} */ { queue }) => h('a', { href: to(['queue', queue.vhost, queue.name]) }, queue.name);

/** @type {typeof COLUMNS} */
const PUBLISHERS = [
  { name: 'Stream', show: stream },
  { name: 'Name', show: (row) => row.reference },
  { name: 'Published', number: true, show: (row) => number(row.published) },
  { name: 'Confirmed', number: true, show: (row) => number(row.confirmed) },
  { name: 'Rejected', number: true, show: (row) => number(row.errored) },
];

/** @type {typeof COLUMNS} */
const CONSUMERS = [
  { name: 'Stream', show: stream },
  { name: 'Name', show: (row) => row.properties.name ?? '' },
  { name: 'State', show: (row) => (row.active ? 'active' : 'waiting') },
  { name: 'Consumed', number: true, show: (row) => number(row.consumed) },
  { name: 'Offset', number: true, show: (row) => number(row.offset) },
  { name: 'Lag', number: true, show: (row) => number(row.offset_lag) },
  { name: 'Credit', number: true, show: (row) => number(row.credits) },
];

/** @type {typeof COLUMNS} */
const LINKS = [
  { name: 'Name', small: true, show: (row) => row.link_name },
  { name: 'Session', number: true, show: (row) => row.session },
  { name: 'Client role', show: (row) => ('source_address' in row ? 'receiver' : 'sender') },
  { name: 'Address', small: true, show: (row) => row.source_address ?? row.target_address ?? '–' },
  { name: 'Deliveries', number: true, show: (row) => number(row.delivery_count) },
  { name: 'Credit', number: true, show: (row) => number(row.credit) },
];

const linksOf = (/** @type {any} */ session) =>
  [...session.incoming_links, ...session.outgoing_links].map((link) => ({ ...link, session: session.channel_number }));

/**
 * @param {string} title
 * @param {typeof COLUMNS} columns
 * @param {any[]} rows
 */
const section = (title, columns, rows) =>
  h(
    'section',
    null,
    h('h2', null, `${title} (${number(rows.length)})`),
    table(title, columns, rows, `No ${title.toLowerCase()}.`),
  );

/** @param {string} name */
export default function connection(name) {
  const where = path`connections/${name}`;
  return {
    title: name,
    load: async () => {
      const [one, channels] = await Promise.all([get(where), get(`${where}/channels`)]);
      if (one.protocol.endsWith('AMQP 1-0'))
        return { one, channels, links: (await get(`${where}/sessions`)).flatMap(linksOf) };
      if (one.protocol !== 'stream') return { one, channels };
      const parts = path`stream/connections/${one.vhost}/${name}`;
      const [publishers, consumers] = await Promise.all([get(`${parts}/publishers`), get(`${parts}/consumers`)]);
      return { one, publishers, consumers };
    },
    show: (/** @type {any} */ { one, channels, links, publishers, consumers }) => {
      const about = one.client_properties ?? {};
      const close = () =>
        dialog.ask({
          title: 'Close this connection?',
          about: h('p', null, 'Unacked messages will be requeued. Most clients reconnect immediately.'),
          fields: [{ name: 'reason', label: 'Reason sent to the client', value: 'Closed via management page' }],
          verb: 'Close connection',
          danger: true,
          done: () => 'Connection closed',
          act: async ({ reason }) => {
            await ask('DELETE', where, { query: { reason } });
            location.hash = to(['connections']);
          },
        });
      return [
        h(
          'p',
          { class: 'sub' },
          h('span', { class: 'tag' }, one.state ?? 'running'),
          one.user_provided_name,
          ' connected ',
          moment(one.connected_at),
        ),
        (may.administrate() || one.user === who.name) &&
          h('div', { class: 'acts' }, h('button', { class: 'risky', onclick: close }, 'Close connection…')),
        h(
          'div',
          { class: 'card' },
          facts(
            ['User', one.user],
            ['Virtual host', one.vhost],
            ['Node', h('a', { href: to(['node', one.node]) }, one.node)],
            ['Peer address', one.peer_host ? `${one.peer_host}:${one.peer_port}` : 'internal'],
            ['Protocol', one.protocol],
            ['TLS', one.ssl ? `${one.ssl_protocol}, ${one.ssl_cipher}` : 'no'],
            ['Authentication', one.auth_mechanism],
            ['From client', `${bytes(one.recv_oct)} (${bytes(one.recv_oct_details?.rate)}/s)`],
            ['To client', `${bytes(one.send_oct)} (${bytes(one.send_oct_details?.rate)}/s)`],
            ['Heartbeat', one.timeout ? `${one.timeout} s` : 'disabled'],
            ['Frame max', bytes(one.frame_max)],
            ['Client library', [about.product, about.version].filter(Boolean).join(' ') || '–'],
            ['Platform', about.platform ?? '–'],
          ),
        ),
        links && section('Links', LINKS, links),
        channels &&
          section(
            'Channels',
            COLUMNS.filter((column) => !['User', 'Node'].includes(column.name)),
            channels,
          ),
        publishers && section('Publishers', PUBLISHERS, publishers),
        consumers && section('Consumers', CONSUMERS, consumers),
      ];
    },
  };
}
