// The replicas of a queue: role, state and advice for each, and a compact indicator for lists.

import { h, s } from './dom.js';
import { bytes, count, span } from './format.js';

/** @typedef {'in sync' | 'trailing' | 'out of sync' | 'down'} State */
/** @typedef {{state: State, detail: string, advice?: string, progress?: number}} Status */
/** @typedef {Status & {node: string, role: 'leader' | 'mirror'}} Replica */

/**
 * @param {any} queue a queue as the API returns it
 * @param {string[]} [down] names of the nodes that are down
 * @returns {Replica[]}
 */
export const replicas = (queue, down = []) =>
  [queue.leader, ...(queue.mirrors ?? [])]
    .filter(Boolean)
    .map((node) => ({ node, role: node === queue.leader ? 'leader' : 'mirror', ...status(queue, node, down) }));

/** @param {any} queue @param {string} node @param {string[]} down @returns {Status} */
function status(queue, node, down) {
  if (down.includes(node)) {
    return { state: 'down', detail: 'The node is down.', advice: `Start ${node}. It will synchronize automatically.` };
  }
  if (node === queue.leader) return { state: 'in sync', detail: 'Accepts publishes and delivers messages.' };
  if (queue.in_sync?.includes(node)) return { state: 'in sync', detail: 'Holds all confirmed messages.' };
  const trailing = queue.trailing?.[node];
  if (trailing) {
    const lag = `Lag: ${count(trailing.messages, 'message')} (${bytes(trailing.bytes)}), ${span(trailing.seconds)}.`;
    return trailing.at_limit
      ? {
          state: 'trailing',
          detail: `${lag} The replica has reached max-lag, so publisher confirms are delayed.`,
          advice: `Check the load on ${node} and its network connection, or raise max-lag in the policy.`,
        }
      : { state: 'trailing', detail: lag };
  }
  const lagging = queue.lagging?.[node];
  if (lagging) {
    const advice = {
      unsynchronised: 'The policy requires manual synchronization: an administrator must click “Synchronize”.',
      syncing: 'Synchronization is in progress. No action is needed.',
      comparing: 'Synchronization is in progress. No action is needed.',
      bypassed: `Check the alarms of ${node}. The replica rejoins when the node recovers or the queue needs it.`,
      unreachable: `Check that ${node} is running and that the leader can reach it.`,
    }[/** @type {string} */ (lagging.state)];
    return {
      state: lagging.state === 'unreachable' ? 'down' : 'out of sync',
      detail: lagging.why,
      advice: advice ?? '',
      progress: lagging.of ? lagging.entry / lagging.of : 0,
    };
  }
  return { state: 'out of sync', detail: queue.leader ? 'Synchronizing.' : 'Waiting for a leader.' };
}

/**
 * One dot per replica: filled if the replica is in sync, and larger for the leader.
 * @param {any} queue
 * @param {string[]} [down] names of the nodes that are down
 */
export function replicaDots(queue, down) {
  const all = replicas(queue, down);
  const step = 13;
  const label = (/** @type {Replica} */ { role, state }) => (role === 'leader' ? role : state);
  const text = all.map((replica) => `${replica.node}: ${label(replica)}`).join(', ') || 'No replicas';
  return h(
    'span',
    { class: 'replicas', title: text },
    s(
      'svg',
      { width: Math.max(1, all.length) * step + 1, height: 14, role: 'img', 'aria-label': text },
      all.length > 1 && s('line', { x1: 7, x2: all.length * step - 6, y1: 7, y2: 7 }),
      all.map((replica, nth) =>
        s('circle', {
          class: label(replica).replaceAll(' ', '-'),
          cx: nth * step + 7,
          cy: 7,
          r: replica.role === 'leader' ? 5 : 4,
        }),
      ),
      !all.length && s('circle', { class: 'down', cx: 7, cy: 7, r: 4 }),
    ),
  );
}
