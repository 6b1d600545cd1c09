// Suspected loss, violated invariants and skipped data, until an administrator acknowledges them.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { moment, number } from '../lib/format.js';
import { table } from '../lib/list.js';
import { may } from '../lib/who.js';

/** @param {any} incident */
const acknowledge = (incident) =>
  dialog.ask({
    title: 'Acknowledge this incident?',
    about: h('p', null, `${incident.text}. Acknowledging removes the incident. It does not restore any data.`),
    verb: 'Acknowledge',
    done: () => 'Incident acknowledged',
    act: () => ask('DELETE', path`incidents/${incident.id}`),
  });

export default () => ({
  title: 'Incidents',
  load: () => get('incidents'),
  show: (/** @type {any} */ { incidents, unanswered }) => [
    h(
      'p',
      { class: 'none' },
      'Nodes record suspected loss, violated invariants and skipped data until an administrator acknowledges them.',
    ),
    unanswered.length > 0 &&
      h('p', { class: 'card bad' }, `The incidents of these nodes are unknown: ${unanswered.join(', ')}`),
    table(
      'Incidents',
      [
        { name: 'Type', show: (row) => h('span', { class: 'tag bad' }, row.kind) },
        { name: 'Node', show: (row) => row.node },
        { name: 'Queue', show: (row) => [row.queue ?? '', row.vhost ? ` in ${row.vhost}` : ''] },
        { name: 'Description', small: true, text: true, show: (row) => row.text },
        { name: 'Count', show: (row) => number(row.count) },
        { name: 'First seen', show: (row) => moment(row.first_at) },
        { name: 'Last seen', show: (row) => moment(row.last_at) },
        {
          name: 'Action',
          small: true,
          show: (row) => may.administrate() && h('button', { onclick: () => acknowledge(row) }, 'Acknowledge…'),
        },
      ],
      incidents,
      'No unacknowledged incidents.',
    ),
  ],
});
