// The partitions of a queue, with the leader, replicas and message counts of each.

import { h } from './dom.js';
import { bytes, number, perSecond } from './format.js';
import { table } from './list.js';
import { to } from './place.js';
import { replicaDots } from './replicas.js';

/** @param {any} row */
const state = (row) => {
  const isHolding = row.holds_groups && row.state === 'running';
  const tone = row.state === 'down' ? 'bad' : row.state === 'running' && !isHolding ? 'well' : 'warn';
  return h('span', { class: `tag ${tone}`, title: row.why }, isHolding ? 'holding groups' : row.state);
};

/** @param {any[]} partitions as the API returns them */
export const partitionTable = (partitions) =>
  table(
    'Partitions',
    [
      { name: 'Partition', small: true, show: (row) => String(row.partition) },
      {
        name: 'Leader',
        small: true,
        show: (row) => (row.leader ? h('a', { href: to(['node', row.leader]) }, row.leader) : '–'),
      },
      { name: 'Replicas', show: replicaDots },
      { name: 'State', small: true, show: state },
      { name: 'Ready', number: true, small: true, show: (row) => number(row.ready) },
      { name: 'Unacked', number: true, show: (row) => number(row.unacked) },
      { name: 'Size', number: true, show: (row) => bytes(row.bytes) },
      { name: 'Incoming', number: true, show: (row) => perSecond(row.rates.publish) },
      { name: 'Deliver / get', number: true, show: (row) => perSecond(row.rates.deliver) },
    ],
    partitions,
    '',
  );
