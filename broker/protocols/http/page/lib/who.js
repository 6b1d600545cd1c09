// The logged-in user, the actions that the API allows that user, and the selected virtual host.

import { get, or, path } from './api.js';
import { h } from './dom.js';
import { remember, remembered } from './place.js';

export const who = {
  name: '',
  /** @type {string[]} */ tags: [],
  /** @type {string[]} */ vhosts: [],
  /** The selected virtual host, or empty for all. */
  vhost: /** @type {string} */ (remembered('vhost', '')),
  /** The node that serves the page. */
  node: '',
};

/** @param {...string} tags */
const has = (...tags) => tags.some((tag) => who.tags.includes(tag));

/** Only users tagged `monitoring` see virtual hosts that they must not change. */
const seesForeignVhosts = () => has('monitoring') && !has('administrator');

/** The number of virtual hosts that are checked without being selected or opened. */
const MAX_CHECKED = 50;

/** Whether the user has permissions in a virtual host, as far as checked. @type {Map<string, boolean>} */
const permitted = new Map();

/** Called on logout, because the next user has other permissions. */
export const forgetPermissions = () => permitted.clear();

/**
 * Determines in which virtual hosts a monitoring user has permissions. Only administrators can list
 * permissions, so this requests the policies of each virtual host, which the API refuses without them.
 * @param {string} [opened] the virtual host of the current view
 */
export async function checkPermissions(opened) {
  if (!seesForeignVhosts()) return;
  const wanted = new Set([opened ?? '', who.vhost, ...who.vhosts.slice(0, MAX_CHECKED)]);
  const unknown = [...wanted].filter((vhost) => vhost && !permitted.has(vhost));
  await Promise.all(
    unknown.map(async (vhost) => {
      permitted.set(vhost, (await or(get(path`policies/${vhost}`, { columns: 'name' }), null)) !== null);
    }),
  );
}

/** Mirrors the API's authorization, so that views can hide actions that would be refused. */
export const may = {
  administrate: () => has('administrator'),
  watch: () => has('administrator', 'monitoring'),
  /** Whether the user can act on queues, exchanges and messages. @param {string} vhost */
  use: (vhost) => !seesForeignVhosts() || permitted.get(vhost) === true,
  /** Whether there is a virtual host in which the user can create something. */
  create: () => has('administrator') || usableVhosts().length > 0,
  /** @param {string} [vhost] omitted for "in any virtual host" */
  setPolicies: (vhost) => has('administrator', 'policymaker') && (vhost === undefined ? may.create() : may.use(vhost)),
};

export const usableVhosts = () => who.vhosts.filter(may.use);

/** Replaces the actions of a view in a virtual host that the user can only monitor. */
export const readOnly = () => h('p', { class: 'none' }, 'Read-only: you have no permissions in this virtual host.');

/** The text for an empty list of clients. Users without `monitoring` see only their own. @param {string} what */
export const noClients = (what) =>
  may.watch() ? `No ${what}.` : `You have no ${what}. Viewing those of other users requires the monitoring tag.`;

/** @param {string} vhost */
export function choose(vhost) {
  who.vhost = vhost;
  remember('vhost', vhost);
}

/** The default virtual host for a new object. */
export function vhostForNew() {
  const usable = usableVhosts();
  if (who.vhost && may.use(who.vhost)) return who.vhost;
  return usable.includes('/') ? '/' : (usable[0] ?? '/');
}

/** The form field for the virtual host of a new object. It is omitted if the user has only one. */
export const vhostField = () =>
  who.vhosts.length > 1 && {
    name: 'vhost',
    label: 'Virtual host',
    kind: /** @type {'select'} */ ('select'),
    options: usableVhosts(),
    value: vhostForNew(),
  };
