// One queue: the diagnosis of its backlog, message counts, replicas, charts, groups, consumers, bindings and the
// effective policy.

import { ask, get, or, path } from '../lib/api.js';
import { bind, bindings, shownArguments } from '../lib/bindings.js';
import { CLIENT, PROGRESS, consumerKey } from '../lib/consumers.js';
import { diagnosis, pauseButton } from '../lib/diagnosis.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { age, bytes, count, moment, number, perSecond, plural } from '../lib/format.js';
import { cluster } from '../lib/health.js';
import { messages, samples } from '../lib/history.js';
import { facts, table, tile } from '../lib/list.js';
import { fetchFrom, publish } from '../lib/messages.js';
import { moveAll, redrive } from '../lib/moves.js';
import { partitionTable } from '../lib/partitions.js';
import { to } from '../lib/place.js';
import { replicas } from '../lib/replicas.js';
import { verify } from '../lib/verify.js';
import { may, readOnly } from '../lib/who.js';
import { discardedMessages, stateName, stateOf } from './queues.js';

/** @param {string} vhost @param {string} name */
export default function queue(vhost, name) {
  const where = path`queues/${vhost}/${name}`;
  return {
    title: name,
    load: async () => {
      const [one, bound, explained, view, found] = await Promise.all([
        get(where, samples('lengths', 'msg_rates')),
        or(get(`${where}/bindings`), []),
        may.use(vhost) ? or(get('policies/explain', { vhost, queue: name }), null) : null,
        cluster(),
        or(get(`${where}/explain`), null),
      ]);
      const groups = one.message_group_key && may.use(vhost) ? await or(get(`${where}/groups`), null) : null;
      return {
        one,
        groups,
        bound,
        explained,
        found,
        down: view.nodes.filter((/** @type {any} */ node) => !node.alive).map((/** @type {any} */ node) => node.name),
      };
    },
    show: (/** @type {any} */ { one, groups, bound, explained, found, down }) => {
      const stats = one.message_stats;
      const discarded = one.messages_discarded ?? {};
      const removed = one.messages_removed ?? {};
      const isStream = one.type === 'stream';
      return [
        h(
          'p',
          { class: 'sub' },
          h('span', { class: `tag ${stateOf(one)}` }, stateName(one)),
          one.paused && h('span', { class: 'tag warn' }, 'paused'),
          isStream ? 'stream' : `${one.type} queue`,
          ` in virtual host ${vhost}`,
          one.durable ? '' : ' · transient',
          one.auto_delete ? ' · auto-delete' : '',
          one.exclusive ? ' · exclusive' : '',
          isStream && topicLink(vhost, one),
        ),
        may.use(vhost) ? actions(where, vhost, one) : readOnly(),
        diagnosis(one, found),
        h(
          'div',
          { class: 'tiles' },
          tile(isStream ? 'Messages' : 'Ready', number(one.messages_ready)),
          !isStream && tile('Unacked', number(one.messages_unacknowledged)),
          !isStream && tile('Total', number(one.messages)),
          tile('Size', bytes(one.message_bytes)),
          tile('Incoming', perSecond(stats.publish_details.rate)),
          tile('Deliver / get', perSecond(stats.deliver_get_details.rate)),
          tile('Consumers', number(one.consumers)),
          Boolean(one.message_group_key) && tile('Groups', number(one.message_groups)),
          one.messages_deferred > 0 && tile('Deferred', number(one.messages_deferred)),
          ...Object.keys(discarded).map((reason) => tile(`Discarded: ${reason}`, number(discarded[reason]))),
          ...Object.keys(removed)
            .filter((reason) => !(reason in discarded))
            .map((reason) => tile(`Removed: ${reason}`, number(removed[reason]))),
        ),
        !isStream && found && progress(found),
        replicaSection(where, name, one, down),
        one.archive && archiveSection(one.archive),
        messages(one, stats, isStream),
        groups && groupSection('Deepest groups', groups.deepest),
        groups && groupSection('Oldest groups', groups.oldest),
        h(
          'section',
          null,
          h('div', { class: 'heading' }, h('h2', null, `Consumers (${number(one.consumer_details.length)})`)),
          consumers(one.consumer_details, found?.consumers ?? []),
        ),
        h(
          'section',
          null,
          h(
            'div',
            { class: 'heading' },
            h('h2', null, `Bindings (${number(bound.filter((/** @type {any} */ row) => row.source).length)})`),
            may.use(vhost) &&
              h(
                'button',
                { onclick: async () => bind(vhost, { destination: name }, await exchangesOf(vhost)) },
                'Add binding…',
              ),
          ),
          bindings(
            bound,
            'source',
            'No bindings. The queue only receives messages published to the default exchange with its name as the routing key.',
          ),
        ),
        policy(one, explained),
      ];
    },
  };
}

/** Where the queue's log is stored. @param {any} archive */
const archiveSection = (archive) =>
  h(
    'section',
    { 'aria-label': 'Archive' },
    h(
      'div',
      { class: 'heading' },
      h('h2', null, 'Archive'),
      archive.kept_local_by && h('span', { class: 'none' }, `Stays on local disks because of ${archive.kept_local_by}`),
    ),
    h(
      'div',
      { class: 'tiles' },
      tile('On local disk', bytes(archive.local_bytes)),
      tile('Only in the bucket', bytes(archive.offloaded_bytes)),
      tile('Awaiting upload', bytes(archive.unarchived_bytes)),
    ),
  );

/** How fast messages leave the queue. @param {any} found the response of `explain` */
const progress = ({ backlog, removal_rate: removed, redelivery_rate: redelivered }) =>
  h(
    'div',
    { class: 'tiles' },
    tile('Oldest message', age(backlog.oldest_message_age)),
    tile('Leaving the queue', perSecond(removed)),
    tile('Redelivered', perSecond(redelivered)),
    tile('Consumer capacity', `${number(backlog.consumer_capacity * 100)}%`),
  );

/** @param {string} vhost @param {any} one */
const topicLink = (vhost, { name, super_stream: parent }) =>
  h('a', { href: to(['stream', vhost, parent ?? name]) }, parent ? `Partition of ${parent}` : 'Offsets and records');

/** @param {string} vhost @returns {Promise<string[]>} */
const exchangesOf = async (vhost) =>
  (await get(path`exchanges/${vhost}`, { columns: 'name' })).map((/** @type {any} */ row) => row.name).filter(Boolean);

/** @param {string} title @param {any[]} rows */
const groupSection = (title, rows) =>
  h(
    'section',
    null,
    h('div', { class: 'heading' }, h('h2', null, title)),
    table(
      title,
      [
        { name: 'Group', small: true, show: (row) => h('code', null, row.name) },
        { name: 'Messages', number: true, small: true, show: (row) => number(row.messages) },
        { name: 'First message', show: (row) => row.state },
        { name: 'Published', small: true, show: (row) => moment(row.oldest * 1000) },
      ],
      rows,
      'No message in the queue has a group.',
    ),
  );

/** @param {string} where @param {string} vhost @param {any} one */
function actions(where, vhost, one) {
  const { name, messages_ready: ready } = one;
  const purge = () =>
    dialog.destroy({
      title: `Purge queue ${name}?`,
      consequences: h(
        'p',
        null,
        h('b', null, discardedMessages([one], false)),
        ' will be permanently deleted. Unacked messages are not affected.',
      ),
      name,
      verb: 'Purge queue',
      done: `Queue ${name} purged`,
      act: () => ask('DELETE', `${where}/contents`),
    });
  const remove = () =>
    dialog.destroy({
      title: `Delete queue ${name}?`,
      consequences: h(
        'p',
        null,
        h('b', null, discardedMessages([one], true)),
        ' will be permanently deleted, along with the queue and its bindings.',
        one.consumers > 0 && ` ${count(one.consumers, 'consumer')} will be canceled.`,
      ),
      name,
      verb: 'Delete queue',
      done: `Queue ${name} deleted`,
      act: async () => {
        await ask('DELETE', where);
        location.hash = to([one.type === 'stream' ? 'streams' : 'queues']);
      },
    });
  return h(
    'div',
    { class: 'acts' },
    h('button', { class: 'main', onclick: () => publish(vhost, 'amq.default', name) }, 'Publish message…'),
    one.type !== 'stream' && h('a', { class: 'button', href: to(['messages', vhost, name]) }, 'Browse messages'),
    one.type !== 'stream' && h('button', { onclick: () => fetchFrom(vhost, name) }, 'Get messages…'),
    one.type !== 'stream' && h('button', { onclick: () => moveAll(one) }, 'Move messages…'),
    one.type !== 'stream' && ready > 0 && h('button', { onclick: () => redrive(one) }, 'Redrive…'),
    pauseButton(one),
    h('button', { class: 'risky apart', onclick: purge }, 'Purge…'),
    h('button', { class: 'risky', onclick: remove }, 'Delete…'),
  );
}

/** The reasons for a queue's state, without the cause of its backlog, which comes last. @param {any} one @returns {string[]} */
const reasons = ({ why, backlog, partitions }) =>
  why
    .split('; ')
    .slice(0, backlog?.needs_attention && !partitions ? -1 : undefined)
    .filter(Boolean);

/** @param {string} where @param {string} name @param {any} one @param {string[]} down */
function replicaSection(where, name, one, down) {
  const all = replicas(one, down);
  /** @type {any[]} */
  const parts = one.partitions ?? [one];
  const title = one.partitions ? 'Partitions' : 'Replicas';
  const act = (/** @type {string} */ action, /** @type {string} */ done) =>
    dialog.run(() => ask('POST', `${where}/actions`, { body: { action } }), done);
  const lagging = parts.flatMap((part) => Object.values(part.lagging ?? {}));
  const waits = lagging.some((/** @type {any} */ mirror) => mirror.state === 'unsynchronised');
  // Reasons that concern a single replica appear in the table instead.
  const more = reasons(one).filter((why) => !/ is not in sync: /.test(why));
  const takeovers = [...(one.unclean_before ?? []), one.unclean].filter(Boolean);
  return h(
    'section',
    { 'aria-label': title },
    h(
      'div',
      { class: 'heading' },
      h('h2', null, title),
      !one.partitions &&
        h('span', { class: 'none' }, `${one.in_sync.length} of ${all.length} in sync · epoch ${number(one.epoch)}`),
      may.administrate() &&
        waits &&
        h('button', { onclick: () => act('sync', 'Synchronization started') }, 'Synchronize'),
      may.administrate() && h('button', { onclick: () => verify(one.vhost, name) }, 'Verify…'),
      may.administrate() &&
        parts.some((part) => !part.leader) &&
        h('button', { class: 'risky', onclick: () => elect(where, name) }, 'Force election…'),
    ),
    more.length > 0 && h('p', { class: 'card' }, more.join('; ')),
    takeovers.length > 0 &&
      h(
        'div',
        { class: 'card' },
        h('b', { class: 'warn' }, 'Messages may have been lost'),
        takeovers.map((one) => h('p', null, one.says, ' (', moment(one.time), ')')),
        may.administrate() &&
          h('button', { onclick: () => act('acknowledge', 'Warning acknowledged') }, 'Acknowledge warning'),
      ),
    one.partitions ? partitionTable(one.partitions) : replicaTable(all),
    (one.leaving ?? []).length > 0 &&
      h(
        'p',
        { class: 'none' },
        `The ${plural(one.leaving.length, 'replica')} on ${one.leaving.join(' and ')} will be removed once the new replicas are in sync.`,
      ),
  );
}

const tone = { 'in sync': 'well', trailing: 'warn', 'out of sync': 'warn', down: 'bad' };

/** @param {import('../lib/replicas.js').Replica[]} all */
const replicaTable = (all) =>
  table(
    'Replicas',
    [
      { name: 'Node', small: true, show: (replica) => h('a', { href: to(['node', replica.node]) }, replica.node) },
      { name: 'Role', small: true, show: (replica) => replica.role },
      {
        name: 'State',
        small: true,
        show: (replica) =>
          h('span', { class: `tag ${tone[/** @type {keyof typeof tone} */ (replica.state)]}` }, replica.state),
      },
      {
        name: 'Details',
        small: true,
        text: true,
        show: (replica) => [
          replica.detail,
          replica.progress > 0 && h('progress', { value: replica.progress, 'aria-label': 'Synchronization progress' }),
          replica.advice && h('p', null, h('b', null, replica.advice)),
        ],
      },
    ],
    all,
    'No replicas.',
  );

/** @param {string} where @param {string} name */
const elect = (where, name) =>
  dialog.destroy({
    title: `Force a leader election for ${name}?`,
    consequences: h(
      'p',
      null,
      'No replica that is known to be in sync is available. A forced election promotes another replica. ',
      h('b', null, 'Messages that it lacks are lost, including confirmed ones.'),
      ' If possible, start the missing node instead.',
    ),
    name,
    verb: 'Force election',
    done: 'Election requested',
    act: () => ask('POST', `${where}/actions`, { body: { action: 'elect' } }),
  });

/** @param {any[]} rows @param {any[]} diagnosed the same consumers in the response of `explain` */
function consumers(rows, diagnosed) {
  const concerned = new Set(
    diagnosed.filter((row) => row.is_concerned).map((row) => consumerKey(row.connection_name, row.consumer_tag)),
  );
  /** @param {any} row */
  const mark = (row) =>
    concerned.has(consumerKey(row.channel_details.connection_name, row.consumer_tag)) && [
      h('span', { class: 'tag warn' }, 'see diagnosis'),
      ' ',
    ];
  return table(
    'Consumers',
    [
      { ...CLIENT, show: (row) => [mark(row), CLIENT.show(row)] },
      {
        name: 'Consumer tag',
        show: ({ consumer_tag: tag, channel_details: { name } }) =>
          h('a', { href: to(['channel', name]), title: `Channel ${name}` }, h('code', null, tag)),
      },
      { name: 'User', show: (row) => row.channel_details.user },
      { name: 'Node', show: (row) => row.channel_details.node },
      { name: 'Ack required', show: (row) => (row.ack_required ? 'yes' : 'no') },
      ...PROGRESS,
    ],
    rows,
    'No consumers.',
  );
}

/** @param {any} one @param {any} explained null if the user cannot read the policies of the virtual host */
const policy = (one, explained) =>
  h(
    'section',
    null,
    h('div', { class: 'heading' }, h('h2', null, 'Policy and arguments')),
    h(
      'div',
      { class: 'card' },
      explained && h('p', null, explained.plan),
      facts(
        explained && [
          'Policy',
          one.policy ? h('a', { href: to(['policies'], { name: one.policy }) }, one.policy) : 'none',
        ],
        explained && one.operator_policy && ['Operator policy', one.operator_policy],
        explained && ['Effective policy definition', shownArguments(one.effective_policy_definition) || 'none'],
        ['Arguments', shownArguments(one.arguments) || 'none'],
      ),
      explained &&
        h(
          'details',
          null,
          h('summary', null, 'Policy evaluation'),
          h(
            'ul',
            null,
            explained.because.map((/** @type {string} */ line) => h('li', null, line)),
          ),
        ),
    ),
  );
