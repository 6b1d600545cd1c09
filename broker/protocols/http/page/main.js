// Entry point: handles login, renders the frame and loads the view that the URL names. The current
// view is refreshed every few seconds while the browser tab is visible.

import { Failure, ask, connection, get, or } from './lib/api.js';
import { ask as dialog, reason } from './lib/dialog.js';
import { ICON, h, show } from './lib/dom.js';
import { facts } from './lib/list.js';
import { here, pace, remember, remembered, to } from './lib/place.js';
import { checkPermissions, choose, forgetPermissions, may, who } from './lib/who.js';
import { frame, look } from './frame.js';
import { guard } from './others.js';

/** @typedef {import('./lib/dom.js').Child} Child */
/**
 * @typedef {object} View
 * @property {string} title
 * @property {(render: (part: any) => void) => Promise<any>} load may report partial data while the view opens
 * @property {(data: any) => Child} show
 * @property {number} [every] refresh interval in seconds
 */

/** The view module for the first segment of each route. @type {Record<string, string>} */
const VIEWS = {
  '': 'overview',
  queues: 'queues',
  queue: 'queue',
  messages: 'contents',
  streams: 'streams',
  stream: 'stream',
  records: 'records',
  exchanges: 'exchanges',
  exchange: 'exchange',
  connections: 'connections',
  connection: 'connection',
  channels: 'channels',
  channel: 'channel',
  consumers: 'consumers',
  groups: 'groups',
  group: 'group',
  mqtt: 'mqtt',
  cluster: 'cluster',
  node: 'node',
  timeline: 'timeline',
  incidents: 'incidents',
  message: 'message',
  drills: 'drills',
  drill: 'drill',
  links: 'links',
  users: 'users',
  user: 'user',
  vhosts: 'vhosts',
  vhost: 'vhost',
  policies: 'policies',
  definitions: 'definitions',
};
const EVERY = 5;

const page = /** @type {HTMLElement} */ (document.getElementById('page'));
/** @type {View | null} */
let view = null;
let turn = 0;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let next;

/** Loads and renders the data of the current view. */
async function refresh() {
  clearTimeout(next);
  const mine = (turn += 1);
  const now = view;
  const main = document.getElementById('main');
  if (!now || !main || document.hidden) return;
  main.setAttribute('aria-busy', 'true');
  const began = Date.now();
  const isNew = main.querySelector('.loading') !== null;
  const render = (/** @type {any} */ data) => {
    if (mine === turn) show(main, h('h1', { tabindex: -1 }, now.title), now.show(data));
  };
  try {
    const [route = '', vhost] = here().parts;
    await checkPermissions(
      ['queue', 'messages', 'stream', 'records', 'exchange', 'group'].includes(route)
        ? vhost
        : (here().query.get('vhost') ?? undefined),
    );
    const data = await now.load((part) => isNew && render(part));
    if (mine !== turn) return;
    render(data);
  } catch (error) {
    if (mine !== turn) return;
    // Keep stale data while the node is unreachable. The frame shows a banner.
    if (!(error instanceof Failure && error.status === 0 && main.childElementCount > 1)) {
      show(
        main,
        h('h1', { tabindex: -1 }, now.title),
        h(
          'div',
          { class: 'empty' },
          h('p', null, `${reason(error)}`),
          h('p', null, h('a', { href: '#/' }, 'Go to the overview')),
        ),
      );
    }
  }
  main.setAttribute('aria-busy', 'false');
  // Slow requests are repeated less often, to limit the load on the cluster.
  if (pace()) next = setTimeout(refresh, Math.max((now.every ?? EVERY) * 1000 * pace(), (Date.now() - began) * 8));
}

/**
 * Stands in for a view whose module could not be fetched. A browser remembers a failed import, also of
 * a dependency, until the document is replaced, so this view reloads the page once the node responds.
 * @type {View}
 */
const UNLOADED = {
  title: 'Reconnecting',
  every: 1,
  async load() {
    try {
      await get('whoami');
    } catch (error) {
      markReloaded(false);
      throw error;
    }
    if (history.state?.reloaded) throw new Error('This view cannot be loaded. Reload the page to try again.');
    markReloaded(true);
    location.reload();
    // Nothing more is rendered in this document.
    await new Promise(() => {});
  },
  show: () => null,
};

/** The mark survives the reload, so that a module that is broken causes no endless reloading. @param {boolean} reloaded */
const markReloaded = (reloaded) => history.replaceState(reloaded ? { reloaded } : null, '');

let last = '';
let navigations = 0;

/** @param {any} [me] the user, if not known yet */
async function open(me) {
  if (me) Object.assign(who, me);
  if (!who.name) return;
  // Discard pending responses for the previous view.
  turn += 1;
  view = null;
  const navigation = (navigations += 1);
  const place = here();
  const file = VIEWS[place.parts[0] ?? ''];
  if (!file) {
    location.replace('#/');
    return;
  }
  const module = await import(`./views/${file}.js`).catch(() => null);
  // The user may have opened another view or been logged out in the meantime.
  if (navigation !== navigations || !who.name) return;
  if (module && history.state) markReloaded(false);
  view = module ? /** @type {View} */ (module.default(...place.parts.slice(1))) : UNLOADED;
  document.title = `${view.title} · Warren`;
  const where = place.parts.join('/');
  const isNew = where !== last;
  last = where;
  frame(page, place);
  if (isNew) {
    const main = /** @type {HTMLElement} */ (document.getElementById('main'));
    show(main, h('h1', { tabindex: -1 }, view.title), h('div', { class: 'loading' }, 'Loading…'));
    window.scrollTo(0, 0);
  }
  await refresh();
}

async function start() {
  // The user is probably the same as last time, so the view loads in parallel with `whoami`.
  const known = remembered('who', null);
  const opened = known && open(known);
  let me;
  try {
    me = await get('whoami');
  } catch (error) {
    const status = error instanceof Failure ? error.status : 0;
    if (status !== 401) {
      // The node is starting or unreachable: keep retrying.
      if (!known) {
        page.replaceChildren(h('main', { class: 'login' }, h('p', { role: 'status' }, `${reason(error)}. Retrying…`)));
      }
      setTimeout(start, 1000);
    } else if (!known) {
      login('');
    }
    return;
  }
  const { name, tags } = me;
  if (JSON.stringify({ name, tags }) === JSON.stringify(known)) {
    await opened;
  } else {
    remember('who', { name, tags });
    await open({ name, tags });
  }
  look();
  await loadVhosts();
}

/** Fills the virtual host selector, retrying while the node is unreachable. */
async function loadVhosts() {
  const vhosts = await or(get('vhosts', { columns: 'name', disable_stats: true }), []).catch(() => null);
  if (!who.name) return;
  if (!vhosts) {
    setTimeout(loadVhosts, 1000);
    return;
  }
  who.vhosts = vhosts.map((/** @type {any} */ vhost) => vhost.name);
  if (who.vhost && !who.vhosts.includes(who.vhost)) choose('');
  frame(page, here());
  // The actions offered to other users depend on their virtual hosts.
  if (!may.administrate()) await refresh();
}

/** @param {string} message */
function login(message) {
  remember('who', null);
  who.name = '';
  who.vhosts = [];
  forgetPermissions();
  view = null;
  last = '';
  clearTimeout(next);
  document.title = 'Log in · Warren';
  const wrong = h('p', { class: 'wrong', role: 'alert' }, message);
  const user = h('input', {
    name: 'username',
    autocomplete: 'username',
    required: true,
    autocapitalize: 'none',
    spellcheck: 'false',
    id: 'username',
  });
  const password = h('input', {
    name: 'password',
    type: 'password',
    autocomplete: 'current-password',
    required: true,
    id: 'password',
  });
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    wrong.textContent = '';
    try {
      await ask('POST', 'login', { body: new URLSearchParams({ username: user.value, password: password.value }) });
      await start();
    } catch (error) {
      const isWrong = error instanceof Failure && error.message === 'Login failed';
      wrong.textContent = isWrong ? 'Incorrect username or password.' : reason(error);
      password.select();
    }
  };
  page.replaceChildren(
    h(
      'main',
      { class: 'login' },
      h(
        'form',
        { onsubmit: submit },
        h('img', { src: ICON, alt: '', width: 48, height: 48 }),
        h('h1', null, 'Warren'),
        h('label', { for: 'username' }, 'Username'),
        user,
        h('label', { for: 'password' }, 'Password'),
        password,
        wrong,
        h('button', { class: 'main' }, 'Log in'),
      ),
    ),
  );
  user.focus();
}

connection.addEventListener('signed-out', () => {
  if (who.name) login('Your session has expired. Log in again.');
});
guard();
window.addEventListener('hashchange', () => open());
// A click outside a menu closes it.
document.addEventListener('click', ({ target }) => {
  for (const menu of document.querySelectorAll('details.menu[open]')) {
    if (!menu.contains(/** @type {Node} */ (target))) menu.removeAttribute('open');
  }
});
// Show the result of an action immediately.
window.addEventListener('changed', refresh);
document.addEventListener('visibilitychange', refresh);

/** The route and title for each key that can follow `g`. @type {Record<string, [string, string, (() => boolean)?]>} */
const KEYS = {
  o: ['', 'Overview'],
  q: ['queues', 'Queues'],
  s: ['streams', 'Streams'],
  e: ['exchanges', 'Exchanges'],
  c: ['connections', 'Connections'],
  n: ['cluster', 'Nodes'],
  t: ['timeline', 'Timeline', may.watch],
  p: ['policies', 'Policies'],
  u: ['users', 'Users', may.administrate],
};
const shortcuts = () => Object.entries(KEYS).filter(([, [, , isAllowed]]) => isAllowed?.() ?? true);
let went = 0;
document.addEventListener('keydown', (event) => {
  const target = /** @type {HTMLElement} */ (event.target);
  if (
    event.ctrlKey ||
    event.metaKey ||
    event.altKey ||
    target.matches('input, textarea, select') ||
    document.querySelector('dialog[open]')
  )
    return;
  if (event.key === 'Escape') document.querySelector('details.menu[open]')?.removeAttribute('open');
  const search = document.getElementById('search');
  const route = shortcuts().find(([key]) => key === event.key)?.[1][0];
  if (event.key === '/' && search) {
    event.preventDefault();
    search.focus();
  } else if (event.key === 'g') {
    went = Date.now();
  } else if (event.key === 'r') {
    refresh();
  } else if (Date.now() - went < 1500 && route !== undefined) {
    went = 0;
    location.hash = to([route].filter(Boolean));
  } else if (event.key === '?') {
    const rows = [
      ['/', 'Search'],
      ['Escape', 'Close dialog'],
      ['r', 'Refresh'],
      ...shortcuts().map(([key, [, title]]) => [`g ${key}`, title]),
    ];
    dialog({
      title: 'Keyboard shortcuts',
      about: facts(...rows.map(([key, what]) => /** @type {[string, Child]} */ ([what, h('kbd', null, key)]))),
    });
  }
});

await start();
