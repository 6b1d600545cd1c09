// Permissions and limits, shared by the user and virtual host views.

import { ask, path } from './api.js';
import * as dialog from './dialog.js';
import { h } from './dom.js';
import { table } from './list.js';
import { to } from './place.js';

/**
 * @param {{user?: string, vhost?: string}} known
 * @param {string[]} others
 * @param {any} [row] the existing permissions, when editing
 */
const edit = (known, others, row) =>
  dialog.ask({
    title: row
      ? `Edit permissions of ${row.user} in ${row.vhost}`
      : known.user
        ? `Set permissions for ${known.user}`
        : `Set permissions in ${known.vhost}`,
    about: h(
      'p',
      null,
      'Each permission is a regular expression that is matched against queue and exchange names. ',
      h('code', null, '.*'),
      ' matches all names; an empty field matches none.',
    ),
    fields: [
      !row && { name: 'other', label: known.user ? 'Virtual host' : 'User', kind: 'select', options: others },
      { name: 'configure', label: 'Configure', hint: 'Declare and delete', value: row?.configure ?? '.*', code: true },
      { name: 'write', label: 'Write', hint: 'Publish', value: row?.write ?? '.*', code: true },
      { name: 'read', label: 'Read', hint: 'Consume, get and purge', value: row?.read ?? '.*', code: true },
    ],
    verb: 'Set permissions',
    done: () => 'Permissions set',
    act: ({ other, ...body }) =>
      ask('PUT', path`permissions/${known.vhost ?? row?.vhost ?? other}/${known.user ?? row?.user ?? other}`, { body }),
  });

/** @param {any} row */
const forbid = (row) =>
  dialog.ask({
    title: `Clear permissions of ${row.user} in ${row.vhost}?`,
    about: h(
      'p',
      null,
      'The user’s open connections to this virtual host lose their permissions, and new connections are refused.',
    ),
    verb: 'Clear permissions',
    danger: true,
    done: () => 'Permissions cleared',
    act: () => ask('DELETE', path`permissions/${row.vhost}/${row.user}`),
  });

/** @param {any[]} rows @param {{user?: string, vhost?: string}} known @param {string[]} others */
export const permissions = (rows, known, others) =>
  h(
    'section',
    null,
    h(
      'div',
      { class: 'heading' },
      h('h2', null, 'Permissions'),
      h(
        'button',
        {
          onclick: () =>
            edit(
              known,
              others.filter((other) => !rows.some((row) => other === (known.user ? row.vhost : row.user))),
            ),
        },
        'Set permissions…',
      ),
    ),
    table(
      'Permissions',
      [
        {
          name: known.user ? 'Virtual host' : 'User',
          small: true,
          show: (row) =>
            known.user
              ? h('a', { href: to(['vhost', row.vhost]) }, row.vhost)
              : h('a', { href: to(['user', row.user]) }, row.user),
        },
        { name: 'Configure', show: (row) => h('code', null, row.configure || '(none)') },
        { name: 'Write', show: (row) => h('code', null, row.write || '(none)') },
        { name: 'Read', show: (row) => h('code', null, row.read || '(none)') },
        {
          name: '',
          number: true,
          small: true,
          show: (row) => [
            h('button', { class: 'quiet', onclick: () => edit(known, [], row) }, 'Edit…'),
            h('button', { class: 'quiet', onclick: () => forbid(row) }, 'Clear…'),
          ],
        },
      ],
      rows,
      known.user
        ? 'This user has no permissions in any virtual host and cannot connect.'
        : 'No user has permissions in this virtual host.',
    ),
  );

/**
 * The dialog to set limits. An empty field clears the limit.
 * @param {string} where
 * @param {string} name
 * @param {Record<string, number>} now
 * @param {[string, string][]} limits
 */
export const limit = (where, name, now, limits) =>
  dialog.ask({
    title: `Set limits for ${name}`,
    about: h('p', null, 'Leave a field empty for no limit. Lowering a limit does not close or delete anything.'),
    fields: limits.map(([key, label]) => ({
      name: key,
      label,
      kind: /** @type {'number'} */ ('number'),
      value: now[key] ?? '',
    })),
    verb: 'Set limits',
    done: () => 'Limits set',
    act: (values) =>
      ask('PUT', where, { body: Object.fromEntries(Object.entries(values).map(([key, value]) => [key, value ?? -1])) }),
  });

/**
 * The limits that virtual hosts and users have in common.
 * @type {[string, string][]}
 */
export const RATE_LIMITS = [
  ['max-publish-rate', 'Max messages per second'],
  ['max-publish-byte-rate', 'Max bytes per second'],
];

/**
 * @param {Record<string, number>} now
 * @param {[string, string][]} limits
 * @param {Record<string, number>} usage
 * @returns {[string, string][]}
 */
export const limitRows = (now, limits, usage = {}) =>
  limits.map(([key, label]) => {
    const used = key in usage ? ` (${usage[key]} used)` : '';
    return [label, key in now ? `${now[key]}${used}` : 'unlimited'];
  });
