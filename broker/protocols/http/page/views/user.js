// One user: tags, limits, permissions and topic permissions.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { facts, table } from '../lib/list.js';
import { limit, limitRows, permissions, RATE_LIMITS } from '../lib/permissions.js';
import { to } from '../lib/place.js';
import { who } from '../lib/who.js';
import { edit, tagsOf } from './users.js';

/** @type {[string, string][]} */
const LIMITS = [['max-connections', 'Max connections'], ['max-channels', 'Max channels'], ...RATE_LIMITS];

/** @param {string} name */
export default function user(name) {
  const where = path`users/${name}`;
  return {
    title: name,
    every: 15,
    load: async () => {
      const [one, allowed, topics, limits] = await Promise.all([
        get(where),
        get(`${where}/permissions`),
        get(`${where}/topic-permissions`),
        get(path`user-limits/${name}`),
      ]);
      return { one, allowed, topics, usage: limits[0]?.usage };
    },
    show: (/** @type {any} */ { one, allowed, topics, usage }) => {
      const remove = () =>
        dialog.destroy({
          title: `Delete user ${name}?`,
          consequences: h(
            'p',
            null,
            'Applications can no longer log in as this user. The user’s permissions are deleted; queues and messages are not affected.',
          ),
          name,
          verb: 'Delete user',
          done: `User ${name} deleted`,
          act: async () => {
            await ask('DELETE', where);
            location.hash = to(['users']);
          },
        });
      const close = () =>
        dialog.ask({
          title: `Close all connections of ${name}?`,
          about: h('p', null, 'Most clients reconnect immediately.'),
          verb: 'Close connections',
          danger: true,
          done: () => 'Connections closed',
          act: () => ask('DELETE', path`connections/username/${name}`),
        });
      const allowTopics = () =>
        dialog.ask({
          title: `Set topic permissions for ${name}`,
          fields: [
            { name: 'vhost', label: 'Virtual host', kind: 'select', options: who.vhosts },
            { name: 'exchange', label: 'Topic exchange', value: 'amq.topic' },
            {
              name: 'write',
              label: 'Write',
              hint: 'A regular expression for the routing keys that the user can publish with.',
              value: '.*',
              code: true,
            },
            {
              name: 'read',
              label: 'Read',
              value: '.*',
              code: true,
              hint: 'A regular expression for the routing keys that the user can bind with.',
            },
          ],
          verb: 'Set topic permissions',
          done: () => 'Topic permissions set',
          act: ({ vhost, ...body }) => ask('PUT', path`topic-permissions/${vhost}/${name}`, { body }),
        });
      const free = (/** @type {any} */ row) =>
        dialog.run(
          () => ask('DELETE', path`topic-permissions/${row.vhost}/${name}`, { query: { exchange: row.exchange } }),
          'Topic permissions cleared',
        );
      return [
        h('p', { class: 'sub' }, tagsOf(one.tags)),
        h(
          'div',
          { class: 'acts' },
          h('button', { onclick: () => edit(one) }, 'Edit password and tags…'),
          h('button', { onclick: () => limit(path`user-limits/${name}`, name, one.limits, LIMITS) }, 'Set limits…'),
          h('button', { class: 'risky apart', onclick: close }, 'Close connections…'),
          h('button', { class: 'risky', onclick: remove }, 'Delete…'),
        ),
        h('div', { class: 'card' }, facts(...limitRows(one.limits, LIMITS, usage))),
        permissions(allowed, { user: name }, who.vhosts),
        h(
          'section',
          null,
          h(
            'div',
            { class: 'heading' },
            h('h2', null, 'Topic permissions'),
            h('button', { onclick: allowTopics }, 'Set topic permissions…'),
          ),
          table(
            'Topic permissions',
            [
              { name: 'Virtual host', show: (row) => row.vhost },
              { name: 'Exchange', small: true, show: (row) => row.exchange },
              { name: 'Write', small: true, show: (row) => h('code', null, row.write) },
              { name: 'Read', show: (row) => h('code', null, row.read) },
              {
                name: '',
                number: true,
                small: true,
                show: (row) => h('button', { class: 'quiet', onclick: () => free(row) }, 'Clear'),
              },
            ],
            topics,
            'No topic permissions. The user can use any routing key on topic exchanges.',
          ),
        ),
      ];
    },
  };
}
