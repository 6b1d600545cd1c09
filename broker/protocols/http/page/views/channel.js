// One channel and its consumers.

import { get, path } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { number, perSecond } from '../lib/format.js';
import { facts, table } from '../lib/list.js';
import { to } from '../lib/place.js';

/** @param {string} name */
export default (name) => ({
  title: name,
  load: () => get(path`channels/${name}`),
  show: (/** @type {any} */ one) => {
    const stats = one.message_stats;
    const line = (/** @type {string} */ key) => `${number(stats[key])} (${perSecond(stats[`${key}_details`].rate)})`;
    return [
      h(
        'p',
        { class: 'sub' },
        'Connection ',
        h('a', { href: to(['connection', one.connection_details.name]) }, one.connection_details.name),
      ),
      h(
        'div',
        { class: 'card' },
        facts(
          ['User', one.user],
          ['Virtual host', one.vhost],
          ['Node', one.node],
          ['Mode', one.transactional ? 'transactional' : one.confirm ? 'confirm' : 'none'],
          ['Prefetch', one.prefetch_count ? number(one.prefetch_count) : 'unlimited'],
          ['Unacked', number(one.messages_unacknowledged)],
          ['Unconfirmed', number(one.messages_unconfirmed)],
          ['Published', line('publish')],
          ['Delivered', line('deliver_get')],
          ['Acknowledged', line('ack')],
          ['Unroutable (returned)', line('return_unroutable')],
        ),
      ),
      h(
        'section',
        null,
        h('h2', null, `Consumers (${number(one.consumer_details.length)})`),
        table(
          'Consumers',
          [
            {
              name: 'Queue',
              small: true,
              show: (row) => h('a', { href: to(['queue', row.queue.vhost, row.queue.name]) }, row.queue.name),
            },
            { name: 'Consumer tag', show: (row) => h('code', null, row.consumer_tag) },
            { name: 'Ack required', show: (row) => (row.ack_required ? 'yes' : 'no') },
            {
              name: 'Prefetch',
              number: true,
              small: true,
              show: (row) => (row.prefetch_count ? number(row.prefetch_count) : 'unlimited'),
            },
          ],
          one.consumer_details,
          'No consumers.',
        ),
      ),
    ];
  },
});
