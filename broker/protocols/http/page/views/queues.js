// The list of queues, and on request of streams. The server sorts, filters and paginates it, so the response size
// does not grow with the number of queues.

import { ask, get, path } from '../lib/api.js';
import { backlogTag } from '../lib/backlog.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { age, bytes, count, number, perSecond } from '../lib/format.js';
import { Selection, list, paged } from '../lib/list.js';
import { changed, here, replace, to } from '../lib/place.js';
import { replicaDots } from '../lib/replicas.js';
import { may, vhostField, vhostForNew, who } from '../lib/who.js';

/** The suggested queue arguments, with hints. @type {[string, string][]} */
export const ARGUMENTS = [
  ['x-message-ttl', 'Milliseconds until a message expires and is dropped or dead-lettered'],
  ['x-expires', 'Milliseconds until an unused queue is deleted'],
  ['x-max-length', 'Maximum number of ready messages'],
  ['x-max-length-bytes', 'Maximum total size of ready messages, in bytes'],
  ['x-overflow', 'Behavior when the queue is full: drop-head, reject-publish or reject-publish-dlx'],
  ['x-dead-letter-exchange', 'Exchange for messages that are rejected, expire or exceed a limit'],
  ['x-dead-letter-routing-key', 'Routing key for dead-lettered messages'],
  ['x-max-priority', 'Highest supported message priority, up to 255'],
  ['x-single-active-consumer', 'If true, messages are delivered to one consumer at a time'],
  ['x-partitions', 'Number of partitions, up to 256; their leaders are spread over the nodes'],
  ['x-delivery-limit', 'Number of redeliveries before a message is dropped or dead-lettered'],
  ['x-consumer-timeout', 'Milliseconds within which a consumer must acknowledge a delivery'],
  ['x-dead-letter-strategy', 'For quorum queues: at-least-once keeps dead letters that have no route'],
  ['x-quorum-initial-group-size', 'Number of replicas of a quorum queue'],
  ['x-initial-cluster-size', 'Number of replicas of a stream'],
  ['x-max-age', 'Retention period of a stream, such as 7D or 12h'],
];

/** @param {any} queue */
export const stateOf = (queue) => (queue.state === 'running' ? 'well' : queue.state === 'down' ? 'bad' : 'warn');

/** The API calls a leader without a lease `paused`. The page keeps that word for an operator's pause. @param {any} queue */
export const stateName = ({ state }) => (state === 'paused' ? 'no lease' : state);

/** Formats a number and mutes a zero. @param {number} n @param {(n: number) => string} [how] */
export const quiet = (n, how = number) => (n ? how(n) : h('span', { class: 'zero' }, '0'));

/** @type {import('../lib/list.js').Column[]} */
export const COLUMNS = [
  {
    name: 'Name',
    sort: 'name',
    small: true,
    show: (row) => h('a', { href: to(['queue', row.vhost, row.name]), title: row.name }, row.name),
  },
  { name: 'Virtual host', sort: 'vhost', off: true, show: (row) => row.vhost },
  { name: 'Type', sort: 'type', show: (row) => row.type },
  {
    name: 'Replicas',
    sort: 'leader',
    hint: 'Large dot: leader. Filled dot: in sync. Hollow dot: out of sync.',
    small: true,
    show: (row) => (row.partitions ? count(row.partitions.length, 'partition') : replicaDots(row)),
  },
  {
    name: 'State',
    sort: 'state',
    hint: 'The state of the queue, or the cause of its backlog',
    show: (row) => {
      const state = h('span', { class: `tag ${stateOf(row)}`, title: row.why }, stateName(row));
      const backlog = backlogTag(row);
      return backlog && row.state === 'running' ? backlog : [state, ' ', backlog];
    },
  },
  {
    name: 'Features',
    off: true,
    show: (row) => [
      !row.durable && h('span', { class: 'tag' }, 'transient'),
      row.auto_delete && h('span', { class: 'tag' }, 'auto-delete'),
      row.exclusive && h('span', { class: 'tag' }, 'exclusive'),
      Object.keys(row.arguments ?? {}).length > 0 &&
        h('span', { class: 'tag', title: JSON.stringify(row.arguments) }, 'arguments'),
    ],
  },
  { name: 'Leader', sort: 'leader', off: true, show: (row) => row.leader ?? '–' },
  { name: 'Policy', sort: 'policy', show: (row) => row.policy ?? h('span', { class: 'zero' }, '–') },
  {
    name: 'Ready',
    sort: 'messages_ready',
    number: true,
    small: true,
    hint: 'Messages available for delivery',
    show: (row) => (row.type === 'stream' ? h('span', { class: 'zero' }, '–') : quiet(row.messages_ready)),
  },
  {
    name: 'Unacked',
    sort: 'messages_unacknowledged',
    number: true,
    hint: 'Messages delivered but not yet acknowledged',
    show: (row) => quiet(row.messages_unacknowledged),
  },
  {
    name: 'Total',
    sort: 'messages',
    number: true,
    hint: 'Ready and unacked messages, or the retained messages of a stream',
    show: (row) => quiet(row.messages),
  },
  { name: 'Size', sort: 'message_bytes', number: true, show: (row) => quiet(row.message_bytes, bytes) },
  {
    name: 'Incoming',
    hint: 'Messages published per second',
    sort: 'message_stats.publish_details.rate',
    number: true,
    show: (row) => quiet(row.message_stats?.publish_details.rate, perSecond),
  },
  {
    name: 'Deliver / get',
    hint: 'Messages delivered per second',
    sort: 'message_stats.deliver_get_details.rate',
    number: true,
    show: (row) => quiet(row.message_stats?.deliver_get_details.rate, perSecond),
  },
  {
    name: 'Ack',
    hint: 'Messages acknowledged per second',
    sort: 'message_stats.ack_details.rate',
    number: true,
    off: true,
    show: (row) => quiet(row.message_stats?.ack_details.rate, perSecond),
  },
  {
    name: 'Oldest message',
    hint: 'The age of the oldest message',
    sort: 'backlog.oldest_message_age',
    number: true,
    off: true,
    show: (row) => age(row.backlog?.oldest_message_age),
  },
  { name: 'Consumers', sort: 'consumers', number: true, show: (row) => quiet(row.consumers) },
  {
    name: 'Epoch',
    sort: 'epoch',
    number: true,
    off: true,
    hint: 'Incremented on each leader change',
    show: (row) => number(row.epoch),
  },
];

/** The fields that the columns need. Requesting only these keeps responses small. */
export const FIELDS = [
  'name',
  'vhost',
  'type',
  'state',
  'why',
  'paused',
  'backlog',
  'leader',
  'mirrors',
  'in_sync',
  'trailing',
  'lagging',
  'partitions',
  'policy',
  'durable',
  'auto_delete',
  'exclusive',
  'arguments',
  'epoch',
  'consumers',
  'messages',
  'messages_ready',
  'messages_unacknowledged',
  'messages_deferred',
  'message_bytes',
  'message_stats.publish_details',
  'message_stats.deliver_get_details',
  'message_stats.ack_details',
];

const ORDER = { sort: 'name' };

/** @param {any} queue */
const where = (queue) => path`queues/${queue.vhost}/${queue.name}`;

/**
 * Names the messages that a deletion or a purge of these queues discards. Only a queue's leader can count them.
 * @param {any[]} rows @param {boolean} isDelete @returns {string}
 */
export function discardedMessages(rows, isDelete) {
  if (rows.some((row) => ['down', 'unknown'].includes(row.state))) return 'An unknown number of messages';
  const counts = rows.map((row) => (isDelete ? row.messages + row.messages_deferred : row.messages_ready));
  const total = counts.reduce((sum, messages) => sum + messages, 0);
  return count(total, 'message');
}

/** Purges or deletes queues in sequence and stops at the first error. @param {any[]} rows @param {boolean} isDelete */
function many(rows, isDelete) {
  const what = count(rows.length, 'queue');
  dialog.destroy({
    title: isDelete ? `Delete ${what}?` : `Purge ${what}?`,
    consequences: [
      h(
        'p',
        null,
        h('b', null, discardedMessages(rows, isDelete)),
        ' will be permanently deleted',
        isDelete
          ? `, along with ${what} and all bindings. Consumers will be canceled.`
          : '. Unacked messages are not affected.',
      ),
      h(
        'p',
        null,
        rows
          .slice(0, 8)
          .map((row) => row.name)
          .join(', '),
        rows.length > 8 && ` and ${count(rows.length - 8, 'other')}`,
      ),
    ],
    name: String(rows.length),
    verb: isDelete ? `Delete ${what}` : `Purge ${what}`,
    done: isDelete ? `${what} deleted` : `${what} purged`,
    act: async () => {
      for (const row of rows) await ask('DELETE', where(row) + (isDelete ? '' : '/contents'));
      selection.clear();
    },
  });
}

const selection = new Selection(
  (rows) => [
    h('button', { onclick: () => many(rows, false) }, 'Purge…'),
    h('button', { class: 'risky', onclick: () => many(rows, true) }, 'Delete…'),
  ],
  (row) => may.use(row.vhost),
);

export function add() {
  dialog.ask({
    title: 'Add queue',
    fields: [
      { name: 'name', label: 'Name', required: true },
      vhostField(),
      {
        name: 'type',
        label: 'Type',
        kind: 'select',
        options: [
          ['classic', 'Classic'],
          ['quorum', 'Quorum (tracks delivery counts)'],
          ['stream', 'Stream (append-only log)'],
        ],
      },
      {
        name: 'durable',
        label: 'Durable',
        hint: 'The queue survives a restart of all nodes.',
        kind: 'check',
        value: true,
      },
      {
        name: 'auto_delete',
        label: 'Auto-delete',
        hint: 'The queue is deleted when its last consumer unsubscribes.',
        kind: 'check',
      },
      {
        name: 'arguments',
        label: 'Arguments',
        kind: 'pairs',
        options: ARGUMENTS,
        hint: 'Arguments cannot be changed later. Most are also available as policy keys, which can.',
      },
    ],
    verb: 'Add queue',
    done: ({ name }) => `Queue ${name} added`,
    act: async ({ name, vhost = vhostForNew(), type, durable, auto_delete, arguments: given }) => {
      await ask('PUT', path`queues/${vhost}/${name}`, {
        body: {
          durable,
          auto_delete,
          arguments: { ...(type === 'classic' ? {} : { 'x-queue-type': type }), ...given },
        },
      });
      location.hash = to(['queue', vhost, name]);
    },
  });
}

const showsStreams = () => here().query.has('streams');

const streamSwitch = () =>
  h(
    'label',
    { class: 'check', title: 'List each stream and each partition of a super stream' },
    h('input', {
      type: 'checkbox',
      checked: showsStreams(),
      onchange: (/** @type {any} */ event) => replace(changed({ streams: event.target.checked, page: null })),
    }),
    'Include streams',
  );

export default () => ({
  title: 'Queues',
  load: () =>
    paged(who.vhost ? path`queues/${who.vhost}` : 'queues', ORDER, FIELDS, { exclude_streams: !showsStreams() }),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'queues',
      columns: COLUMNS,
      answer,
      order: ORDER,
      key: (row) => `${row.vhost}/${row.name}`,
      selection,
      tools: [streamSwitch(), may.create() && h('button', { class: 'main', onclick: add }, 'Add queue…')],
      empty: [
        h('p', null, 'No queues. Applications usually declare their queues when they connect.'),
        may.create() && h('button', { class: 'main', onclick: add }, 'Add queue…'),
      ],
    }),
});

/** Queue names to suggest in forms. @param {string} vhost */
export const names = async (vhost) =>
  (await get(path`queues/${vhost}`, { columns: 'name', page: 1, page_size: 500 })).items.map(
    (/** @type {any} */ queue) => queue.name,
  );
