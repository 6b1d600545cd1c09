// Checks the cluster's health and lists the problems with advice, the most severe first.

import { ask, get, or } from './api.js';
import { causeOf } from './backlog.js';
import { h } from './dom.js';
import { count, plural } from './format.js';
import { to } from './place.js';
import { may } from './who.js';

/** @typedef {import('./dom.js').Child} Child */
/** @typedef {{level: 'bad' | 'warn' | 'note', summary: Child, advice: Child}} Finding */

/** The alarms of the health model, each with what it says about its node. */
const IMPAIRMENTS = new Map([
  ['slow-disk', 'has a slow disk'],
  ['slow-network', 'has a slow connection'],
  ['unreachable', 'has a broken connection'],
  ['no-lease', 'has no lease'],
  ['cut-off', 'is cut off'],
  ['recovering', 'is recovering'],
]);

/** The cluster as seen by the responding node. Every user can request this. */
export const cluster = () => ask('GET', 'nodes', { headers: { accept: 'application/vnd.warren+json' } });

/** @type {Promise<{view: any, findings: Finding[]}> | null} */
let looking = null;

/** Runs the check and notifies the frame. Concurrent callers share one result. */
export function look() {
  looking ??= now().finally(() => {
    looking = null;
  });
  return looking;
}

/** @param {{alarms?: string[]}} node */
const hasArchiveAlarm = ({ alarms }) => alarms?.some((alarm) => alarm.startsWith('archive:'));

/** The error behind a node's archive alarm, if it is known. @param {any} archive @param {string} name */
const archiveError = (archive, name) =>
  archive?.nodes.find((/** @type {any} */ node) => node.name === name)?.error ?? archive?.conflict ?? archive?.error;

async function now() {
  const [view, unwell, site] = await Promise.all([cluster(), get('unwell'), may.watch() && or(get('standby'), null)]);
  // Alarms are public, so they omit the bucket's error.
  const archive = may.watch() && view.nodes.some(hasArchiveAlarm) ? await or(get('archive'), null) : null;
  const seen = { view, findings: findings(view, unwell.queues, unwell.links, site, archive) };
  window.dispatchEvent(new CustomEvent('health', { detail: seen }));
  return seen;
}

/** @param {any} queues @param {string} order */
const named = ({ count: all, queues }, order) => [
  queues
    .slice(0, 3)
    .map((/** @type {any} */ queue, /** @type {number} */ nth) => [
      nth ? ', ' : '',
      h('a', { href: to(['queue', queue.vhost, queue.name]) }, queue.name),
    ]),
  all > 3 && [
    ' and ',
    h(
      'a',
      { href: to(['queues'], { sort: order, desc: order !== 'leader' || null, streams: true }) },
      count(all - 3, 'other'),
    ),
  ],
  '. ',
];

/** Findings for a site that is a standby or has one. @param {any} site @returns {Finding[]} */
function standby({ role, other, lag, problems }) {
  if (role === 'stepped-down') {
    const advice =
      'The standby site is taking over. If the standby is lost, run “warren standby take-over --force” on this site.';
    return [{ level: 'bad', summary: 'This site has stepped down and is not serving clients', advice }];
  }
  if (problems.length)
    return [
      { level: 'warn', summary: `Replication between this site and ${other.name} is interrupted`, advice: problems[0] },
    ];
  if (!lag) return [];
  const unknown = lag.unknown ? ` The lag of ${count(lag.unknown, 'queue')} is unknown.` : '';
  const advice = `A standby does not serve clients. Replication lag: ${count(lag.messages, 'message')}.${unknown}`;
  return [{ level: lag.unknown ? 'warn' : 'note', summary: `This site is the standby of ${other.name}`, advice }];
}

/** "1 queue has", "2 queues have". @param {{count: number}} queues */
const queuesHave = (queues) => count(queues.count, 'queue has', 'queues have');

/**
 * @param {any} view @param {any} unwell @param {any[]} broken disconnected links @param {any} site
 * @param {any} archive @returns {Finding[]}
 */
function findings(view, unwell, broken, site, archive) {
  const found = site ? standby(site) : [];
  const add = (/** @type {Finding['level']} */ level) => (/** @type {Child} */ summary, /** @type {Child} */ advice) =>
    found.push({ level, summary, advice });
  const bad = add('bad');
  const warn = add('warn');
  const note = add('note');
  const nodes = /** @type {any[]} */ (view.nodes);
  const down = nodes.filter((node) => !node.alive).map((node) => node.name);
  if (view.outage) bad(`${view.answered_by} is not serving clients`, view.outage);
  if (unwell.down?.count) {
    bad(`${queuesHave(unwell.down)} no leader`, [
      named(unwell.down, 'leader'),
      down.length
        ? `Clients are blocked until an in-sync replica is available. Start ${down.join(' or ')}.`
        : 'Open a queue to see the cause.',
    ]);
  }
  if (unwell.short?.count) {
    bad(`${queuesHave(unwell.short)} too few in-sync replicas`, [
      named(unwell.short, 'state'),
      `Publishers are blocked. Start ${down.join(' and ') || 'more nodes'}, or lower min-in-sync in the policy.`,
    ]);
  }
  for (const node of nodes) {
    for (const alarm of node.alarms ?? []) {
      const [kind, more] = alarm.split(/: ?/, 2);
      if (kind === 'memory')
        bad(
          `Memory alarm on ${node.name}`,
          'Publishers are blocked on all nodes. Let consumers catch up, or purge messages that are not needed.',
        );
      else if (kind === 'disk')
        bad(
          `Disk space alarm on ${node.name}`,
          'Publishers are blocked on all nodes. Free up space on the disk with the data directory, or consume or purge messages.',
        );
      else if (kind === 'incidents')
        bad(
          h('a', { href: to(['incidents']) }, `Unacknowledged incidents on ${node.name}`),
          'The node suspects data loss, found a violated invariant, or skipped unreadable data. Review and acknowledge each incident.',
        );
      else if (kind === 'standby-stalled')
        bad(`Standby replication is stalled on ${node.name}`, `A takeover would lose data: ${more}.`);
      else if (kind === 'archive')
        warn(`Archiving fails on ${node.name}`, `Cause: ${archiveError(archive, node.name) ?? more}.`);
      else if (kind === 'max-lag')
        warn(
          'Publishers are throttled by backup lag',
          `${more ? `${more}. ` : ''}Check the load on the backup node, or raise max-lag in the policy.`,
        );
      else if (kind === 'cpu-starvation')
        warn(`${node.name} is short of CPU time`, `${more}. Check its CPU limit and the other load on its host.`);
      else if (IMPAIRMENTS.has(kind))
        warn(`${node.name} ${IMPAIRMENTS.get(kind)}`, `${more}. Healthier nodes take over its queues where they can.`);
      // A site that has stepped down has one finding for all its nodes.
      else if (kind !== 'stepped-down') warn(`Alarm on ${node.name}: ${alarm}`, 'See the node’s log for details.');
    }
  }
  for (const name of down) {
    warn(
      h('span', null, h('a', { href: to(['node', name]) }, name), ' is down'),
      'Start the node. Its replicas will synchronize automatically. If the node is permanently lost, remove it from the cluster on its page.',
    );
  }
  if (unwell.unclean?.count) {
    warn(`${count(unwell.unclean.count, 'queue')} may have lost messages`, [
      named(unwell.unclean, 'unclean'),
      'An out-of-sync replica was promoted to leader. Open a queue to review and acknowledge the possible loss.',
    ]);
  }
  if (unwell.damaged?.count) {
    warn(`${queuesHave(unwell.damaged)} a damaged replica`, [
      named(unwell.damaged, 'state'),
      'The node repairs it from an intact replica. Open a queue to see the node, and replace its disk.',
    ]);
  }
  if (unwell.behind?.count && !view.outage) {
    warn(`${queuesHave(unwell.behind)} an out-of-sync replica`, [
      named(unwell.behind, 'lagging'),
      down.length
        ? `Synchronization resumes when ${down.join(' and ')} ${plural(down.length, 'is', 'are')} running again.`
        : 'Replicas normally synchronize automatically. Open a queue to see whether action is needed.',
    ]);
  }
  for (const setting of view.ignored_settings ?? []) warn('A setting has no effect', setting);
  for (const shortage of view.unsatisfiable_policies ?? [])
    warn(h('a', { href: to(['policies']) }, 'A policy cannot be satisfied'), shortage);
  for (const [cause, queues] of Object.entries(unwell.backed_up ?? {})) {
    const { one, many, advice } = causeOf(cause);
    warn(count(queues.count, `queue ${one}`, `queues ${many}`), [named(queues, 'messages'), advice]);
  }
  if (broken.length) {
    const [first] = broken;
    warn(
      h('a', { href: to(['links']) }, `${count(broken.length, 'link')} cannot connect`),
      `${first.name}: ${first.last_error ?? 'see “Links and sites” for details'}`,
    );
  }
  const versions = [...new Set(nodes.map((node) => node.version).filter(Boolean))];
  if (versions.length > 1)
    note(
      `Nodes run different versions: ${versions.join(', ')}`,
      'Upgrade the remaining nodes to complete the rolling upgrade.',
    );
  for (const node of nodes.filter((node) => node.drained && node.alive)) {
    note(
      h('span', null, h('a', { href: to(['node', node.name]) }, node.name), ' is drained'),
      'The node hosts no queue leaders until an administrator undrains it.',
    );
  }
  const order = { bad: 0, warn: 1, note: 2 };
  return found.sort((a, b) => order[a.level] - order[b.level]);
}
