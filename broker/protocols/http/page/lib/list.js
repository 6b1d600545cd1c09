// Tables with sorting, filtering and pagination, done by the server where the API supports it. The
// query is stored in the URL, and the column selection in the browser.

import { Failure, get } from './api.js';
import { h } from './dom.js';
import { number } from './format.js';
import { changed, here, remember, remembered, replace } from './place.js';

/** @typedef {import('./dom.js').Child} Child */
/**
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: any) => Child} show
 * @property {string} [sort] the field to sort by
 * @property {boolean} [number] right-aligned
 * @property {boolean} [text] wraps over several lines
 * @property {string} [hint] the tooltip of the header
 * @property {boolean} [off] hidden by default
 * @property {boolean} [small] also shown on narrow screens
 */
/** @typedef {{items: any[], total_count: number, filtered_count: number, page: number, page_count: number}} Answer */
/** @typedef {{sort?: string, desc?: boolean}} Order */

const SIZE = 50;

/** @param {Order} order */
function wanted(order) {
  const { query } = here();
  return {
    page: Number(query.get('page')) || 1,
    sort: query.get('sort') ?? order.sort ?? '',
    desc: query.has('sort') ? query.has('desc') : (order.desc ?? false),
    name: query.get('name') ?? '',
    regex: query.has('regex'),
  };
}

/**
 * Fetches one page, sorted and filtered by the server.
 * @param {string} where
 * @param {Order} order
 * @param {string[]} [columns] the fields to request
 * @param {import('./api.js').Query} [more] further query parameters
 * @returns {Promise<Answer>}
 */
export async function paged(where, order, columns, more) {
  const { page, sort, desc, name, regex } = wanted(order);
  const query = {
    page_size: SIZE,
    sort,
    sort_reverse: desc,
    name,
    use_regex: regex,
    columns: columns?.join(',') ?? '',
    ...more,
  };
  try {
    return await get(where, { page, ...query });
  } catch (error) {
    // The list has shrunk and the page no longer exists.
    if (error instanceof Failure && error.status === 400 && page > 1) return get(where, { page: 1, ...query });
    throw error;
  }
}

/** @param {any} row @param {string} path */
const at = (row, path) => path.split('.').reduce((value, key) => value?.[key], row);

/**
 * Sorts, filters and paginates in the browser, for routes without pagination.
 * @param {any[]} rows
 * @param {Order} order
 * @param {(row: any) => string} text the text that the filter applies to
 * @returns {Answer}
 */
export function local(rows, order, text = (row) => row.name) {
  const { page, sort, desc, name, regex } = wanted(order);
  let fits = (/** @type {string} */ value) => value.toLowerCase().includes(name.toLowerCase());
  if (regex) {
    try {
      const pattern = new RegExp(name, 'i');
      fits = (value) => pattern.test(value);
    } catch {
      throw new Failure(400, 'Invalid regular expression');
    }
  }
  const found = rows.filter((row) => fits(text(row)));
  if (sort) {
    const value = (/** @type {any} */ row) => at(row, sort) ?? '';
    const sign = desc ? -1 : 1;
    found.sort((a, b) => {
      const one = value(a);
      const other = value(b);
      return (
        sign *
        (typeof one === 'number' && typeof other === 'number' ? one - other : String(one).localeCompare(String(other)))
      );
    });
  }
  const pages = Math.max(1, Math.ceil(found.length / SIZE));
  const nth = Math.min(page, pages);
  return {
    items: found.slice((nth - 1) * SIZE, nth * SIZE),
    total_count: rows.length,
    filtered_count: found.length,
    page: nth,
    page_count: pages,
  };
}

/** @type {ReturnType<typeof setTimeout> | undefined} */
let typing;

/** @param {Record<string, any>} query */
const search = (query) => {
  clearTimeout(typing);
  typing = setTimeout(() => replace(changed({ page: null, ...query })), 250);
};

/**
 * @param {object} list
 * @param {string} list.of the plural name of the rows, such as `queues`; also the storage key
 * @param {Column[]} list.columns
 * @param {Answer} list.answer
 * @param {(row: any) => string} list.key
 * @param {Child} list.empty shown if there are no rows
 * @param {Order} [list.order]
 * @param {Child} [list.tools] buttons next to the search field
 * @param {Selection} [list.selection]
 */
export function list({ of, columns, answer, key, empty, order = {}, tools, selection }) {
  const { sort, desc, name, regex } = wanted(order);
  // Only the user's own choices are stored, so a new or renamed column gets its default.
  const picked = /** @type {Record<string, boolean>} */ (remembered(`visible.${of}`, {}));
  const isVisible = (/** @type {Column} */ column) => picked[column.name] ?? !column.off;
  const shown = columns.filter((column, nth) => nth === 0 || isVisible(column));
  const pick = (/** @type {string} */ column, /** @type {boolean} */ on) => {
    remember(`visible.${of}`, { ...picked, [column]: on });
    replace(location.hash);
  };
  const keys = answer.items.map(key);
  const from = (answer.page - 1) * SIZE + 1;
  const range = answer.items.length
    ? `${number(from)}–${number(from + answer.items.length - 1)} of ${number(answer.filtered_count)}`
    : '';
  const bar = h(
    'div',
    { class: 'bar' },
    h(
      'div',
      { class: 'search' },
      h('input', {
        type: 'search',
        id: 'search',
        placeholder: `Search ${of}`,
        'aria-label': `Search ${of}`,
        value: name,
        oninput: (/** @type {any} */ event) => search({ name: event.target.value }),
      }),
      h(
        'label',
        { class: 'inside', title: 'Search with a regular expression' },
        h('input', {
          type: 'checkbox',
          checked: regex,
          onchange: (/** @type {any} */ event) => replace(changed({ regex: event.target.checked, page: null })),
        }),
        'regex',
      ),
    ),
    h('span', { class: 'found', role: 'status' }, range, name && ` (${number(answer.total_count)} total)`),
    h(
      'details',
      { class: 'menu' },
      h('summary', null, 'Columns'),
      h(
        'fieldset',
        null,
        h('legend', { class: 'unseen' }, 'Columns'),
        columns.slice(1).map((column) =>
          h(
            'label',
            { class: 'check' },
            h('input', {
              type: 'checkbox',
              checked: isVisible(column),
              onchange: (/** @type {any} */ event) => pick(column.name, event.target.checked),
            }),
            column.name,
          ),
        ),
      ),
    ),
    h('span', { class: 'fill' }),
    tools,
  );
  if (!answer.items.length) {
    return [
      bar,
      h(
        'div',
        { class: 'empty' },
        name
          ? [`No ${of} match “${name}”. `, h('a', { href: changed({ name: null, regex: null }) }, 'Clear search')]
          : empty,
      ),
    ];
  }
  const head = (/** @type {Column} */ column) => {
    const active = column.sort && column.sort === sort;
    // Numeric columns sort in descending order first.
    const next = { sort: column.sort, desc: active ? !desc : Boolean(column.number), page: null };
    const text = column.sort
      ? h('a', { href: changed(next), title: column.hint }, column.name)
      : h('span', { title: column.hint }, column.name);
    const sorted = active ? (desc ? 'descending' : 'ascending') : null;
    return h('th', { scope: 'col', class: classes(column), 'aria-sort': sorted }, text);
  };
  const body = answer.items.map((row, nth) =>
    h(
      'tr',
      { 'data-key': keys[nth], class: selection?.has(keys[nth] ?? '') ? 'chosen' : null },
      selection && h('td', { class: 'pick' }, selection.box(keys[nth] ?? '', row)),
      shown.map((column, first) =>
        h(first === 0 ? 'th' : 'td', { class: classes(column), scope: first === 0 ? 'row' : null }, column.show(row)),
      ),
    ),
  );
  return [
    selection?.bar() ?? null,
    bar,
    h(
      'div',
      { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': of },
      h(
        'table',
        { class: 'list' },
        h(
          'thead',
          null,
          h('tr', null, selection && h('td', { class: 'pick' }, selection.all(answer.items, key)), shown.map(head)),
        ),
        h('tbody', null, body),
      ),
    ),
    answer.page_count > 1 && pager(answer),
  ];
}

/** @param {Column} column */
const classes = (column) =>
  [column.number && 'number', column.text && 'text', !column.small && 'wide'].filter(Boolean).join(' ') || null;

/** @param {Answer} answer */
function pager({ page, page_count }) {
  const link = (/** @type {number} */ to, /** @type {string} */ text, /** @type {string} */ label) =>
    to < 1 || to > page_count || to === page
      ? h('span', { class: 'button off', 'aria-hidden': 'true' }, text)
      : h('a', { class: 'button', href: changed({ page: to }), 'aria-label': label }, text);
  return h(
    'nav',
    { class: 'pager', 'aria-label': 'Pagination' },
    link(1, '«', 'First page'),
    link(page - 1, '‹', 'Previous page'),
    h('span', null, `Page ${number(page)} of ${number(page_count)}`),
    link(page + 1, '›', 'Next page'),
    link(page_count, '»', 'Last page'),
  );
}

/** The selected rows, across all pages. */
export class Selection {
  /** @type {Map<string, any>} */
  #chosen = new Map();
  /**
   * @param {(rows: any[]) => Child} tools
   * @param {(row: any) => boolean} isSelectable
   */
  constructor(tools, isSelectable) {
    this.isSelectable = isSelectable;
    this.tools = tools;
  }

  /** @param {string} key */
  has(key) {
    return this.#chosen.has(key);
  }

  clear() {
    this.#chosen.clear();
    replace(location.hash);
  }

  /** @param {string} key @param {any} row */
  box(key, row) {
    if (!this.isSelectable(row)) return null;
    // Confirmation dialogs report message counts from these rows, so keep them current.
    if (this.has(key)) this.#chosen.set(key, row);
    return h('input', {
      type: 'checkbox',
      'aria-label': `Select ${key}`,
      checked: this.has(key),
      onchange: (/** @type {any} */ event) => {
        if (event.target.checked) this.#chosen.set(key, row);
        else this.#chosen.delete(key);
        replace(location.hash);
      },
    });
  }

  /** @param {any[]} page @param {(row: any) => string} key */
  all(page, key) {
    const rows = page.filter(this.isSelectable);
    if (!rows.length) return null;
    const every = rows.every((row) => this.has(key(row)));
    return h('input', {
      type: 'checkbox',
      'aria-label': 'Select all on this page',
      checked: every,
      indeterminate: !every && rows.some((row) => this.has(key(row))),
      onchange: () => {
        for (const row of rows) {
          if (every) this.#chosen.delete(key(row));
          else this.#chosen.set(key(row), row);
        }
        replace(location.hash);
      },
    });
  }

  bar() {
    const rows = [...this.#chosen.values()];
    if (!rows.length) return null;
    return h(
      'div',
      { class: 'chosen-bar', role: 'status' },
      h('b', null, `${number(rows.length)} selected`),
      this.tools(rows),
      h('button', { class: 'quiet', onclick: () => this.clear() }, 'Clear selection'),
    );
  }
}

/**
 * A grid of labeled values.
 * @param {...([string, Child] | false | null | undefined)} rows
 */
export const facts = (...rows) =>
  h(
    'dl',
    { class: 'facts' },
    rows.flatMap((row) => (row ? [h('div', null, h('dt', null, row[0]), h('dd', null, row[1]))] : [])),
  );

/** A figure in a row of `tiles`. @param {string} name @param {string} value */
export const tile = (name, value) => h('div', { class: 'tile' }, h('span', null, name), h('b', null, value));

/**
 * A short table without search or pagination.
 * @param {string} label
 * @param {Column[]} columns
 * @param {any[]} rows
 * @param {Child} empty
 */
export const table = (label, columns, rows, empty) =>
  rows.length === 0
    ? h('p', { class: 'none' }, empty)
    : h(
        'div',
        { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': label },
        h(
          'table',
          { class: 'list' },
          h(
            'thead',
            null,
            h(
              'tr',
              null,
              columns.map((column) =>
                h('th', { scope: 'col', class: classes(column), title: column.hint }, column.name),
              ),
            ),
          ),
          h(
            'tbody',
            null,
            rows.map((row) =>
              h(
                'tr',
                null,
                columns.map((column) => h('td', { class: classes(column) }, column.show(row))),
              ),
            ),
          ),
        ),
      );
