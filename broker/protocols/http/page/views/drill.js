// One drill run: progress and results.

import { get, path } from '../lib/api.js';
import { chart } from '../lib/chart.js';
import { command, h } from '../lib/dom.js';
import { bytes, moment, number, perSecond } from '../lib/format.js';
import { facts } from '../lib/list.js';
import { to } from '../lib/place.js';

/** @type {Record<string, string>} */
const TONES = { running: 'warn', passed: 'well', failed: 'bad' };

/** @param {any} run */
export const state = (run) => h('span', { class: `tag ${TONES[run.state] ?? ''}` }, run.state);

/** The interval over which the chart's rates are computed, in milliseconds. */
const STEP = 250;

/** @param {any} record @param {'confirmed' | 'delivered'} key @returns {import('../lib/chart.js').Point[]} */
function flow({ since, watch: { moments } }, key) {
  /** @type {import('../lib/chart.js').Point[]} */
  const points = [];
  let before = moments[0];
  for (const now of moments) {
    if (now.at - before.at < STEP) continue;
    points.push([since + now.at, ((now[key] - before[key]) * 1000) / (now.at - before.at)]);
    before = now;
  }
  return points;
}

/** @param {number | null | undefined} millis */
const time = (millis) =>
  millis === null || millis === undefined
    ? 'never'
    : millis < 1000
      ? `${number(millis)}\u202fms`
      : `${(millis / 1000).toFixed(1)}\u202fs`;

/** @param {string} name @param {string} value @param {string} more */
const tile = (name, value, more) =>
  h('div', { class: 'tile' }, h('span', null, name), h('b', null, value), h('small', null, more));

/** @param {any} record */
function verdict({ state: how, error, report }) {
  const [tone, title] = {
    running: ['looking', 'Running…'],
    passed: [
      'well',
      report?.lost_as_told ? 'Passed: message loss was within the policy’s limits' : 'Passed: no messages lost',
    ],
    failed: ['bad', 'Failed'],
  }[/** @type {string} */ (how)] ?? ['warn', 'The drill did not finish'];
  const failures = report?.failures ?? [];
  return h(
    'section',
    { class: `verdict ${tone}`, role: 'status' },
    h('h2', null, title),
    error && h('p', null, error),
    failures.length > 0 &&
      h(
        'ul',
        null,
        failures.map((/** @type {string} */ failure) => h('li', null, failure)),
      ),
  );
}

/** @param {any} report */
const found = (report) => [
  h(
    'div',
    { class: 'tiles' },
    tile('Confirmed', number(report.confirmed), `of ${number(report.attempted)} published`),
    tile('Lost', number(report.lost + report.lost_as_told), 'confirmed but not delivered'),
    tile('Duplicated', number(report.duplicated), 'not caused by a reconnect'),
    tile(
      'Longest confirm gap',
      time(report.longest_confirm_gap_ms),
      report.steady ? 'on an unaffected node' : 'on a faulted node',
    ),
    tile('Time to resync', time(report.back_in_sync_ms), 'after the last fault ended'),
  ),
  h(
    'details',
    { class: 'card' },
    h('summary', null, 'Full report'),
    facts(
      ['Queue', report.queue],
      ['Initial leader', report.roles.leader],
      ['Final leader', report.leader ?? 'none'],
      ['Delivered', number(report.delivered)],
      ['Nacked', number(report.refused)],
      ['Out of order', number(report.out_of_order)],
      ['Redelivered', number(report.redelivered)],
      ['Duplicates after a reconnect', number(report.duplicated_by_reconnect)],
      ['Duplicates after an unclean takeover', number(report.duplicated_by_takeover)],
      ['Connections lost on unaffected nodes', number(report.steady_connections_lost)],
      ['Connections lost on faulted nodes', number(report.hurt_connections_lost)],
      ['Longest confirm gap on a faulted node', time(report.longest_confirm_gap_of_hurt_client_ms)],
      ['Longest delivery gap', time(report.longest_delivery_gap_ms)],
      ['Time from first fault to resync', time(report.back_in_sync_since_fault_ms)],
      ['Confirm rate before the fault', `${number(report.confirmed_per_second.before)}/s`],
      ['Confirm rate during resync', `${number(report.confirmed_per_second.catching_up)}/s`],
      ['Confirm rate after resync', `${number(report.confirmed_per_second.after)}/s`],
      report.most_memory && ['Peak node memory', bytes(report.most_memory)],
    ),
  ),
];

/** @param {string} id */
export default function drill(id) {
  const view = {
    title: 'Drill',
    every: 1,
    load: async () => {
      const record = await get(path`drills/${id}`);
      // A finished run no longer changes.
      view.every = record.state === 'running' ? 1 : 3600;
      return record;
    },
    show: (/** @type {any} */ record) => {
      const marks = record.watch.marks.map((/** @type {any} */ mark) => ({
        at: record.since + mark.at,
        what: mark.what,
      }));
      // Faults are numbered as in the chart. The remaining log lines are merged in without numbers.
      const notes = record.told.filter(
        (/** @type {any} */ one) =>
          one.what !== 'all replicas are in sync' && !marks.some((/** @type {any} */ mark) => mark.what === one.what),
      );
      const steps = [
        ...marks.map((/** @type {any} */ mark, /** @type {number} */ nth) => ({ ...mark, nth: nth + 1 })),
        ...notes,
      ];
      steps.sort((one, other) => one.at - other.at);
      return [
        h('p', { class: 'sub' }, h('b', null, record.drill), state(record), moment(record.id)),
        h('p', null, record.about),
        verdict(record),
        record.report && found(record.report),
        record.watch.moments.length > 0 &&
          chart(
            'Message rates',
            [
              { name: 'Confirmed', color: 3, points: flow(record, 'confirmed'), show: perSecond },
              { name: 'Delivered', color: 4, points: flow(record, 'delivered'), show: perSecond },
            ],
            marks,
          ),
        h(
          'section',
          null,
          h('h2', null, 'Steps'),
          h(
            'ol',
            { class: 'way' },
            steps.map((one) =>
              h(
                'li',
                { class: one.nth ? 'warn' : 'note' },
                h(
                  'time',
                  { datetime: new Date(one.at).toISOString(), title: new Date(one.at).toLocaleString() },
                  `${((one.at - record.id) / 1000).toFixed(1)}\u202fs`,
                ),
                h('div', null, one.nth && h('b', null, `${one.nth}. `), one.what),
              ),
            ),
          ),
        ),
        record.state !== 'running' &&
          h(
            'p',
            { class: 'none' },
            h('a', { href: to(['drills']) }, 'All drills'),
            ' · Run from a terminal: ',
            command(`warren drill ${record.drill}`),
          ),
      ];
    },
  };
  return view;
}
