// The dialogs to publish and get messages. Message content is always rendered as text.

import { ask, path } from './api.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { bytes } from './format.js';

/** @type {[string, string][]} */
const PROPERTIES = [
  ['content_type', 'MIME type, such as application/json'],
  ['message_id', 'Message identifier, used by message tracing'],
  ['correlation_id', 'Identifier of the request that this message replies to'],
  ['reply_to', 'Queue for replies'],
  ['expiration', 'Message TTL in milliseconds'],
  ['priority', 'Message priority, as an integer'],
  ['type', 'Application-specific message type'],
  ['app_id', 'Name of the publishing application'],
  ['timestamp', 'Unix time in seconds'],
  ['content_encoding', 'Payload encoding, such as gzip'],
];

/**
 * @param {string} vhost
 * @param {string} exchange `amq.default` routes to the queue that the routing key names
 * @param {string} key
 */
export const publish = (vhost, exchange, key) =>
  dialog.ask({
    title: exchange === 'amq.default' ? `Publish to queue ${key}` : `Publish to exchange ${exchange}`,
    fields: [
      exchange !== 'amq.default' && { name: 'key', label: 'Routing key', value: key },
      { name: 'payload', label: 'Payload', kind: 'area', code: true },
      {
        name: 'persistent',
        label: 'Persistent',
        kind: 'check',
        value: true,
        hint: 'Sets delivery_mode to 2. Mirrored queues store every confirmed message regardless of this setting.',
      },
      { name: 'properties', label: 'Properties', kind: 'pairs', options: PROPERTIES },
      { name: 'headers', label: 'Headers', kind: 'pairs' },
    ],
    verb: 'Publish',
    done: () => 'Message published',
    act: async ({ key: typed = key, payload, persistent, properties, headers }) => {
      const texts = Object.entries(properties).map(([name, value]) => [
        name,
        ['priority', 'timestamp'].includes(name) ? value : String(value),
      ]);
      const { routed } = await ask('POST', path`exchanges/${vhost}/${exchange}/publish`, {
        body: {
          properties: { ...Object.fromEntries(texts), delivery_mode: persistent ? 2 : 1, headers },
          routing_key: typed,
          payload,
          payload_encoding: 'string',
        },
      });
      if (!routed) throw new Error('The message was not routed: no binding matches it.');
    },
  });

const MODES = [
  ['ack_requeue_true', 'Requeue (messages are marked as redelivered)'],
  ['ack_requeue_false', 'Acknowledge (messages are removed from the queue)'],
  ['reject_requeue_false', 'Reject (messages are dropped or dead-lettered)'],
];

/** @param {string} vhost @param {string} queue */
export const fetchFrom = (vhost, queue) =>
  dialog.ask({
    title: `Get messages from ${queue}`,
    wide: true,
    fields: [
      { name: 'count', label: 'Maximum number of messages', kind: 'number', value: 1 },
      { name: 'ackmode', label: 'Ack mode', kind: 'select', options: /** @type {any} */ (MODES) },
    ],
    verb: 'Get messages',
    act: async ({ count, ackmode }, more) => {
      const found = await ask('POST', path`queues/${vhost}/${queue}/get`, {
        body: { count, ackmode, encoding: 'auto', truncate: 50000 },
      });
      more.replaceChildren(
        found.length
          ? h('div', null, found.map(message))
          : h('p', { class: 'none' }, 'The queue has no ready messages.'),
      );
      window.dispatchEvent(new Event('changed'));
      return false;
    },
  });

/** @param {any} one */
function message(one) {
  const { headers = {}, ...properties } = one.properties;
  const rows = [
    ['Exchange', one.exchange || '(AMQP default)'],
    ['Routing key', one.routing_key],
    ...Object.entries(properties),
    ...Object.entries(headers).map(([name, value]) => [`Header ${name}`, value]),
  ];
  return h(
    'article',
    { class: 'message' },
    h(
      'dl',
      null,
      rows.map(([name, value]) =>
        h('div', null, h('dt', null, name), h('dd', null, typeof value === 'string' ? value : JSON.stringify(value))),
      ),
    ),
    one.redelivered && h('span', { class: 'tag' }, 'redelivered'),
    h('small', null, `${bytes(one.payload_bytes)}${one.payload_encoding === 'base64' ? ', base64-encoded' : ''}`),
    h('pre', { tabindex: 0 }, pretty(one)),
  );
}

/** @param {any} one */
function pretty({ payload, payload_encoding }) {
  if (payload_encoding !== 'string' || !/^\s*[[{]/.test(payload)) return payload;
  try {
    return JSON.stringify(JSON.parse(payload), null, 2);
  } catch {
    return payload;
  }
}
