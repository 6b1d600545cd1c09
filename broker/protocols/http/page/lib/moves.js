// The dialogs that move or redrive the ready messages of a queue.

import { ask, path } from './api.js';
import { destinationField } from './contents.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { count } from './format.js';

/** @typedef {{vhost: string, name: string, messages_ready: number, consumers: number, paused?: any}} Queue */

const GUARANTEE =
  'A message is removed only after its destination has stored it. The move stops at the destination’s length limit, and the other messages stay here in order. Keep this dialog open until it ends.';

/** @param {Queue} queue */
const consumerWarning = ({ consumers, paused }) =>
  consumers > 0 &&
  !paused &&
  h('p', null, 'This queue has consumers, which may also receive a message that is being moved. Pause it first.');

/**
 * Repeats the request while it runs out of time and the dialog is open. The dialog stays open if messages remain.
 * @param {Queue} queue
 * @param {'move' | 'redrive'} route
 * @param {{to: string | null, count?: number | null}} body
 * @param {HTMLElement} progress
 */
async function run({ vhost, name }, route, body, progress) {
  const outcome = route === 'move' ? `moved to ${body.to}` : 'redriven';
  let total = 0;
  progress.replaceChildren();
  for (;;) {
    const { moved, left, more } = await ask('POST', path`queues/${vhost}/${name}/${route}`, { body });
    total += moved;
    const summary = `${count(total, 'message')} ${outcome}`;
    const remaining = Object.values(left).reduce((sum, many) => sum + many, more);
    if (remaining === 0) return dialog.say(summary);
    const reasons = Object.entries(left).map(([why, many]) => `${count(many, 'message')} not moved: ${why}`);
    if (more > 0) reasons.push(`${count(more, 'message')} not examined yet`);
    const items = reasons.map((reason) => h('li', null, reason));
    progress.replaceChildren(
      h('div', { class: 'difference', role: 'status' }, h('p', null, h('b', null, summary)), h('ul', null, items)),
    );
    window.dispatchEvent(new Event('changed'));
    if (more === 0 || moved === 0 || !progress.isConnected) return false;
    body = { ...body, count: remaining };
  }
}

/** Moves the ready messages to another queue, unchanged. @param {Queue} queue */
export async function moveAll(queue) {
  dialog.ask({
    title: `Move messages from ${queue.name}`,
    about: [h('p', null, `All ready messages are moved. ${GUARANTEE}`), consumerWarning(queue)],
    fields: [await destinationField(queue)],
    verb: 'Move messages',
    act: ({ to }, progress) => run(queue, 'move', { to }, progress),
  });
}

/** Returns dead-lettered messages to their original queues. @param {Queue} queue */
export function redrive(queue) {
  dialog.ask({
    title: `Redrive dead letters from ${queue.name}`,
    about: [
      h(
        'p',
        null,
        'Each message is returned in its original form to the queue that first dead-lettered it. Fix the cause first.',
      ),
      h('p', null, GUARANTEE),
      consumerWarning(queue),
    ],
    fields: [
      { name: 'count', label: 'Maximum number of messages', kind: 'number', value: queue.messages_ready },
      { name: 'to', label: 'Destination queue', hint: 'Leave empty to return each message to its original queue.' },
    ],
    verb: 'Redrive',
    act: ({ count: limit, to }, progress) => run(queue, 'redrive', { count: limit, to: to || null }, progress),
  });
}
