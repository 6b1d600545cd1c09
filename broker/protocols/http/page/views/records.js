// The record browser of a stream. The search is part of the URL. Record content is always rendered as text.

import { Failure, get, path } from '../lib/api.js';
import { reason } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, count, number, plural } from '../lib/format.js';
import { literal } from '../lib/messages.js';
import { changed, here, to } from '../lib/place.js';
import { may, readOnly } from '../lib/who.js';

/** @typedef {import('../lib/dom.js').Child} Child */
/** @typedef {{data: string, encoding: string, bytes: number, truncated: boolean}} Data */
/** @typedef {Record<'partition' | 'from' | 'at' | 'key' | 'format', string>} Search */

const COUNT = 20;
/** The number of bytes that are requested of each value: in a list, and for a single record. */
const PREVIEW = 4096;
const WHOLE = 1 << 20;

const STARTS = { oldest: 'Oldest', newest: `Last ${COUNT} offsets`, offset: 'Offset', time: 'Time' };
const FORMATS = { text: 'Text', hex: 'Hexadecimal' };

/** @type {Record<string, string>} */
const LIMITS = {
  scan_limit: 'it has examined as many records as one request may',
  time_limit: 'it has taken as long as one request may',
  size_limit: 'the result has reached its maximum size',
};

/** The API's parameters for where a search begins. @param {Search} search */
function start({ from, at }) {
  if (from === 'offset') {
    if (!/^\d+$/.test(at)) throw new Error('Enter the offset as a whole number.');
    return { offset: at };
  }
  if (from === 'time') {
    if (!/^\d{4}-/.test(at) || !(Date.parse(at) >= 0)) throw new Error('Enter a time such as 2030-01-31T08:00:00Z.');
    return { time: Date.parse(at) };
  }
  return from === 'newest' ? { offset: -COUNT } : {};
}

/** The same for its key. @param {Search} search */
function keyed({ key, format }) {
  if (format !== 'hex') return { key };
  const digits = key.replace(/\s/g, '');
  if (!/^([0-9a-f]{2})*$/i.test(digits)) throw new Error('Enter the key as pairs of hexadecimal digits.');
  const binary = digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
  return { key: btoa(binary), key_encoding: 'base64' };
}

/** @param {string} binary one character per byte */
const hex = (binary) => [...binary].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, '0')).join(' ');

/** Lines of 16 bytes, each with its position and its printable characters. @param {string} binary */
const dump = (binary) =>
  (binary.match(/.{1,16}/gs) ?? [])
    .map((line, nth) =>
      [(nth * 16).toString(16).padStart(6, '0'), hex(line).padEnd(47), line.replace(/[^ -~]/g, '.')].join('  '),
    )
    .join('\n');

/** @param {string} text */
const tag = (text) => h('span', { class: 'tag' }, text);

/** A key, or a header's name or value. @param {Data | null} data @returns {Child} */
function inline(data) {
  if (!data?.bytes) return tag(data ? 'empty' : 'null');
  const isText = data.encoding === 'string';
  return [
    h('code', null, isText ? literal(data.data) : hex(atob(data.data))),
    !isText && [' ', tag('hex')],
    data.truncated && [' ', tag(`truncated from ${bytes(data.bytes)}`)],
  ];
}

/** Producers choose timestamps, so one may be beyond the range of dates. @param {number | null} time */
function timestamp(time) {
  if (time === null) return tag('none');
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return String(time);
  return h('time', { datetime: date.toISOString(), title: date.toLocaleString() }, date.toISOString());
}

/** @param {Data | null} data @param {string | null} whole the URL that shows more of it */
function value(data, whole) {
  if (!data?.bytes) return h('p', null, tag(data ? 'empty value' : 'tombstone'));
  const isText = data.encoding === 'string';
  return [
    h('pre', { tabindex: 0, class: isText ? null : 'hex' }, isText ? literal(data.data) : dump(atob(data.data))),
    data.truncated &&
      h('p', null, h('small', null, 'The value is truncated. ', whole && h('a', { href: whole }, 'Show more'))),
  ];
}

/** @param {any} record @param {string | null} whole */
function article(record, whole) {
  const omitted = record.header_count - record.headers.length;
  /** @param {Child[][]} rows */
  const facts = (rows) =>
    h(
      'dl',
      null,
      rows.map(([name, content]) => h('div', null, h('dt', null, name), h('dd', null, content))),
    );
  return h(
    'article',
    { class: 'message', 'data-key': `${record.partition}:${record.offset}` },
    facts([
      ['Partition', String(record.partition)],
      ['Offset', String(record.offset)],
      ['Timestamp', timestamp(record.timestamp)],
      ['Size', bytes(record.value?.bytes)],
      ['Key', inline(record.key)],
    ]),
    record.headers.length > 0 &&
      facts(
        record.headers.map((/** @type {any} */ header) => [['Header ', inline(header.name)], inline(header.value)]),
      ),
    omitted > 0 && h('small', null, `${count(omitted, 'more header')} not shown`),
    value(record.value, whole),
  );
}

/** "1, 2, 3 and 40 others". @param {(string | number)[]} items */
const some = (items) =>
  items.slice(0, 10).join(', ') + (items.length > 10 ? ` and ${count(items.length - 10, 'other')}` : '');

/** Everything that the result may lack. @param {any} found */
function caveats({ stopped, next, unavailable, open_transactions: open, unreadable }) {
  const partitions = (/** @type {number[]} */ numbers) => `${plural(numbers.length, 'partition')} ${some(numbers)}`;
  const lines = [
    LIMITS[stopped] && `The search stopped early in partition ${next.split(':')[0]}, because ${LIMITS[stopped]}.`,
    unavailable.length > 0 && `The search skipped the unavailable ${partitions(unavailable)}.`,
    open.length > 0 && `An open transaction hides the newest records of ${partitions(open)}.`,
    unreadable.length > 0 && `Unreadable batches were skipped (partition:offset): ${some(unreadable)}.`,
  ].filter(Boolean);
  return (
    lines.length > 0 &&
    h(
      'div',
      { class: 'card' },
      lines.map((line) => h('p', { class: 'warn' }, line)),
    )
  );
}

/** @param {any} found */
function summary({ records, scanned, stopped }) {
  const result = records.length ? count(records.length, 'record') : 'No records';
  return `${result} found, ${number(scanned)} examined.${stopped ? '' : ' The search has reached the end.'}`;
}

/** @param {Search} draft the form's values, which must survive a refresh @param {() => void} submit */
function form(draft, submit) {
  /** @param {keyof Search} name */
  const bound = (name) => ({
    id: name === 'key' ? 'search' : `find-${name}`,
    value: draft[name],
    oninput: (/** @type {any} */ event) => {
      draft[name] = event.target.value;
      if (name === 'from') window.dispatchEvent(new Event('changed'));
    },
  });
  /** @param {keyof Search} name @param {Record<string, string>} options */
  const select = (name, options) =>
    h(
      'select',
      bound(name),
      Object.entries(options).map(([key, text]) => h('option', { value: key }, text)),
    );
  /** @param {string} label @param {HTMLElement} control @param {boolean} [isLong] */
  const field = (label, control, isLong) =>
    h('div', { class: isLong ? 'field long' : 'field' }, h('label', { for: control.id }, label), control);
  const example = { offset: '1500', time: '2030-01-31T08:00:00Z' }[draft.from];
  const text = { class: 'code', autocomplete: 'off', spellcheck: 'false' };
  return h(
    'form',
    {
      class: 'finder',
      onsubmit: (/** @type {Event} */ event) => {
        event.preventDefault();
        submit();
      },
    },
    field('Partition', h('input', { ...bound('partition'), type: 'number', min: 0, placeholder: 'All' })),
    field('Start at', select('from', STARTS)),
    field('Offset or time', h('input', { ...bound('at'), ...text, placeholder: example, disabled: !example }), true),
    field('Key', h('input', { ...bound('key'), ...text, placeholder: 'Any' }), true),
    field('Key format', select('format', FORMATS)),
    h('button', { class: 'main' }, 'Search'),
  );
}

/** @param {string} vhost @param {string} name */
export default function records(vhost, name) {
  const { query } = here();
  /** @type {Search} */
  const search = {
    partition: query.get('partition') ?? '',
    from: query.get('from') ?? 'oldest',
    at: query.get('at') ?? '',
    key: query.get('key') ?? '',
    format: query.get('format') ?? 'text',
  };
  const draft = { ...search };
  const isSingle = query.has('single');
  const find = async () => {
    try {
      const found = await get(path`streams/${vhost}/${name}/records`, {
        partition: search.partition,
        ...start(search),
        ...keyed(search),
        cursor: query.get('cursor'),
        count: isSingle ? 1 : COUNT,
        truncate: isSingle ? WHOLE : PREVIEW,
      });
      return { found };
    } catch (error) {
      if (!(error instanceof Failure && error.status === 0)) return { error: reason(error) };
      // The next refresh tries again.
      result = undefined;
      throw error;
    }
  };
  /** A search runs once, so that a refresh neither repeats its work nor replaces what the user is reading. @type {Promise<any> | undefined} */
  let result;
  const submit = () => {
    const address = to(['records', vhost, name], draft);
    if (address === location.hash) window.dispatchEvent(new HashChangeEvent('hashchange'));
    else location.hash = address;
  };
  const whole = (/** @type {any} */ { partition, offset }) =>
    isSingle ? null : to(['records', vhost, name], { partition, from: 'offset', at: offset, single: true });
  return {
    title: `Records of ${name}`,
    load: async () => (may.use(vhost) ? (result ??= find()) : {}),
    show: (/** @type {any} */ { found, error }) => [
      h(
        'p',
        { class: 'sub' },
        h('a', { href: to(['stream', vhost, name]) }, 'Partitions and groups'),
        'Committed records, ordered by partition and offset. Browsing moves no consumer.',
      ),
      may.use(vhost) ? form(draft, submit) : readOnly(),
      error && h('p', { class: 'wrong', role: 'alert' }, error),
      found &&
        h(
          'section',
          { class: 'records', 'aria-label': 'Records' },
          h('p', { class: 'found', role: 'status' }, summary(found)),
          caveats(found),
          found.records.length > 0 &&
            h(
              'div',
              { class: 'card' },
              found.records.map((/** @type {any} */ record) => article(record, whole(record))),
            ),
          found.next &&
            h(
              'a',
              { class: 'button', href: changed({ cursor: found.next }), onclick: () => window.scrollTo(0, 0) },
              found.stopped === 'count' ? 'Next records' : 'Continue the search',
            ),
        ),
    ],
  };
}
