// One node: resource usage, draining and decommissioning with their progress, and removal of a lost node.

import { ask, get, or, path } from '../lib/api.js';
import { balance, decommission, decommissioning } from '../lib/balance.js';
import { chart, level, rates } from '../lib/chart.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, count, number, perSecond, span } from '../lib/format.js';
import { cluster } from '../lib/health.js';
import { charts, samples } from '../lib/history.js';
import { facts, table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may } from '../lib/who.js';
import { nodeState } from './cluster.js';

/** @param {string} name */
export default function node(name) {
  const drain = path`nodes/${name}/drain`;
  const view = {
    title: name,
    every: 5,
    load: async () => {
      const [all, one, progress, spread] = await Promise.all([
        cluster(),
        may.watch() ? or(get(path`nodes/${name}`, samples('node_stats')), {}) : {},
        get(drain),
        balance(),
      ]);
      view.every = progress.moving + progress.waiting ? 1 : 5;
      return {
        one: { ...one, ...all.nodes.find((/** @type {any} */ node) => node.name === name) },
        progress,
        leaving: spread?.decommissions.find((/** @type {any} */ row) => row.node === name),
      };
    },
    show: (/** @type {any} */ { one, progress, leaving }) => {
      const forget = () =>
        dialog.destroy({
          title: `Remove ${name} from the cluster?`,
          consequences: h(
            'p',
            null,
            'Remove a node only if it is permanently lost. Its replicas are recreated on other nodes. The node cannot rejoin with its old data.',
          ),
          name,
          verb: 'Remove node',
          done: `Node ${name} removed`,
          act: async () => {
            await ask('DELETE', path`nodes/${name}`);
            location.hash = to(['cluster']);
          },
        });
      const start = () =>
        dialog.ask({
          title: `Drain ${name}?`,
          about: h(
            'p',
            null,
            `The node transfers leadership of ${count(one.leads, 'queue')} to in-sync replicas and hosts no new leaders. Its clients stay connected. Drain a node before you stop or upgrade it.`,
          ),
          verb: 'Drain node',
          done: () => `Draining ${name}`,
          act: () => ask('PUT', drain),
        });
      const [tone, state] = nodeState(one);
      const left = progress.moving + progress.waiting;
      return [
        h(
          'p',
          { class: 'sub' },
          h('span', { class: `tag ${tone}` }, state),
          one.version && `Warren ${one.version}`,
          one.zone && ` · zone ${one.zone}`,
          one.raft === 'leader' ? ' · catalog leader' : '',
        ),
        one.alarms.length > 0 && h('p', { class: 'card bad' }, one.alarms.join('; ')),
        leaving && decommissioning(leaving),
        !leaving &&
          may.administrate() &&
          h(
            'div',
            { class: 'acts' },
            one.alive &&
              (progress.drained
                ? h(
                    'button',
                    {
                      class: 'main',
                      onclick: () => dialog.run(() => ask('DELETE', drain), `Node ${name} undrained`),
                    },
                    'Undrain',
                  )
                : h('button', { onclick: start }, 'Drain…')),
            one.alive && h('button', { class: 'risky', onclick: () => decommission(name) }, 'Decommission…'),
            !one.alive && h('button', { class: 'risky', onclick: forget }, 'Remove from cluster…'),
          ),
        !leaving &&
          progress.drained &&
          h(
            'section',
            { class: `verdict ${left || progress.stuck.length ? 'warn' : 'well'}`, role: 'status' },
            h(
              'h2',
              null,
              left
                ? `Draining: ${count(left, 'queue')} remaining`
                : progress.stuck.length
                  ? `${count(progress.stuck.length, 'queue')} cannot be moved`
                  : 'Drained: the node can be stopped',
            ),
            progress.waiting > 0 &&
              h(
                'p',
                null,
                `${count(progress.waiting, 'queue is', 'queues are')} waiting for another replica to synchronize.`,
              ),
            progress.stuck.length > 0 &&
              h(
                'p',
                null,
                `Queues without a replica on another running node become unavailable when this node stops: ${progress.stuck.slice(0, 10).join(', ')}`,
              ),
          ),
        h(
          'div',
          { class: 'card' },
          facts(
            ['Queue leaders', number(one.leads)],
            ['AMQP address', one.amqp],
            ['HTTP address', one.http],
            one.uptime && ['Uptime', span(one.uptime / 1000)],
            one.mem_limit && [
              'Memory',
              [
                `${bytes(one.mem_used)} of ${bytes(one.mem_limit)} `,
                h('progress', { max: one.mem_limit, value: one.mem_used, 'aria-label': 'Memory usage' }),
              ],
            ],
            one.disk_free !== undefined && [
              'Disk space',
              `${bytes(one.disk_free)} free (alarm below ${bytes(one.disk_free_limit)})`,
            ],
            one.sockets_total && ['Connections', `${number(one.sockets_used)} of ${number(one.sockets_total)}`],
            one.fd_total && ['File descriptors', `${number(one.fd_used)} of ${number(one.fd_total)}`],
            one.io_sync_count !== undefined && [
              'Disk syncs',
              `${perSecond(one.io_sync_count_details.rate)}, ${one.io_sync_avg_time.toFixed(2)} ms on average`,
            ],
            one.connection_created !== undefined && [
              'Connections opened',
              `${number(one.connection_created)} (${perSecond(one.connection_created_details.rate)})`,
            ],
            one.queue_declared !== undefined && [
              'Queue churn',
              `${number(one.queue_created)} created, ${number(one.queue_deleted)} deleted`,
            ],
            one.os_pid && ['Process ID', one.os_pid],
          ),
        ),
        one.memory_budget?.length > 0 &&
          h(
            'section',
            null,
            h('h2', null, 'Memory budget'),
            table(
              'Memory budget',
              [
                { name: 'Pool', small: true, show: (row) => row.purpose },
                { name: 'Used', small: true, number: true, show: (row) => bytes(row.used_bytes) },
                { name: 'Limit', small: true, number: true, show: (row) => bytes(row.limit_bytes) },
                { name: 'Waiters', number: true, show: (row) => number(row.waiters) },
              ],
              one.memory_budget,
              '',
            ),
          ),
        one.mem_used_details?.samples &&
          charts('Resource usage', [
            chart('Memory', [{ name: 'Used', color: 1, points: level(one.mem_used_details), show: bytes }]),
            chart('Connections', [{ name: 'Open', color: 3, points: level(one.sockets_used_details), show: number }]),
            chart('Disk syncs', [
              { name: 'Syncs', color: 4, points: rates(one.io_sync_count_details), show: perSecond },
            ]),
            chart('Disk space', [{ name: 'Free', color: 5, points: level(one.disk_free_details), show: bytes }]),
          ]),
      ];
    },
  };
  return view;
}
