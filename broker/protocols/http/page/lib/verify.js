// The dialog that verifies the replicas of a queue.

import { ask } from './api.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { bytes } from './format.js';

/** The lines for one queue or partition. @param {any} result */
function lines({ partition, replicas, differences }) {
  const prefix = partition === null ? '' : `Partition ${partition}, `;
  return [
    ...replicas.map((/** @type {any} */ { node, state, reason, bytes: read }) =>
      h('li', null, `${prefix}${node}: `, h('b', null, state.replace('-', ' ')), ` (${reason || bytes(read)})`),
    ),
    ...differences.map((/** @type {any} */ { nodes, index, reason }) =>
      h('li', { class: 'bad' }, `${prefix}${nodes.join(' and ')} differ at index ${index}: ${reason}`),
    ),
  ];
}

/** @param {string} vhost @param {string} name */
export const verify = (vhost, name) =>
  dialog.ask({
    title: `Verify the replicas of ${name}`,
    about: h(
      'p',
      null,
      'Each replica reads its whole log from disk, and the replicas are compared. Damaged entries are repaired from other replicas. The queue stays available.',
    ),
    verb: 'Verify',
    act: async (_, more) => {
      const results = await ask('POST', 'verify', { body: { vhost, queues: [name] } });
      more.replaceChildren(h('div', { class: 'difference' }, h('ul', null, results.flatMap(lines))));
      return false;
    },
  });
