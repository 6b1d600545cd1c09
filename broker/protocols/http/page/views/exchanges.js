// The list of exchanges.

import { ask, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { perSecond } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may, vhostField, vhostForNew, who } from '../lib/who.js';
import { quiet } from './queues.js';

/** @type {[string, string][]} */
const TYPES = [
  ['direct', 'direct: exact routing key match'],
  ['topic', 'topic: routing key pattern match'],
  ['fanout', 'fanout: all bound queues'],
  ['headers', 'headers: header match'],
  ['x-consistent-hash', 'x-consistent-hash: one queue, chosen by hash'],
  ['x-modulus-hash', 'x-modulus-hash: one queue, chosen by hash modulo their number'],
  ['x-random', 'x-random: one queue, chosen at random'],
  ['x-local-random', 'x-local-random: one queue on the publisher’s node'],
  ['x-recent-history', 'x-recent-history: all bound queues; new bindings get the latest messages'],
  ['x-jms-topic', 'x-jms-topic: JMS selector match'],
  ['x-delayed-message', 'x-delayed-message: delayed by the x-delay header'],
];

/** @type {import('../lib/list.js').Column[]} */
const COLUMNS = [
  {
    name: 'Name',
    sort: 'name',
    small: true,
    show: (row) =>
      h(
        'a',
        { href: to(['exchange', row.vhost, row.name || 'amq.default']), title: row.name },
        row.name || '(AMQP default)',
      ),
  },
  { name: 'Virtual host', sort: 'vhost', off: true, show: (row) => row.vhost },
  { name: 'Type', sort: 'type', small: true, show: (row) => row.type },
  {
    name: 'Features',
    show: (row) => [
      !row.durable && h('span', { class: 'tag' }, 'transient'),
      row.auto_delete && h('span', { class: 'tag' }, 'auto-delete'),
      row.internal && h('span', { class: 'tag' }, 'internal'),
      Object.keys(row.arguments).length > 0 &&
        h('span', { class: 'tag', title: JSON.stringify(row.arguments) }, 'arguments'),
    ],
  },
  { name: 'Policy', sort: 'policy', off: true, show: (row) => row.policy ?? h('span', { class: 'zero' }, '–') },
  {
    name: 'Message rate in',
    sort: 'message_stats.publish_in_details.rate',
    number: true,
    show: (row) => quiet(row.message_stats?.publish_in_details.rate, perSecond),
  },
  {
    name: 'Message rate out',
    sort: 'message_stats.publish_out_details.rate',
    number: true,
    show: (row) => quiet(row.message_stats?.publish_out_details.rate, perSecond),
  },
];

const add = () =>
  dialog.ask({
    title: 'Add exchange',
    fields: [
      { name: 'name', label: 'Name', required: true },
      vhostField(),
      { name: 'type', label: 'Type', kind: 'select', options: TYPES },
      {
        name: 'durable',
        label: 'Durable',
        hint: 'The exchange survives a restart of all nodes.',
        kind: 'check',
        value: true,
      },
      {
        name: 'auto_delete',
        label: 'Auto-delete',
        hint: 'The exchange is deleted when its last binding is removed.',
        kind: 'check',
      },
      { name: 'internal', label: 'Internal', hint: 'Clients cannot publish directly to the exchange.', kind: 'check' },
      {
        name: 'arguments',
        label: 'Arguments',
        kind: 'pairs',
        options: [
          ['alternate-exchange', 'Exchange for unroutable messages'],
          ['x-delayed-type', 'Routing type of a delayed-message exchange, such as direct'],
          ['x-recent-history-length', 'Number of messages that a recent-history exchange keeps (default: 20)'],
        ],
      },
    ],
    verb: 'Add exchange',
    done: ({ name }) => `Exchange ${name} added`,
    act: async ({ name, vhost = vhostForNew(), ...rest }) => {
      await ask('PUT', path`exchanges/${vhost}/${name}`, { body: rest });
      location.hash = to(['exchange', vhost, name]);
    },
  });

export default () => ({
  title: 'Exchanges',
  load: () => paged(who.vhost ? path`exchanges/${who.vhost}` : 'exchanges', { sort: 'name' }),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'exchanges',
      columns: COLUMNS,
      answer,
      order: { sort: 'name' },
      key: (row) => `${row.vhost}/${row.name}`,
      tools: may.create() && h('button', { class: 'main', onclick: add }, 'Add exchange…'),
      empty: 'You have no access to any virtual host. Ask an administrator for permissions.',
    }),
});
