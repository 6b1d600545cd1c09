// The list of drills, which inject faults into a test cluster, and their recent runs.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { command, h } from '../lib/dom.js';
import { moment } from '../lib/format.js';
import { table } from '../lib/list.js';
import { to } from '../lib/place.js';
import { may } from '../lib/who.js';
// This also loads the view of a run before a drill can stop the node that serves it.
import { state } from './drill.js';

/** @param {any} drill */
const start = (drill) =>
  dialog.ask({
    title: `Start drill ${drill.drill}?`,
    about: [
      h('p', null, drill.about),
      h(
        'ol',
        { class: 'steps' },
        drill.steps.map((/** @type {string} */ step) => h('li', null, step)),
      ),
      h(
        'p',
        null,
        'During the drill, two publishers and one consumer use a dedicated queue at up to 4 000 messages per second. ',
        h('b', null, 'The faults also affect all other clients and queues on this cluster.'),
        ' If the drill stops the node that serves this page, the page switches to another node.',
      ),
    ],
    verb: 'Start drill',
    danger: true,
    done: () => `Drill ${drill.drill} started`,
    act: async () => {
      const { id } = await ask('POST', path`drills/${drill.drill}`);
      location.hash = to(['drill', String(id)]);
    },
  });

/** @param {any} view */
const here = ({ drills, runs }) => {
  const isBusy = runs.some((/** @type {any} */ run) => run.state === 'running');
  return [
    h(
      'section',
      null,
      h('h2', null, 'Recent runs'),
      table(
        'Recent runs',
        [
          { name: 'Started', small: true, show: (run) => moment(run.id) },
          { name: 'Drill', small: true, show: (run) => h('a', { href: to(['drill', String(run.id)]) }, run.drill) },
          { name: 'Description', text: true, show: (run) => run.about },
          { name: 'Result', small: true, show: state },
        ],
        runs,
        'No drills have been run.',
      ),
    ),
    h(
      'section',
      null,
      h('h2', null, 'Available drills'),
      table(
        'Available drills',
        [
          { name: 'Drill', small: true, show: (drill) => drill.drill },
          {
            name: 'Description',
            text: true,
            show: (drill) => [
              drill.about,
              drill.cannot && h('p', { class: 'zero' }, `Not available on this cluster: ${drill.cannot}.`),
            ],
          },
          {
            name: '',
            number: true,
            small: true,
            show: (drill) =>
              drill.cannot
                ? command(`warren drill ${drill.drill}`)
                : may.administrate() && h('button', { disabled: isBusy, onclick: () => start(drill) }, 'Start…'),
          },
        ],
        drills,
        '',
      ),
    ),
  ];
};

export default () => ({
  title: 'Drills',
  load: () => get('drills'),
  show: (/** @type {any} */ view) => [
    h(
      'p',
      { class: 'none' },
      'A drill injects faults into a cluster under load. It reports lost and duplicated messages and how long clients were blocked.',
    ),
    view.folder
      ? here(view)
      : h(
          'div',
          { class: 'card' },
          h(
            'p',
            null,
            'Drills cannot be started here because this is not a test cluster. This command runs a drill on a temporary three-node cluster, on any machine with Warren installed:',
          ),
          command('warren drill kill-leader'),
          h('p', null, 'To start drills from the management page, create a persistent test cluster:'),
          command('warren cluster up --data test-cluster'),
        ),
  ],
});
