// One virtual host: settings, limits and permissions.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { count, number } from '../lib/format.js';
import { facts } from '../lib/list.js';
import { limit, limitRows, permissions, RATE_LIMITS } from '../lib/permissions.js';
import { to } from '../lib/place.js';
import { choose, may, who } from '../lib/who.js';
import { edit } from './vhosts.js';

/** @type {[string, string][]} */
const LIMITS = [
  ['max-connections', 'Max connections'],
  ['max-queues', 'Max queues'],
  ['max-exchanges', 'Max exchanges'],
  ['max-bindings', 'Max bindings'],
  ...RATE_LIMITS,
  ['max-stored-bytes', 'Max stored bytes'],
];

/** @param {string} name */
export default function vhost(name) {
  const where = path`vhosts/${name}`;
  return {
    title: name === '/' ? 'Virtual host /' : name,
    every: 15,
    load: async () => {
      const [one, allowed, users, queues, limits] = await Promise.all([
        get(where),
        may.administrate() ? get(`${where}/permissions`) : [],
        may.administrate() ? get('users', { columns: 'name' }) : [],
        get(path`queues/${name}`, { page: 1, page_size: 1, columns: 'name' }),
        get(path`vhost-limits/${name}`),
      ]);
      const names = users.map((/** @type {any} */ user) => user.name);
      return { one, allowed, users: names, queues: queues.total_count, usage: limits[0]?.usage };
    },
    show: (/** @type {any} */ { one, allowed, users, queues, usage }) => {
      const remove = () =>
        dialog.destroy({
          title: `Delete virtual host ${name}?`,
          consequences: h(
            'p',
            null,
            h('b', null, count(queues, 'queue')),
            ' will be permanently deleted, along with all messages, exchanges, policies and permissions of the virtual host. Its running queues hold ',
            h('b', null, count(one.messages + one.messages_deferred, 'message')),
            '. Its clients will be disconnected.',
          ),
          name,
          verb: 'Delete virtual host',
          done: `Virtual host ${name} deleted`,
          act: async () => {
            await ask('DELETE', where);
            who.vhosts = who.vhosts.filter((other) => other !== name);
            if (who.vhost === name) choose('');
            location.hash = to(['vhosts']);
          },
        });
      return [
        one.description && h('p', { class: 'sub' }, one.description),
        may.administrate() &&
          h(
            'div',
            { class: 'acts' },
            h('button', { onclick: () => edit(one) }, 'Edit…'),
            h('button', { onclick: () => limit(path`vhost-limits/${name}`, name, one.limits, LIMITS) }, 'Set limits…'),
            h(
              'button',
              {
                class: 'risky apart',
                disabled: one.protected_from_deletion,
                title: one.protected_from_deletion ? 'Deletion protection is enabled. Disable it under “Edit”.' : null,
                onclick: remove,
              },
              'Delete…',
            ),
          ),
        h(
          'div',
          { class: 'card' },
          facts(
            ['Queues', number(queues)],
            ['Messages', number(one.messages)],
            ['Default queue type', one.default_queue_type],
            ['Firehose tracing', one.tracing ? 'enabled' : 'disabled'],
            ['Deletion protection', one.protected_from_deletion ? 'enabled' : 'disabled'],
            ...limitRows(one.limits, LIMITS, usage),
          ),
        ),
        may.administrate() && permissions(allowed, { vhost: name }, users),
      ];
    },
  };
}
