// The trace of one message, looked up by its message ID.

import { get, path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { clock } from '../lib/format.js';
import { here, replace, to } from '../lib/place.js';
import { may, usableVhosts, vhostForNew, who } from '../lib/who.js';

const TONES = {
  received: 'well',
  kept: 'well',
  delivered: 'note',
  acknowledged: 'well',
  returned: 'warn',
  rejected: 'bad',
  expired: 'bad',
  dropped: 'bad',
  purged: 'bad',
};

/** Display names for the events whose API names are not self-explanatory. @type {Record<string, string>} */
const NAMES = {
  kept: 'stored',
  returned: 'requeued',
  'moves on': 'dead-lettering started',
  'moved on': 'dead-lettered',
};

/** @param {any} event */
const where = (event) =>
  event.nodes
    ? `on disk at ${event.nodes.join(', ')}`
    : event.reason
      ? `reason: ${event.reason}`
      : event.node && [
          event.event === 'received' ? 'from ' : 'to ',
          event.user && h('b', null, event.user),
          event.connection && [
            ' on connection ',
            h('a', { href: to(['connection', event.connection]) }, event.connection),
          ],
          ` via ${event.node}`,
          event.redelivered && ' (redelivered)',
        ];

export default () => {
  const { query } = here();
  const id = query.get('id') ?? '';
  // Evaluated late, because the user's virtual hosts may still be loading when the view opens.
  const vhost = () => query.get('vhost') ?? vhostForNew();
  const find = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
    replace(to(['message'], { id: String(form.get('id')), vhost: String(form.get('vhost') ?? vhost()) }));
  };
  return {
    title: 'Message trace',
    load: () => (id && may.use(vhost()) ? get(path`vhosts/${vhost()}/messages/${id}`) : null),
    show: (/** @type {any} */ found) => [
      h(
        'form',
        { class: 'bar', onsubmit: find },
        h(
          'div',
          { class: 'search' },
          h('input', {
            name: 'id',
            id: 'search',
            type: 'search',
            value: id,
            'aria-label': 'Message ID',
            placeholder: 'Message ID',
          }),
        ),
        who.vhosts.length > 1 &&
          h(
            'select',
            { name: 'vhost', class: 'narrow', 'aria-label': 'Virtual host of the message', value: vhost() },
            usableVhosts().map((name) => h('option', { value: name }, name)),
          ),
        h('button', { class: 'main', disabled: !may.create() }, 'Search'),
      ),
      !may.use(vhost()) && h('p', { class: 'none' }, 'Message tracing requires permissions in the virtual host.'),
      !found &&
        h(
          'p',
          { class: 'none' },
          'Search by the ',
          h('code', null, 'message-id'),
          ' property that the publisher set. Events are recorded for queues whose policy has ',
          h('code', null, 'trace'),
          ' set to true.',
        ),
      found?.events.length === 0 &&
        h(
          'div',
          { class: 'empty' },
          found.traced
            ? h('p', null, 'No recent events for this message ID. Each node keeps its last 100 000 events.')
            : [
                h('p', null, 'Tracing is not enabled for any queue in this virtual host.'),
                h(
                  'p',
                  null,
                  h('a', { href: to(['policies']) }, 'Add a policy'),
                  ' with ',
                  h('code', null, 'trace'),
                  ' = true for the queues that you want to trace.',
                ),
              ],
        ),
      found?.events.length > 0 &&
        h(
          'ol',
          { class: 'way' },
          found.events.map((/** @type {any} */ event) =>
            h(
              'li',
              { class: TONES[/** @type {keyof typeof TONES} */ (event.event)] ?? 'note' },
              h(
                'time',
                { datetime: new Date(event.at).toISOString(), title: new Date(event.at).toLocaleString() },
                `${clock(event.at)}.${String(event.at % 1000).padStart(3, '0')}`,
              ),
              h(
                'div',
                null,
                h('b', null, NAMES[event.event] ?? event.event),
                ' in ',
                h('a', { href: to(['queue', vhost(), event.queue]) }, event.queue),
                h('p', null, where(event)),
              ),
            ),
          ),
        ),
      found?.silent.length > 0 && h('p', { class: 'warn' }, `The trace may be incomplete: ${found.silent.join('; ')}.`),
    ],
  };
};
