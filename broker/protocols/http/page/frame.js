// The frame around every view: navigation, virtual host selector, health indicator and current user.

import { ask } from './lib/api.js';
import { run, say } from './lib/dialog.js';
import { ICON, h, s, show } from './lib/dom.js';
import { count } from './lib/format.js';
import * as health from './lib/health.js';
import { pace, remember, remembered, replace, to } from './lib/place.js';
import { choose, may, who } from './lib/who.js';
import { know, left } from './others.js';

/** @typedef {import('./lib/health.js').Finding} Finding */

/** @type {{view: any, findings: Finding[]} | null} */
let seen = null;
let seenAt = 0;

/** @typedef {[name: string, first: string, also: string[], isAllowed?: boolean]} Item a menu entry and its routes */

/** @returns {[string, Item[]][]} */
const menu = () => [
  ['', [['Overview', '', []]]],
  [
    'Messaging',
    [
      ['Queues', 'queues', ['queue', 'messages']],
      ['Streams', 'streams', ['stream', 'records']],
      ['Exchanges', 'exchanges', ['exchange']],
      ['Connections', 'connections', ['connection']],
      ['Channels', 'channels', ['channel']],
      ['Consumers', 'consumers', []],
      ['Consumer groups', 'groups', ['group']],
      ['MQTT', 'mqtt', []],
      ['Message trace', 'message', []],
    ],
  ],
  [
    'Cluster',
    [
      ['Nodes', 'cluster', ['node']],
      ['Links and sites', 'links', []],
      ['Timeline', 'timeline', [], may.watch()],
      ['Incidents', 'incidents', [], may.watch()],
      ['Drills', 'drills', ['drill'], may.watch()],
    ],
  ],
  [
    'Admin',
    [
      ['Policies', 'policies', []],
      ['Virtual hosts', 'vhosts', ['vhost'], may.watch()],
      ['Users', 'users', ['user'], may.administrate()],
      ['Definitions', 'definitions', [], may.administrate()],
    ],
  ],
];

const THEMES = { auto: 'System', light: 'Light', dark: 'Dark' };
const PACES = { 1: 'Live', 6: 'Slow', 0: 'Manual (r)' };

/** @param {string} theme */
function paint(theme) {
  remember('theme', theme);
  document.documentElement.dataset.theme = theme;
}
document.documentElement.dataset.theme = remembered('theme', 'auto');

/** The health indicator shown on every view. */
function state() {
  if (!seen) return h('a', { class: 'state', href: '#/' }, '…');
  const worst = seen.findings.find((finding) => finding.level !== 'note');
  const problems = seen.findings.filter((finding) => finding.level !== 'note').length;
  return h(
    'a',
    { class: `state ${worst?.level ?? 'well'}`, href: '#/' },
    h('i', { 'aria-hidden': 'true' }),
    worst ? count(problems, 'problem') : 'Cluster healthy',
  );
}

/**
 * @param {HTMLElement} page
 * @param {import('./lib/place.js').Place} place
 */
export function frame(page, place) {
  const at = place.parts[0] ?? '';
  const item = (/** @type {Item} */ [name, where, also, allowed = true]) =>
    allowed &&
    h(
      'li',
      null,
      h(
        'a',
        { href: to([where].filter(Boolean)), 'aria-current': at === where || also.includes(at) ? 'page' : null },
        name,
      ),
    );
  const close = () => page.querySelector('.menu-button')?.setAttribute('aria-expanded', 'false');
  const vhost = h(
    'select',
    {
      'aria-label': 'Virtual host',
      value: who.vhost,
      onchange: (/** @type {any} */ event) => {
        choose(event.target.value);
        replace(to(place.parts.length > 1 ? ['queues'] : place.parts));
      },
    },
    h('option', { value: '' }, 'All virtual hosts'),
    who.vhosts.map((name) => h('option', { value: name }, name)),
  );
  const logOut = () =>
    run(async () => {
      await ask('DELETE', 'login');
      remember('who', null);
      location.reload();
    }, 'Logged out');
  show(
    page,
    h(
      'a',
      {
        class: 'skip',
        href: '#main',
        onclick: (/** @type {Event} */ event) => {
          event.preventDefault();
          /** @type {HTMLElement | null} */ (document.querySelector('main h1'))?.focus();
        },
      },
      'Skip to content',
    ),
    h(
      'header',
      { class: 'side' },
      h(
        'a',
        { class: 'brand', href: '#/' },
        h('img', { src: ICON, alt: '', width: 28, height: 28 }),
        h('span', null, h('b', null, 'Warren'), h('small', null, seen?.view.cluster ?? '')),
      ),
      h(
        'button',
        {
          class: 'menu-button',
          'aria-expanded': 'false',
          'aria-label': 'Menu',
          onclick: (/** @type {any} */ event) => {
            const button = event.currentTarget;
            button.setAttribute('aria-expanded', String(button.getAttribute('aria-expanded') !== 'true'));
          },
        },
        s(
          'svg',
          { width: 20, height: 20, 'aria-hidden': 'true' },
          [5, 10, 15].map((y) => s('line', { x1: 2, x2: 18, y1: y, y2: y })),
        ),
      ),
      h(
        'nav',
        { 'aria-label': 'Main navigation', onclick: close },
        menu().map(([title, items]) => h('div', null, title && h('h2', null, title), h('ul', null, items.map(item)))),
      ),
      h(
        'footer',
        null,
        h(
          'label',
          null,
          h('span', null, 'Theme'),
          h(
            'select',
            { value: remembered('theme', 'auto'), onchange: (/** @type {any} */ event) => paint(event.target.value) },
            Object.entries(THEMES).map(([key, name]) => h('option', { value: key }, name)),
          ),
        ),
        h(
          'label',
          null,
          h('span', null, 'Refresh'),
          h(
            'select',
            {
              value: String(pace()),
              onchange: (/** @type {any} */ event) => {
                remember('pace', Number(event.target.value));
                window.dispatchEvent(new Event('changed'));
              },
            },
            Object.entries(PACES).map(([key, name]) => h('option', { value: key }, name)),
          ),
        ),
        h('a', { href: 'api/index.html', target: '_blank', rel: 'noopener' }, 'HTTP API'),
      ),
    ),
    h(
      'div',
      { class: at === '' ? 'top on-overview' : 'top' },
      state(),
      h('span', { class: 'fill' }),
      vhost,
      h('span', { class: 'me', title: `Tags: ${who.tags.join(', ')}. Connected to ${who.node}.` }, who.name),
      h('button', { class: 'quiet', onclick: logOut }, 'Log out'),
    ),
    h('div', { id: 'away', class: 'away', role: 'alert', 'data-own': 'away' }),
    h('main', { id: 'main', 'data-own': 'main' }),
  );
  const from = left(place.query);
  if (from) say(`${from} is not responding. Switched to ${who.node || 'another node'}.`);
}

const again = () => health.look().catch(() => {});

/** Checks the cluster's health, unless a view already has. */
export const look = () => seen ?? again();

window.addEventListener('health', (event) => {
  seen = /** @type {CustomEvent} */ (event).detail;
  seenAt = Date.now();
  know(seen?.view);
  document.querySelector('.state')?.replaceWith(state());
  const name = document.querySelector('.brand small');
  if (name) name.textContent = seen?.view.cluster;
});
// The overview runs its own, more frequent checks.
setInterval(() => {
  if (!document.hidden && who.name && pace() && Date.now() - seenAt > 9000 * pace()) again();
}, 5000);
