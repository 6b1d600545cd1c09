// The list of virtual hosts.

import { ask, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { perSecond } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may, who } from '../lib/who.js';
import { quiet } from './queues.js';

const ORDER = { sort: 'name' };

/** @param {any} [one] the existing virtual host, when editing */
export const edit = (one) =>
  dialog.ask({
    title: one ? `Edit virtual host ${one.name}` : 'Add virtual host',
    fields: [
      !one && { name: 'name', label: 'Name', required: true },
      { name: 'description', label: 'Description', value: one?.description },
      {
        name: 'default_queue_type',
        label: 'Default queue type',
        kind: 'select',
        options: ['classic', 'quorum', 'stream'],
        value: one?.default_queue_type ?? 'classic',
      },
      {
        name: 'protected_from_deletion',
        label: 'Deletion protection',
        kind: 'check',
        value: one?.protected_from_deletion,
      },
      {
        name: 'tracing',
        label: 'Firehose tracing',
        kind: 'check',
        value: one?.tracing,
        hint: 'Copies every message to amq.rabbitmq.trace. Use it for debugging only: each copy costs as much as the original.',
      },
    ],
    verb: one ? 'Save' : 'Add virtual host',
    done: ({ name }) => (one ? `Virtual host ${one.name} updated` : `Virtual host ${name} added`),
    act: async ({ name = one?.name, ...body }) => {
      await ask('PUT', path`vhosts/${name}`, { body: { ...body, keep: ['tags'] } });
      if (!who.vhosts.includes(name)) who.vhosts.push(name);
    },
  });

export default () => ({
  title: 'Virtual hosts',
  load: () => paged('vhosts', ORDER, [], { exclude_streams: true }),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'virtual hosts',
      columns: [
        { name: 'Name', sort: 'name', small: true, show: (row) => h('a', { href: to(['vhost', row.name]) }, row.name) },
        { name: 'Description', show: (row) => row.description },
        {
          name: 'Limits',
          show: (row) =>
            Object.entries(row.limits ?? {})
              .map(([name, limit]) => `${name} ${limit}`)
              .join(', ') || h('span', { class: 'zero' }, 'none'),
        },
        { name: 'Ready', sort: 'messages_ready', number: true, small: true, show: (row) => quiet(row.messages_ready) },
        {
          name: 'Unacked',
          sort: 'messages_unacknowledged',
          number: true,
          show: (row) => quiet(row.messages_unacknowledged),
        },
        { name: 'Total', sort: 'messages', number: true, show: (row) => quiet(row.messages) },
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
      ],
      answer,
      order: ORDER,
      key: (row) => row.name,
      tools: may.administrate() && h('button', { class: 'main', onclick: () => edit() }, 'Add virtual host…'),
      empty: 'No virtual hosts.',
    }),
});
