// The causes of backlogs, and the labels that lists show for them.

import { h } from './dom.js';

/** @typedef {{label: string, title: string, one: string, many: string, advice: string}} Cause */

/** The API's causes. `one` and `many` continue "1 queue" and "2 queues". @type {Record<string, Cause>} */
const CAUSES = {
  unavailable: {
    label: 'unavailable',
    title: 'The queue is unavailable',
    one: 'is unavailable',
    many: 'are unavailable',
    advice: 'Open a queue to see the cause.',
  },
  paused: {
    label: 'paused',
    title: 'Deliveries are paused',
    one: 'is paused',
    many: 'are paused',
    advice: 'Consumers receive no messages until you resume the queue.',
  },
  'poison-message': {
    label: 'poison message',
    title: 'Poison message',
    one: 'has a poison message',
    many: 'have poison messages',
    advice: 'Consumers requeue a message repeatedly. Open a queue to move or delete the message.',
  },
  'no-consumer': {
    label: 'no consumer',
    title: 'No consumer',
    one: 'grows without a consumer',
    many: 'grow without consumers',
    advice: 'Start the consuming application, or limit the length in a policy.',
  },
  'stuck-consumer': {
    label: 'stuck consumer',
    title: 'Stuck consumer',
    one: 'has a stuck consumer',
    many: 'have stuck consumers',
    advice: 'A client holds messages without acknowledging them. Open a queue to find the client.',
  },
  'stuck-active-consumer': {
    label: 'stuck active consumer',
    title: 'Stuck single active consumer',
    one: 'has a stuck single active consumer',
    many: 'have stuck single active consumers',
    advice: 'The other consumers wait until its connection closes. Open a queue to find the client.',
  },
  'no-matching-consumer': {
    label: 'no matching consumer',
    title: 'No matching consumer',
    one: 'has messages that match no selector',
    many: 'have messages that match no selector',
    advice: 'Add a consumer whose selector matches the messages, or move or delete them.',
  },
  'blocked-dead-letters': {
    label: 'blocked dead letters',
    title: 'Blocked dead letters',
    one: 'cannot transfer its dead letters',
    many: 'cannot transfer their dead letters',
    advice: 'Check that the dead-letter exchange routes to a queue that is available and not full.',
  },
  'slow-consumers': {
    label: 'slow consumers',
    title: 'Slow consumers',
    one: 'has slow consumers',
    many: 'have slow consumers',
    advice: 'Messages arrive faster than they are processed. Add consumers, or open a queue to see its forecast.',
  },
};

/** Stands in for a cause that a node of a later release reports. @type {Cause} */
const OTHER = {
  label: 'backlog',
  title: 'Messages are waiting',
  one: 'has a backlog',
  many: 'have backlogs',
  advice: 'Open a queue to see the cause.',
};

/** @param {string} name */
export const causeOf = (name) => CAUSES[name] ?? OTHER;

/** The label of a queue's backlog, or null if it has none. @param {any} queue */
export function backlogTag({ paused, backlog }) {
  const cause = paused ? 'paused' : backlog?.cause;
  if (!cause) return null;
  const { label, title } = causeOf(cause);
  return h(
    'span',
    { class: paused || backlog.needs_attention ? 'tag warn' : 'tag', title: paused ? `Paused by ${paused.by}` : title },
    label,
  );
}
