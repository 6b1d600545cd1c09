// The dialogs to publish and get messages, and the parts of a displayed message. Message content is always rendered as text.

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
const message = (one) =>
  h(
    'article',
    { class: 'message' },
    properties(one),
    one.redelivered && h('span', { class: 'tag' }, 'redelivered'),
    payload(one, null),
  );

/** The routing, properties and headers of a message. @param {any} one */
export function properties(one) {
  const { headers = {}, ...others } = one.properties;
  const rows = [
    ['Exchange', one.exchange || '(AMQP default)'],
    ['Routing key', one.routing_key],
    ...Object.entries(others),
    ...Object.entries(headers).map(([name, value]) => [`Header ${name}`, value]),
  ];
  return h(
    'dl',
    null,
    rows.map(([name, value]) =>
      h(
        'div',
        null,
        h('dt', null, literal(name)),
        h('dd', null, literal(typeof value === 'string' ? value : JSON.stringify(value))),
      ),
    ),
  );
}

/** @param {any} one @param {string | null} whole the URL that shows more of a truncated payload */
export function payload({ payload: text, payload_bytes: size, payload_encoding: encoding }, whole) {
  const isBinary = encoding === 'base64';
  const isTruncated = (isBinary ? atob(text).length : new Blob([text]).size) < size;
  return [
    h(
      'small',
      null,
      bytes(size),
      isBinary && ', base64-encoded',
      isTruncated && [', truncated ', whole && h('a', { href: whole }, 'Show more')],
    ),
    size > 0 && h('pre', { tabindex: 0 }, literal(isBinary ? text : indented(text))),
  ];
}

/** Characters that change the direction of text are shown by their code, so that they cannot disguise it. @param {string} text */
export const literal = (text) =>
  text
    .split(/([\u202a-\u202e\u2066-\u2069])/)
    .map((part, nth) =>
      nth % 2 ? h('span', { class: 'tag' }, `U+${part.charCodeAt(0).toString(16).toUpperCase()}`) : part,
    );

/** Deeper levels of JSON are not indented further, which bounds the size of the output. */
const MAX_DEPTH = 16;

/** Indents a JSON object or array. Its tokens are kept, because parsing would round large numbers. @param {string} text */
function indented(text) {
  if (!/^\s*[[{]/.test(text)) return text;
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const line = (/** @type {number} */ change) => `\n${'  '.repeat(Math.min((depth += change), MAX_DEPTH))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|\s+/g, (token) => {
    if (token === '{' || token === '[') return token + line(1);
    if (token === '}' || token === ']') return line(-1) + token;
    if (token === ',') return token + line(0);
    return token === ':' ? ': ' : token.trim();
  });
}
