// One exchange: rates, bindings and scheduled messages.

import { ask, get, or, path } from '../lib/api.js';
import { bind, bindings, shownArguments } from '../lib/bindings.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, count, moment, number, perSecond } from '../lib/format.js';
import { facts, table } from '../lib/list.js';
import { publish } from '../lib/messages.js';
import { to } from '../lib/place.js';
import { may, readOnly } from '../lib/who.js';
import { names } from './queues.js';

/** The scheduled messages, ordered by due time. @param {string} where @param {any} page */
function scheduled(where, { messages, next }) {
  const at = (/** @type {any} */ row) => `${where}/scheduled/${encodeURIComponent(row.id)}`;
  const cancel = (/** @type {any} */ row) =>
    dialog.ask({
      title: `Cancel delivery of ${row.id}?`,
      about: h('p', null, 'The message will be permanently deleted without being delivered.'),
      verb: 'Cancel delivery',
      danger: true,
      done: () => `Delivery of ${row.id} canceled`,
      act: () => ask('DELETE', at(row)),
    });
  const reschedule = (/** @type {any} */ row) =>
    dialog.ask({
      title: `Reschedule ${row.id}`,
      fields: [{ name: 'seconds', label: 'Delay from now (seconds)', kind: 'number', required: true, value: 60 }],
      verb: 'Reschedule',
      done: () => `Message ${row.id} rescheduled`,
      act: ({ seconds }) => ask('PUT', at(row), { body: { delay: Math.round(seconds * 1000) } }),
    });
  return h(
    'section',
    null,
    h(
      'h2',
      null,
      next ? `Scheduled messages (next ${number(messages.length)})` : `Scheduled messages (${number(messages.length)})`,
    ),
    table(
      'Scheduled messages',
      [
        { name: 'Due', small: true, show: (row) => moment(row.due) },
        { name: 'Message ID', small: true, show: (row) => row.id ?? h('span', { class: 'zero' }, 'none') },
        { name: 'Routing key', show: (row) => h('code', null, row.routing_key) },
        { name: 'Size', number: true, show: (row) => bytes(row.payload_bytes) },
        {
          name: '',
          number: true,
          small: true,
          show: (row) =>
            row.id && [
              h('button', { class: 'quiet', onclick: () => reschedule(row) }, 'Reschedule…'),
              h('button', { class: 'quiet', onclick: () => cancel(row) }, 'Cancel…'),
            ],
        },
      ],
      messages,
      'No scheduled messages. Publishers set the delay in milliseconds with the x-delay header.',
    ),
  );
}

/** @param {string} vhost @param {string} name */
export default function exchange(vhost, name) {
  const where = path`exchanges/${vhost}/${name}`;
  const isDefault = name === 'amq.default';
  return {
    title: isDefault ? 'Default exchange' : name,
    load: async () => {
      const [one, out, into] = await Promise.all([
        get(where),
        isDefault ? [] : get(`${where}/bindings/source`),
        isDefault ? [] : get(`${where}/bindings/destination`),
      ]);
      const isDelayed = one.type === 'x-delayed-message';
      const delayed = isDelayed && may.use(vhost) ? await or(get(`${where}/scheduled`, { count: 50 }), null) : null;
      return { one, out, into, delayed };
    },
    show: (/** @type {any} */ { one, out, into, delayed }) => {
      const remove = () =>
        dialog.destroy({
          title: `Delete exchange ${name}?`,
          consequences: h(
            'p',
            null,
            h('b', null, count(out.length, 'binding')),
            ' will be deleted with the exchange. Publishing to a deleted exchange closes the channel with an error.',
            one.type === 'x-delayed-message' &&
              h('b', null, ' All scheduled messages that have not reached their queues will be permanently deleted.'),
          ),
          name,
          verb: 'Delete exchange',
          done: `Exchange ${name} deleted`,
          act: async () => {
            await ask('DELETE', where);
            location.hash = to(['exchanges']);
          },
        });
      return [
        h(
          'p',
          { class: 'sub' },
          `${one.type} exchange in virtual host ${vhost}`,
          one.durable ? '' : ' · transient',
          one.internal ? ' · internal' : '',
        ),
        !may.use(vhost)
          ? readOnly()
          : h(
              'div',
              { class: 'acts' },
              !one.internal &&
                h('button', { class: 'main', onclick: () => publish(vhost, name, '') }, 'Publish message…'),
              !isDefault &&
                !name.startsWith('amq.') &&
                h('button', { class: 'risky apart', onclick: remove }, 'Delete…'),
            ),
        h(
          'div',
          { class: 'card' },
          facts(
            [
              'Message rate in',
              `${perSecond(one.message_stats?.publish_in_details.rate)} (${number(one.message_stats?.publish_in ?? 0)} total)`,
            ],
            [
              'Message rate out',
              `${perSecond(one.message_stats?.publish_out_details.rate)} (${number(one.message_stats?.publish_out ?? 0)} total)`,
            ],
            ['Policy', one.policy ?? 'none'],
            ['Arguments', shownArguments(one.arguments) || 'none'],
          ),
        ),
        isDefault
          ? h(
              'p',
              { class: 'none' },
              'Every queue is implicitly bound to the default exchange, with its name as the routing key.',
            )
          : [
              h(
                'section',
                null,
                h(
                  'div',
                  { class: 'heading' },
                  h('h2', null, `Outgoing bindings (${number(out.length)})`),
                  may.use(vhost) &&
                    h(
                      'button',
                      { onclick: async () => bind(vhost, { source: name }, await names(vhost)) },
                      'Add binding…',
                    ),
                ),
                bindings(out, 'destination', 'No bindings. Messages published to this exchange are unroutable.'),
              ),
              delayed && scheduled(where, delayed),
              into.length > 0 &&
                h(
                  'section',
                  null,
                  h('h2', null, `Incoming bindings (${number(into.length)})`),
                  bindings(into, 'source', ''),
                ),
            ],
      ];
    },
  };
}
