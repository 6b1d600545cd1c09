// One consumer group: its offsets, lag and members.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { count, moment, number } from '../lib/format.js';
import { facts, table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may, readOnly } from '../lib/who.js';
import { topics, totalLag } from './groups.js';

/** @type {import('../lib/list.js').Column[]} */
const MEMBERS = [
  { name: 'Member', small: true, show: (row) => h('code', null, row.id) },
  { name: 'Protocol', show: (row) => row.protocol },
  { name: 'Assigned streams', text: true, show: (row) => row.streams.join(', ') || 'none' },
];

/** @param {string} vhost @returns {import('../lib/list.js').Column[]} */
const partitionColumns = (vhost) => [
  { name: 'Stream', small: true, show: (row) => h('a', { href: to(['queue', vhost, row.stream]) }, row.stream) },
  { name: 'Topic', show: (row) => h('a', { href: to(['stream', vhost, row.topic]) }, row.topic) },
  { name: 'Partition', number: true, show: (row) => number(row.partition) },
  { name: 'Offset', number: true, small: true, show: (row) => number(row.offset) },
  { name: 'Start', number: true, show: (row) => number(row.start) },
  { name: 'End', number: true, show: (row) => number(row.end) },
  { name: 'Lag', number: true, small: true, show: (row) => number(row.lag) },
  { name: 'Stored', show: (row) => (row.stored_at === null ? '–' : moment(row.stored_at)) },
];

/** The API's form of a reset's target. @param {string} kind @param {string} text */
function target(kind, text) {
  if (kind === 'offset') {
    if (!/^\d+$/.test(text)) throw new Error('Enter the offset as a whole number.');
    return { offset: Number(text) };
  }
  if (kind === 'time') {
    if (!/^\d{4}-/.test(text) || Number.isNaN(Date.parse(text))) {
      throw new Error('Enter a time such as 2030-01-31T08:00:00Z.');
    }
    return { time: Date.parse(text) };
  }
  return kind;
}

/** @param {string} where @param {any} group */
const reset = (where, group) =>
  dialog.ask({
    title: `Reset the offsets of ${group.name}`,
    about: h('p', null, 'The group’s consumers continue at the new offsets. They read messages again, or skip them.'),
    fields: [
      { name: 'topic', label: 'Topic', kind: 'select', options: [['', 'All topics'], ...topics(group)] },
      { name: 'kind', label: 'Reset to', kind: 'select', options: ['earliest', 'latest', 'offset', 'time'] },
      { name: 'value', label: 'Offset or time', hint: 'Such as 1500 or 2030-01-31T08:00:00Z', code: true },
    ],
    verb: 'Reset offsets',
    danger: true,
    done: () => `Offsets of ${group.name} reset`,
    act: async ({ topic, kind, value }) => {
      await ask('POST', `${where}/reset`, { body: { to: target(kind, value ?? ''), topic: topic || null } });
    },
  });

/** @param {string} where @param {any} group */
const remove = (where, group) =>
  dialog.destroy({
    title: `Delete consumer group ${group.name}?`,
    consequences: h('p', null, `Its offsets in ${count(topics(group).length, 'topic')} will be permanently deleted.`),
    name: group.name,
    verb: 'Delete group',
    done: `Consumer group ${group.name} deleted`,
    act: async () => {
      await ask('DELETE', where);
      location.hash = to(['groups']);
    },
  });

/** @param {string} where @param {any} group */
function actions(where, group) {
  if (!may.use(group.vhost)) return readOnly();
  const disabled = group.members.length > 0;
  const title = disabled ? 'Stop the group’s consumers first.' : null;
  return h(
    'div',
    { class: 'acts' },
    h('button', { disabled, title, onclick: () => reset(where, group) }, 'Reset offsets…'),
    h('button', { class: 'risky apart', disabled, title, onclick: () => remove(where, group) }, 'Delete…'),
  );
}

/** @param {string} vhost @param {string} name */
export default function group(vhost, name) {
  const where = path`consumer-groups/${vhost}/${name}`;
  return {
    title: name,
    load: () => get(where),
    show: (/** @type {any} */ one) => [
      actions(where, one),
      h(
        'div',
        { class: 'card' },
        facts(['Virtual host', vhost], ['Lag', totalLag(one)], ['Members', number(one.members.length)]),
      ),
      h('h2', null, 'Partitions'),
      table('Partitions', partitionColumns(vhost), one.partitions, 'No stored offsets.'),
      h('h2', null, 'Members'),
      table('Members', MEMBERS, one.members, 'No active members.'),
    ],
  };
}
