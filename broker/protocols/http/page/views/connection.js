// One connection and its channels.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, moment, number } from '../lib/format.js';
import { facts, table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may, who } from '../lib/who.js';
import { COLUMNS } from './channels.js';

/** @param {string} name */
export default function connection(name) {
  const where = path`connections/${name}`;
  return {
    title: name,
    load: async () => {
      const [one, channels] = await Promise.all([get(where), get(`${where}/channels`)]);
      return { one, channels };
    },
    show: (/** @type {any} */ { one, channels }) => {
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
        h(
          'section',
          null,
          h('h2', null, `Channels (${number(channels.length)})`),
          table(
            'Channels',
            COLUMNS.filter((column) => !['User', 'Node'].includes(column.name)),
            channels,
            'No channels.',
          ),
        ),
      ];
    },
  };
}
