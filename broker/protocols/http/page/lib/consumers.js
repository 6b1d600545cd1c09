// The columns that the consumer list and the consumers of a queue share.

import { h } from './dom.js';
import { age, number } from './format.js';
import { to } from './place.js';

/** @typedef {import('./list.js').Column} Column */

/** @type {Column} */
export const CLIENT = {
  name: 'Client',
  sort: 'client_name',
  small: true,
  hint: 'The name that the client has given its connection, or else the connection’s addresses',
  show: ({ client_name: client, channel_details: { connection_name: name } }) =>
    h('a', { href: to(['connection', name]), title: name }, client || name),
};

/** @type {Column[]} */
export const PROGRESS = [
  {
    name: 'Active',
    sort: 'active',
    hint: 'A consumer is inactive while it waits to become the single active consumer',
    show: (row) => (row.active === false ? h('span', { class: 'tag' }, 'waiting') : 'yes'),
  },
  {
    name: 'Prefetch',
    sort: 'prefetch_count',
    number: true,
    show: (row) => (row.prefetch_count ? number(row.prefetch_count) : 'unlimited'),
  },
  {
    name: 'Unacked',
    sort: 'messages_unacknowledged',
    number: true,
    small: true,
    hint: 'Messages delivered to the consumer but not yet acknowledged',
    show: (row) => number(row.messages_unacknowledged),
  },
  {
    name: 'Oldest delivery',
    sort: 'oldest_delivery_age',
    number: true,
    hint: 'The age of the oldest unacknowledged delivery',
    show: (row) => age(row.oldest_delivery_age),
  },
  {
    name: 'Redelivered',
    sort: 'redelivered',
    number: true,
    hint: 'Deliveries with the redelivered flag',
    show: (row) => number(row.redelivered),
  },
];

/** The fields that these columns need. */
export const PROGRESS_FIELDS = [CLIENT, ...PROGRESS].map(({ sort }) => String(sort));

/** Identifies a consumer in the cluster. @param {string} connection @param {string} tag */
export const consumerKey = (connection, tag) => JSON.stringify([connection, tag]);
