// MQTT's sessions, subscriptions and retained messages, as three lists.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, moment, span } from '../lib/format.js';
import { list, paged } from '../lib/list.js';
import { to } from '../lib/place.js';
import { who } from '../lib/who.js';

/** @typedef {import('../lib/list.js').Column} Column */

/** @type {Column} */
const VHOST = { name: 'Virtual host', sort: 'vhost', show: (row) => row.vhost };
/** @type {Column} */
const QOS = { name: 'QoS', sort: 'qos', number: true, show: (row) => String(row.qos) };
/** @type {Column} */
const QUEUE = {
  name: 'Queue',
  text: true,
  show: (row) => (row.queue === null ? '–' : h('a', { href: to(['queue', row.vhost, row.queue]) }, row.queue)),
};

/**
 * A column with a button that deletes the row.
 * @param {(row: any) => string} subject
 * @param {string} consequences
 * @param {(row: any) => Promise<any>} remove
 * @param {(row: any) => boolean} isPossible
 * @returns {Column}
 */
const deletion = (subject, consequences, remove, isPossible = () => true) => ({
  name: 'Actions',
  small: true,
  show: (row) => {
    const onclick = () =>
      dialog.ask({
        title: `Delete ${subject(row)}?`,
        about: h('p', null, consequences),
        verb: 'Delete',
        danger: true,
        done: () => `Deleted ${subject(row)}`,
        act: async () => {
          await remove(row);
        },
      });
    return (
      isPossible(row) && h('button', { class: 'risky', 'aria-label': `Delete ${subject(row)}`, onclick }, 'Delete…')
    );
  },
});

/** @param {any} row */
async function showPayload(row) {
  const where = path`mqtt/retained/${row.vhost}/${row.name}`;
  const { payload, payload_encoding: encoding } = await get(where).catch((error) => {
    dialog.say(dialog.reason(error));
    return {};
  });
  if (payload === undefined) return;
  const about = [
    encoding === 'base64' && h('p', null, 'The payload is shown in Base64.'),
    h('pre', { tabindex: 0 }, payload),
  ];
  dialog.ask({ title: row.name, about, wide: true });
}

/** @type {Record<string, {title: string, empty: string, columns: Column[]}>} */
const LISTS = {
  sessions: {
    title: 'Sessions',
    empty: 'No MQTT sessions.',
    columns: [
      { name: 'Client ID', sort: 'name', small: true, text: true, show: (row) => row.name },
      VHOST,
      { name: 'User', sort: 'user', show: (row) => row.user },
      {
        name: 'State',
        sort: 'connected',
        small: true,
        show: (row) => (row.connected ? `Connected to ${row.node ?? 'a lost node'}` : 'Disconnected'),
      },
      { name: 'Since', show: (row) => moment(row.disconnected_at ?? row.connected_at) },
      {
        name: 'Expiry',
        hint: 'How long the session outlives its connection',
        show: (row) => (row.session_expiry === null ? 'never' : span(row.session_expiry)),
      },
      { name: 'Will topic', text: true, show: (row) => row.will_topic ?? '–' },
      QUEUE,
      deletion(
        (row) => `session ${row.name}`,
        'The client is disconnected and its will is published. Its subscriptions and queued messages are deleted.',
        (row) => ask('DELETE', path`mqtt/sessions/${row.vhost}/${row.name}`),
      ),
    ],
  },
  subscriptions: {
    title: 'Subscriptions',
    empty: 'No MQTT subscriptions.',
    columns: [
      { name: 'Filter', sort: 'name', small: true, text: true, show: (row) => row.name },
      VHOST,
      { name: 'Client ID', sort: 'client_id', small: true, text: true, show: (row) => row.client_id },
      QOS,
      QUEUE,
      deletion(
        (row) => `subscription ${row.name} of ${row.client_id}`,
        'The client is not notified. Messages that are already queued are still delivered.',
        (row) => ask('DELETE', path`mqtt/subscriptions/${row.vhost}/${row.client_id}`, { query: { filter: row.name } }),
        (row) => row.queue !== null,
      ),
    ],
  },
  retained: {
    title: 'Retained messages',
    empty: 'No retained messages that you may read.',
    columns: [
      {
        name: 'Topic',
        sort: 'name',
        small: true,
        text: true,
        show: (row) => h('button', { class: 'quiet', onclick: () => showPayload(row) }, row.name),
      },
      VHOST,
      QOS,
      { name: 'Size', sort: 'payload_bytes', number: true, small: true, show: (row) => bytes(row.payload_bytes) },
      { name: 'Stored', sort: 'stored_at', show: (row) => moment(row.stored_at) },
      { name: 'Expires', show: (row) => (row.expires_at === null ? 'never' : moment(row.expires_at)) },
      deletion(
        (row) => `retained message ${row.name}`,
        'New subscribers no longer receive it. Current subscribers are not notified.',
        (row) => ask('DELETE', path`mqtt/retained/${row.vhost}`, { query: { filter: row.name } }),
      ),
    ],
  },
};
const ORDER = { sort: 'name' };

/** @param {string} [wanted] */
export default function mqtt(wanted = '') {
  const kind = Object.hasOwn(LISTS, wanted) ? wanted : 'sessions';
  const { title, empty, columns } = /** @type {(typeof LISTS)[string]} */ (LISTS[kind]);
  const tab = (/** @type {[string, {title: string}]} */ [name, one]) =>
    h(
      'button',
      { 'aria-pressed': String(name === kind), onclick: () => (location.hash = to(['mqtt', name])) },
      one.title,
    );
  return {
    title: 'MQTT',
    load: () => paged(who.vhost ? path`mqtt/${kind}/${who.vhost}` : `mqtt/${kind}`, ORDER),
    show: (/** @type {any} */ answer) => [
      h(
        'div',
        { class: 'acts' },
        h('div', { class: 'choice', role: 'group', 'aria-label': 'List' }, Object.entries(LISTS).map(tab)),
      ),
      list({
        of: `MQTT ${title.toLowerCase()}`,
        columns,
        answer,
        order: ORDER,
        key: (row) => `${row.vhost} ${row.client_id} ${row.name}`,
        empty,
      }),
    ],
  };
}
