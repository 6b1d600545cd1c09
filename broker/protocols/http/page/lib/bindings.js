// The bindings table of queues and exchanges, and the dialogs to add and remove a binding.

import { ask, path } from './api.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { table } from './list.js';
import { to } from './place.js';
import { may } from './who.js';

/** @param {any} given */
export const shownArguments = (given) => {
  const all = Object.entries(given ?? {});
  return all.length ? h('code', null, all.map(([key, value]) => `${key} = ${JSON.stringify(value)}`).join(', ')) : '';
};

/** @param {any} row */
const pathOf = (row) =>
  path`bindings/${row.vhost}/e/${row.source || 'amq.default'}/${row.destination_type === 'queue' ? 'q' : 'e'}/${row.destination}`;

/** @param {any} row */
function unbind(row) {
  dialog.ask({
    title: 'Remove this binding?',
    about: h(
      'p',
      null,
      'Messages published to ',
      h('b', null, row.source),
      ' with the routing key ',
      h('b', null, row.routing_key || '(empty)'),
      ' will no longer be routed to ',
      h('b', null, row.destination),
      '. Messages that are already queued are not affected.',
    ),
    verb: 'Unbind',
    danger: true,
    done: () => 'Binding removed',
    act: () => ask('DELETE', `${pathOf(row)}/${encodeURIComponent(row.properties_key)}`),
  });
}

/**
 * @param {any[]} rows
 * @param {'source' | 'destination'} end the side of the binding to show
 * @param {string} empty
 */
export function bindings(rows, end, empty) {
  const link = (/** @type {any} */ row) =>
    end === 'source' || row.destination_type === 'exchange'
      ? h('a', { href: to(['exchange', row.vhost, row[end]]) }, row[end])
      : h('a', { href: to(['queue', row.vhost, row[end]]) }, row[end]);
  const real = rows.filter((row) => row.source);
  return table(
    end === 'source' ? 'Incoming bindings' : 'Outgoing bindings',
    [
      { name: end === 'source' ? 'Source' : 'Destination', small: true, show: link },
      { name: 'Routing key', small: true, show: (row) => h('code', null, row.routing_key) },
      { name: 'Arguments', show: (row) => shownArguments(row.arguments) },
      {
        name: '',
        small: true,
        number: true,
        show: (row) =>
          may.use(row.vhost) &&
          h(
            'button',
            { class: 'quiet', 'aria-label': `Unbind ${row[end]} ${row.routing_key}`, onclick: () => unbind(row) },
            'Unbind',
          ),
      },
    ],
    real,
    empty,
  );
}

/**
 * @param {string} vhost
 * @param {{source?: string, destination?: string}} known the side that the current view shows
 * @param {string[]} others suggestions for the other side
 */
export const bind = (vhost, { source, destination }, others) =>
  dialog.ask({
    title: destination ? `Add binding to ${destination}` : `Add binding from ${source}`,
    fields: [
      { name: 'other', label: destination ? 'Source exchange' : 'Destination', required: true, options: others },
      !destination && {
        name: 'kind',
        label: 'Destination type',
        kind: 'select',
        options: [
          ['q', 'Queue'],
          ['e', 'Exchange'],
        ],
      },
      {
        name: 'routing_key',
        label: 'Routing key',
        hint: 'For topic exchanges, * matches one word and # matches zero or more words.',
      },
      {
        name: 'arguments',
        label: 'Arguments',
        kind: 'pairs',
        options: [['x-match', 'For headers exchanges: all or any']],
      },
    ],
    verb: 'Bind',
    done: () => 'Binding added',
    act: ({ other, kind = 'q', routing_key, arguments: given }) =>
      ask('POST', path`bindings/${vhost}/e/${source ?? other}/${kind}/${destination ?? other}`, {
        body: { routing_key, arguments: given },
      }),
  });
