// The imbalance of the cluster, and the operations that move replicas: rebalancing and decommissioning.

import { ask, get, or, path } from './api.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { bytes, count, number } from './format.js';
import { table } from './list.js';
import { may } from './who.js';

/** The response of `/api/balance`, or `null` if the user may not read it. */
export const balance = async () => (may.watch() ? or(get('balance'), null) : null);

/** @type {import('./dialog.js').Field} */
const BANDWIDTH = {
  name: 'bandwidth',
  label: 'Bandwidth limit (MiB/s)',
  hint: 'Per sending node. Leave it empty to use the limit in the nodes’ configuration.',
};

/** @param {Record<string, any>} values */
function limit({ bandwidth }) {
  if (!bandwidth.trim()) return {};
  if (!(Number(bandwidth) > 0)) throw new Error('The bandwidth limit must be a positive number.');
  return { bandwidth: Math.ceil(Number(bandwidth) * 2 ** 20) };
}

/** @param {any[]} moves */
const moveTable = (moves) =>
  table(
    'Moves',
    [
      { name: 'Queue', small: true, show: (row) => row.queue },
      { name: 'Leader', small: true, show: (row) => (row.from === row.to ? '–' : `${row.from} → ${row.to}`) },
      { name: 'New replicas', small: true, show: (row) => row.add?.join(', ') ?? '–' },
      { name: 'Old replicas', show: (row) => row.drop?.join(', ') ?? '–' },
    ],
    moves.slice(0, 8),
    '',
  );

async function rebalance() {
  /** @type {any[]} */
  const moves = await get('balance/plan');
  if (!moves.length) {
    dialog.say('Replicas and leaders are as balanced as policies and zones allow');
    return;
  }
  const copied = moves.reduce((sum, move) => sum + (move.bytes ?? 0), 0);
  dialog.ask({
    title: 'Rebalance the cluster?',
    about: [
      h(
        'p',
        null,
        `${count(moves.length, 'queue')} will move, which copies about ${bytes(copied)}. Old replicas are dropped only after the new ones are in sync. Clients stay connected.`,
      ),
      moveTable(moves),
    ],
    fields: [BANDWIDTH],
    verb: 'Rebalance',
    done: () => 'Rebalancing started',
    act: (values) => ask('POST', 'balance/rebalance', { body: limit(values) }),
  });
}

/** @param {string} name */
export const decommission = (name) =>
  dialog.ask({
    title: `Decommission ${name}?`,
    about: h(
      'p',
      null,
      'All replicas and leaders move to other nodes. The node then disconnects its clients, stops, and is removed permanently. Its exclusive and transient queues are deleted.',
    ),
    fields: [BANDWIDTH],
    verb: 'Decommission node',
    danger: true,
    done: () => `Decommissioning ${name}`,
    act: (values) => ask('POST', 'balance/decommission', { body: { nodes: [name], ...limit(values) } }),
  });

/**
 * A running operation.
 * @param {string} text
 * @param {[number, number]} progress how much is done, and of how much
 * @param {string} label of the button that cancels it
 * @param {() => Promise<any>} cancel
 */
const operation = (text, [value, max], label, cancel) =>
  h(
    'div',
    { class: 'acts' },
    h('span', { role: 'status' }, text),
    h('progress', { value, max: Math.max(max, 1), 'aria-label': text }),
    may.administrate() && h('button', { onclick: () => dialog.run(cancel, 'Cancelled') }, label),
  );

/** @param {any} row */
export const decommissioning = ({ node, replicas, remaining, blocked }) =>
  operation(
    `Decommissioning ${node}: ${count(remaining, 'replica')} left${blocked ? `. Blocked: ${blocked}` : ''}`,
    [replicas - remaining, replicas],
    'Cancel decommissioning',
    () => ask('DELETE', path`nodes/${node}/drain`),
  );

/** @param {any} row */
function rebalancing({ done, active, waiting, skipped }) {
  const all = done + active + waiting + skipped;
  return operation(
    `Rebalancing: moved ${number(done)} of ${count(all, 'queue')}`,
    [done + skipped, all],
    'Cancel rebalance',
    () => ask('DELETE', 'balance/rebalance'),
  );
}

/** The imbalance, and the operations in progress. @param {any} view */
export function balanceSection(view) {
  const isRunning = view.rebalance?.state === 'running';
  const measures = Object.entries(view.imbalance).map(([name, value]) => `${name} ${Math.round(value * 100)}%`);
  return [
    h(
      'div',
      { class: 'acts' },
      may.administrate() &&
        h('button', { disabled: isRunning, onclick: () => dialog.run(rebalance, '') }, 'Rebalance…'),
      h(
        'span',
        { class: 'none', title: 'The largest deviation of a node from the mean' },
        `Imbalance: ${measures.join(', ')}`,
      ),
    ),
    view.displaced > 0 &&
      h('p', { class: 'none' }, `Leaders that a fault, a restart or a drain has displaced: ${view.displaced}`),
    isRunning && rebalancing(view.rebalance),
    view.decommissions.map(decommissioning),
    view.lost.map((/** @type {string} */ name) =>
      h('p', { class: 'none' }, `${name} stays down, so its replicas are rebuilt on other nodes.`),
    ),
    view.moves.length > 0 && moveTable(view.moves),
  ];
}
