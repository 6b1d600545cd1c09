// The overview: cluster health, message totals and rates, the longest queues and the nodes.

import { get, or } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { age, bytes, count, number, perSecond, span } from '../lib/format.js';
import { look } from '../lib/health.js';
import { messages, samples } from '../lib/history.js';
import { facts, table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may } from '../lib/who.js';
import { nodeState } from './cluster.js';
import { COLUMNS, FIELDS } from './queues.js';

/** @typedef {import('../lib/health.js').Finding} Finding */

/** @param {Finding[]} findings @param {any} view */
function verdict(findings, view) {
  const problems = findings.filter((finding) => finding.level !== 'note');
  const up = view.nodes.filter((/** @type {any} */ node) => node.alive).length;
  const nodes =
    up === view.nodes.length
      ? `${up === 1 ? 'The node is' : `All ${up} nodes are`} running, and no replica is out of sync.`
      : `Nodes running: ${up} of ${view.nodes.length}.`;
  return h(
    'section',
    { class: `verdict ${problems[0]?.level ?? 'well'}`, 'aria-label': 'Cluster health' },
    h(
      'h2',
      null,
      problems.length ? (problems[0]?.level === 'bad' ? 'Action required' : 'Cluster degraded') : 'Cluster healthy',
    ),
    problems.length ? null : h('p', null, nodes),
    findings.length > 0 &&
      h(
        'ul',
        null,
        findings.map(({ level: grade, summary, advice }) =>
          h('li', { class: grade }, h('b', null, summary), h('span', null, advice)),
        ),
      ),
  );
}

/** @param {string} name @param {string} value @param {import('../lib/dom.js').Child} more @param {string} [href] */
const tile = (name, value, more, href) =>
  h(href ? 'a' : 'div', { class: 'tile', href }, h('span', null, name), h('b', null, value), h('small', null, more));

const LONGEST = COLUMNS.filter(({ name }) =>
  ['Name', 'Replicas', 'State', 'Ready', 'Unacked', 'Incoming', 'Deliver / get', 'Consumers'].includes(name),
);

/** Message counters, in the order of a message's lifecycle. @type {[string, string][]} */
const FLOWS = [
  ['publish', 'Published'],
  ['confirm', 'Confirmed'],
  ['deliver_get', 'Delivered'],
  ['ack', 'Acknowledged'],
  ['redeliver', 'Redelivered'],
  ['get_empty', 'Get (empty)'],
  ['return_unroutable', 'Unroutable (returned)'],
  ['drop_unroutable', 'Unroutable (dropped)'],
];
/** @type {[string, string][]} */
const CHURN = [
  ['connection_created', 'Connections opened'],
  ['channel_created', 'Channels opened'],
  ['queue_created', 'Queues created'],
  ['queue_deleted', 'Queues deleted'],
];

export default () => ({
  title: 'Overview',
  load: async (/** @type {(part: any) => void} */ render) => {
    /** @type {any} */
    const known = {};
    const part = (/** @type {Promise<any>} */ answer) =>
      answer.then((result) => {
        Object.assign(known, result);
        render(known);
      });
    // Render each part as soon as it arrives.
    await Promise.all([
      part(look()),
      may.watch() && part(or(get('archive'), null).then((archive) => ({ archive }))),
      part(
        get('overview', {
          ...samples('lengths', 'msg_rates'),
          exclude_streams: true,
          columns: 'queue_totals,message_stats,object_totals,churn_rates',
        }).then((overview) => ({ overview })),
      ),
      part(
        get('queues', {
          page: 1,
          page_size: 5,
          sort: 'messages_ready',
          sort_reverse: true,
          exclude_streams: true,
          columns: FIELDS.join(','),
        }).then(({ items }) => ({ longest: items.filter((/** @type {any} */ queue) => queue.messages_ready) })),
      ),
      may.watch() &&
        part(
          or(
            get('nodes', {
              columns: 'name,alive,leads,drained,mem_used,disk_free,uptime,sockets_used,alarms,zone',
            }),
            [],
          ).then((nodes) => ({ nodes })),
        ),
    ]);
    return known;
  },
  show: (/** @type {any} */ { findings, view, overview, archive, longest = [], nodes = [] }) => [
    view
      ? verdict(findings, view)
      : h('section', { class: 'verdict looking' }, h('h2', null, 'Checking cluster health…'), h('p', null, '\u00a0')),
    overview && numbers(overview, archive),
    archive?.enabled && archiveSection(archive),
    longest.length > 0 && [
      h(
        'div',
        { class: 'heading' },
        h('h2', null, 'Longest queues'),
        h('a', { href: to(['queues'], { sort: 'messages_ready', desc: 1 }) }, 'All queues'),
      ),
      table('Longest queues', LONGEST, longest, ''),
    ],
    nodes.length > 0 && [
      h('div', { class: 'heading' }, h('h2', null, 'Nodes'), h('a', { href: to(['cluster']) }, 'Cluster diagram')),
      h('div', { class: 'nodes' }, nodes.map(card)),
    ],
  ],
});

/** The proof of the latest point, and the stalled queues. @param {any} archive */
function archiveSection({ proof, latest_at: latest, stalled = [], stalled_queues: stalledCount }) {
  const lines = [
    !proof && 'No restore proof yet.',
    proof?.error && `The restore proof failed for ${proof.point}: ${proof.error}`,
    proof &&
      !proof.error &&
      `The restore proof passed for ${proof.point}; ${proof.verified_queues} of ${proof.queues} queues verified.`,
    stalledCount > 0 && latest && `Stalled queues: ${stalledCount}. All others are restorable up to ${latest}.`,
    ...stalled.map(
      (/** @type {any} */ it) => `${it.name} in ${it.vhost} is stalled at ${it.restorable_at ?? 'its first upload'}.`,
    ),
  ];
  return h(
    'section',
    { 'aria-label': 'Archive' },
    h('div', { class: 'heading' }, h('h2', null, 'Archive')),
    lines.filter(Boolean).map((line) => h('p', null, line)),
  );
}

/** @param {any} overview @param {any} archive */
function numbers({ queue_totals: totals, message_stats: stats, object_totals: objects, churn_rates: churn }, archive) {
  const now = (/** @type {string} */ name) => perSecond(stats[`${name}_details`].rate);
  const all = (/** @type {any} */ of, /** @type {[string, string][]} */ rows) =>
    rows.map(
      ([key, name]) =>
        /** @type {[string, string]} */ ([name, `${number(of[key])} (${perSecond(of[`${key}_details`].rate)})`]),
    );
  return [
    h(
      'div',
      { class: 'tiles' },
      tile(
        'Ready',
        number(totals.messages_ready),
        'awaiting delivery',
        to(['queues'], { sort: 'messages_ready', desc: 1 }),
      ),
      tile(
        'Unacked',
        number(totals.messages_unacknowledged),
        'awaiting consumer ack',
        to(['queues'], { sort: 'messages_unacknowledged', desc: 1 }),
      ),
      tile('Publish rate', now('publish'), `${number(stats.publish)} published`),
      tile('Delivery rate', now('deliver_get'), `${number(stats.deliver_get)} delivered`),
      tile('Queues', number(objects.queues), count(objects.exchanges, 'exchange'), to(['queues'])),
      objects.streams > 0 &&
        tile('Streams', number(objects.streams), count(objects.stream_partitions, 'partition'), to(['streams'])),
      tile(
        'Connections',
        number(objects.connections),
        [
          `${count(objects.channels, 'channel')}, `,
          h('span', { class: 'nowrap' }, count(objects.consumers, 'consumer')),
        ],
        to(['connections']),
      ),
      archive?.enabled && tile('Archive', age(archive.restorable_age_seconds), 'since the restorable point'),
    ),
    messages(totals, stats),
    h(
      'details',
      { class: 'card' },
      h('summary', null, 'Message and churn statistics since the nodes started'),
      facts(...all(stats, FLOWS), ...all(churn, CHURN)),
    ),
  ];
}

/** @param {any} node */
function card(node) {
  const [tone, state] = nodeState(node);
  return h(
    'a',
    { class: 'node', href: to(['node', node.name]) },
    h('b', null, node.name, node.zone && h('small', null, ` ${node.zone}`)),
    h('span', { class: `tag ${tone}` }, state),
    h(
      'dl',
      null,
      [
        ['Leaders', number(node.leads)],
        ['Connections', number(node.sockets_used)],
        ['Memory', bytes(node.mem_used)],
        ['Disk free', bytes(node.disk_free)],
        ['Uptime', node.uptime ? span(node.uptime / 1000) : '–'],
      ].map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))),
    ),
  );
}
