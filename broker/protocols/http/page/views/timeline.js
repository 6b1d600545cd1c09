// Recent cluster events and the changes that users made.

import { get } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { clock, moment } from '../lib/format.js';
import { list, local } from '../lib/list.js';

/** The text of an event. A change consists of a verb and a URL-encoded API path. @param {any} note */
function describe(note) {
  if (note.kind !== 'change') return note.says;
  const verb = note.says.slice(0, note.says.lastIndexOf(' '));
  const parts = note.says
    .slice(verb.length + 1)
    .split('/')
    .map((/** @type {string} */ part) => {
      try {
        return decodeURIComponent(part);
      } catch {
        return part;
      }
    });
  return [h('b', null, note.by), ` ${verb} `, h('code', null, parts.join(' › '))];
}

export default () => ({
  title: 'Timeline',
  load: async () => local(await get('timeline'), {}, (note) => `${note.kind} ${note.by ?? ''} ${note.says}`),
  show: (/** @type {any} */ answer) => [
    h(
      'p',
      { class: 'none' },
      'Node state changes, leader changes, alarms, policy updates and changes made by users. Each node keeps its last 1000 events in memory; see the logs for older events.',
    ),
    list({
      of: 'events',
      columns: [
        {
          name: 'Time',
          small: true,
          show: (row) => [clock(row.at), ' ', h('small', { class: 'zero' }, moment(row.at))],
        },
        {
          name: 'Type',
          show: (row) =>
            h('span', { class: `tag ${row.kind === 'alarm' || / is down/.test(row.says) ? 'bad' : ''}` }, row.kind),
        },
        { name: 'Event', small: true, text: true, show: describe },
      ],
      answer,
      key: (row) => `${row.at} ${row.says}`,
      empty: 'No events since the nodes started.',
    }),
  ],
});
