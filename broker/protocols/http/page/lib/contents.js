// The dialogs that move and delete chosen messages of a queue.

import { ask, get, path } from './api.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { count, plural } from './format.js';

/** @typedef {{vhost: string, name: string}} Queue */

/** The number of queue names that are suggested as destinations. */
const SUGGESTED = 200;

/**
 * Sends the request, and removes the processed IDs from `ids`. Fails if any remain, so that the dialog stays open
 * and a retry concerns only those.
 * @param {Queue} queue
 * @param {Set<string>} ids
 * @param {string} [target] omitted to delete the messages
 */
async function remove({ vhost, name }, ids, target) {
  const [action, verb] = target === undefined ? ['delete', 'deleted'] : ['move', 'moved'];
  const body = { ids: [...ids], to: target };
  const { done, failed } = await ask('POST', path`queues/${vhost}/${name}/messages/${action}`, { body });
  for (const id of done) ids.delete(id);
  const reasons = Object.entries(failed).map(([id, why]) => `${id}: ${why}`);
  if (!reasons.length) return;
  window.dispatchEvent(new Event('changed'));
  const summary = `${count(done.length, 'message')} ${verb}, ${count(reasons.length, 'message')} not ${verb}:`;
  throw new Error([summary, ...reasons.slice(0, 10)].join('\n'));
}

/** "message 7-12", "3 messages". @param {Set<string>} ids */
const described = (ids) => (ids.size === 1 ? `message ${[...ids][0]}` : count(ids.size, 'message'));

/**
 * The field for the destination of a move, which suggests the other queues of the virtual host.
 * @param {Queue} queue
 * @returns {Promise<import('./dialog.js').Field>}
 */
export async function destinationField(queue) {
  const query = { columns: 'name', disable_stats: true, page: 1, page_size: SUGGESTED };
  const known = await get(path`queues/${queue.vhost}`, query).catch(() => ({ items: [] }));
  return {
    name: 'to',
    label: 'Destination queue',
    required: true,
    options: known.items
      .map((/** @type {any} */ row) => row.name)
      .filter((/** @type {string} */ name) => name !== queue.name),
    hint: 'An existing queue in the same virtual host.',
  };
}

/** @param {Queue} queue @param {Set<string>} ids */
export async function moveChosen(queue, ids) {
  const { size } = ids;
  dialog.ask({
    title: `Move ${described(ids)}`,
    about: h('p', null, `A message is removed from ${queue.name} once the destination queue has confirmed its copy.`),
    fields: [await destinationField(queue)],
    verb: `Move ${plural(size, 'message')}`,
    done: ({ to }) => `${count(size, 'message')} moved to ${to}`,
    act: ({ to }) => remove(queue, ids, to),
  });
}

/** @param {Queue} queue @param {Set<string>} ids */
export function deleteChosen(queue, ids) {
  const { size } = ids;
  dialog.ask({
    title: `Delete ${described(ids)}?`,
    about: h(
      'p',
      null,
      h('b', null, count(size, 'message')),
      ` will be permanently deleted from ${queue.name}, without dead-lettering.`,
    ),
    verb: `Delete ${plural(size, 'message')}`,
    danger: true,
    done: () => `${count(size, 'message')} deleted`,
    act: () => remove(queue, ids),
  });
}
