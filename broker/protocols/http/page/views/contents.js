// The message browser of a queue. Browsing changes neither the order nor the delivery counts. The search is part
// of the URL.

import { Failure, get, path } from '../lib/api.js';
import { deleteChosen, moveChosen } from '../lib/contents.js';
import { reason } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { count, moment, number } from '../lib/format.js';
import { payload, properties } from '../lib/messages.js';
import { changed, here, to } from '../lib/place.js';
import { may, readOnly } from '../lib/who.js';

/** @typedef {Record<'state' | 'selector', string>} Search */

const COUNT = 20;
/** The number of bytes that are requested of each payload: in a list, and for a single message. */
const PREVIEW = 4096;
const WHOLE = 1 << 20;

const STATES = { '': 'All', ready: 'Ready', unacked: 'Unacked' };

const refresh = () => window.dispatchEvent(new Event('changed'));

/** The value of `after` with which a page starts at this message. An ID ends with an offset. @param {string} id */
function before(id) {
  const [, queue, partition, offset = '0'] = id.match(/^(\d+)(?:\.(\d+))?-(\d+)$/) ?? [];
  if (BigInt(offset) > 0) return id.replace(/\d+$/, String(BigInt(offset) - 1n));
  return partition ? `${queue}.${Number(partition) - 1}-${2n ** 63n}` : null;
}

/** @param {string} where @param {Search} search @param {string | null} after @param {string | null} id */
async function find(where, search, after, id) {
  if (!id) return get(where, { ...search, after, count: COUNT, truncate: PREVIEW });
  const { messages } = await get(where, { after: before(id), count: 1, truncate: WHOLE });
  return { messages: messages.filter((/** @type {any} */ one) => one.id === id), next: null };
}

/** @param {Search} draft the form's values, which must survive a refresh */
function form(draft) {
  /** @param {keyof Search} name @param {string} id */
  const bound = (name, id) => ({
    id,
    value: draft[name],
    oninput: (/** @type {any} */ event) => (draft[name] = event.target.value),
  });
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const address = changed({ ...draft, after: null });
    if (address === location.hash) refresh();
    else location.hash = address;
  };
  return h(
    'form',
    { class: 'finder', onsubmit: submit },
    h(
      'div',
      { class: 'field short' },
      h('label', { for: 'find-state' }, 'State'),
      h(
        'select',
        bound('state', 'find-state'),
        Object.entries(STATES).map(([key, text]) => h('option', { value: key }, text)),
      ),
    ),
    h(
      'div',
      { class: 'field long' },
      h('label', { for: 'search' }, 'Selector'),
      h('input', {
        ...bound('selector', 'search'),
        class: 'code',
        autocomplete: 'off',
        spellcheck: 'false',
        placeholder: "Any, or for example: region = 'eu' AND attempts > 3",
      }),
    ),
    h('button', { class: 'main' }, 'Search'),
  );
}

/** @param {any} one @param {Set<string>} chosen @param {string | null} whole the URL that shows the whole payload */
function article(one, chosen, whole) {
  const toggle = () => {
    if (!chosen.delete(one.id)) chosen.add(one.id);
    refresh();
  };
  return h(
    'article',
    { class: 'message', 'data-key': one.id },
    h(
      'div',
      { class: 'bar' },
      h(
        'label',
        { class: 'check' },
        h('input', { type: 'checkbox', checked: chosen.has(one.id), onchange: toggle }),
        h('b', null, `Message ${one.id}`),
      ),
      h('span', { class: 'tag' }, one.state),
      one.returns > 0 && h('span', { class: 'tag warn' }, `returned ${count(one.returns, 'time')}`),
      h('small', null, 'stored ', moment(one.stored_at)),
    ),
    properties(one),
    payload(one, whole),
  );
}

/** @param {{vhost: string, name: string}} queue @param {any[]} messages @param {Set<string>} chosen */
function tools(queue, messages, chosen) {
  const all = chosen.size === messages.length;
  const toggle = () => {
    if (all) chosen.clear();
    else for (const { id } of messages) chosen.add(id);
    refresh();
  };
  const disabled = chosen.size === 0;
  return h(
    'div',
    { class: 'chosen-bar' },
    h(
      'label',
      { class: 'check' },
      h('input', { type: 'checkbox', checked: all, indeterminate: !all && !disabled, onchange: toggle }),
      'Select all on this page',
    ),
    h('span', { class: 'fill found' }, `${number(chosen.size)} of ${count(messages.length, 'message')} selected`),
    h('button', { disabled, onclick: () => moveChosen(queue, new Set(chosen)) }, 'Move…'),
    h('button', { disabled, class: 'risky', onclick: () => deleteChosen(queue, new Set(chosen)) }, 'Delete…'),
  );
}

/** @param {string} vhost @param {string} name */
export default function contents(vhost, name) {
  const { query } = here();
  const after = query.get('after');
  const id = query.get('id');
  const search = { state: query.get('state') ?? '', selector: query.get('selector') ?? '' };
  const draft = { ...search };
  /** @type {Set<string>} */
  const chosen = new Set();
  /** @param {any} found */
  const nothing = ({ next }) => {
    if (id) return `Message ${id} is no longer in the queue.`;
    if (next) return 'No match so far. The search continues on the next page.';
    if (after) return 'No more messages.';
    return search.state || search.selector ? 'No message matches.' : 'The queue is empty.';
  };
  /** @param {any} found */
  const results = (found) => [
    found.messages.length === 0
      ? h('div', { class: 'empty' }, nothing(found))
      : [
          tools({ vhost, name }, found.messages, chosen),
          h(
            'section',
            { class: 'card contents', 'aria-label': 'Messages' },
            found.messages.map((/** @type {any} */ one) => article(one, chosen, id ? null : changed({ id: one.id }))),
          ),
        ],
    (after || found.next) &&
      !id &&
      h(
        'nav',
        { class: 'pager', 'aria-label': 'Pages' },
        after && h('a', { class: 'button', href: changed({ after: null }) }, 'First page'),
        found.next && h('a', { class: 'button', href: changed({ after: found.next }) }, 'Next page'),
      ),
  ];
  return {
    title: `Messages in ${name}`,
    every: 15,
    load: async () => {
      if (!may.use(vhost)) return {};
      try {
        const found = await find(path`queues/${vhost}/${name}/messages`, search, after, id);
        // Only visible messages can be selected.
        const shown = new Set(found.messages.map((/** @type {any} */ one) => one.id));
        for (const gone of [...chosen].filter((one) => !shown.has(one))) chosen.delete(gone);
        return { found };
      } catch (error) {
        // The form stays, so that an invalid selector can be corrected.
        if (error instanceof Failure && error.status === 400) return { wrong: reason(error) };
        throw error;
      }
    },
    show: (/** @type {any} */ { found, wrong }) => [
      h(
        'p',
        { class: 'sub' },
        h('a', { href: to(['queue', vhost, name]) }, 'Back to the queue'),
        id && h('a', { href: changed({ id: null }) }, 'All messages'),
        'Browsing does not change the order of messages or their delivery counts.',
      ),
      may.use(vhost) ? !id && form(draft) : readOnly(),
      wrong && h('p', { class: 'wrong', role: 'alert' }, wrong),
      found && results(found),
    ],
  };
}
