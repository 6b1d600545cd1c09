// The list of users.

import { ask, get, path } from '../lib/api.js';
import * as dialog from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { list, local } from '../lib/list.js';
import { to } from '../lib/place.js';
import { who } from '../lib/who.js';

const ORDER = { sort: 'name' };

/** The management access that each tag grants. AMQP clients need no tag. @type {[string, string][]} */
const TAGS = [
  ['', 'none: messaging only, no management access'],
  ['management', 'management: own virtual hosts'],
  ['policymaker', 'policymaker: own virtual hosts and their policies'],
  ['monitoring', 'monitoring: own virtual hosts, and all statistics'],
  ['administrator', 'administrator: full access'],
];

/** @param {string[]} tags */
export const tagsOf = (tags) =>
  tags.length ? tags.map((tag) => [h('span', { class: 'tag' }, tag), ' ']) : h('span', { class: 'zero' }, 'none');

/** @param {any} [user] the existing user, when editing */
export function edit(user) {
  const secret = () => btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(18)))).replace(/[+/]/g, 'x');
  const tags = user?.tags.join(',') ?? '';
  const box = dialog.ask({
    title: user ? `Edit user ${user.name}` : 'Add user',
    fields: [
      !user && { name: 'name', label: 'Name', required: true },
      {
        name: 'password',
        label: user ? 'New password' : 'Password',
        kind: 'password',
        required: !user,
        hint: user ? 'Leave empty to keep the current password. Changing it ends the user’s sessions.' : '',
      },
      h(
        'button',
        {
          type: 'button',
          onclick: () => {
            const field = /** @type {HTMLInputElement} */ (box.querySelector('input[name=password]'));
            field.type = 'text';
            field.value = secret();
            field.select();
          },
        },
        'Generate password',
      ),
      {
        name: 'tag',
        label: 'Tags',
        kind: 'select',
        // Keep a custom combination of tags selectable, so that saving does not replace it.
        options: TAGS.some(([tag]) => tag === tags) ? TAGS : [[tags, tags], ...TAGS],
        value: tags,
      },
      !user && {
        name: 'vhost',
        label: 'Grant full permissions in virtual host',
        kind: 'select',
        options: [['', '(none)'], .../** @type {[string, string][]} */ (who.vhosts.map((vhost) => [vhost, vhost]))],
        value: who.vhost || '/',
      },
    ],
    verb: user ? 'Save' : 'Add user',
    done: ({ name }) => (user ? `User ${user.name} updated` : `User ${name} added`),
    act: async ({ name = user?.name, password, tag, vhost }) => {
      // With `create: false`, the node keeps the current password.
      const known = user && !password ? { create: false } : { password };
      await ask('PUT', path`users/${name}`, { body: { ...known, tags: tag } });
      if (vhost)
        await ask('PUT', path`permissions/${vhost}/${name}`, { body: { configure: '.*', write: '.*', read: '.*' } });
      if (!user) location.hash = to(['user', name]);
    },
  });
}

export default () => ({
  title: 'Users',
  load: async () => local(await get('users', { columns: 'name,tags,permissions,limits' }), ORDER),
  show: (/** @type {any} */ answer) =>
    list({
      of: 'users',
      columns: [
        { name: 'Name', sort: 'name', small: true, show: (row) => h('a', { href: to(['user', row.name]) }, row.name) },
        { name: 'Tags', sort: 'tags', small: true, show: (row) => tagsOf(row.tags) },
        {
          name: 'Virtual hosts',
          show: (row) => Object.keys(row.permissions ?? {}).join(', ') || h('span', { class: 'bad' }, 'no access'),
        },
        {
          name: 'Limits',
          show: (row) =>
            Object.entries(row.limits ?? {})
              .map(([name, limit]) => `${name} ${limit}`)
              .join(', ') || h('span', { class: 'zero' }, 'none'),
        },
      ],
      answer,
      order: ORDER,
      key: (row) => row.name,
      tools: h('button', { class: 'main', onclick: () => edit() }, 'Add user…'),
      empty: 'No users.',
    }),
});
