// Tests the operator's tasks in a real browser: diagnosing backlogs, acting on messages and editing policies.

import assert from 'node:assert/strict';
import { mkdir, readFile } from 'node:fs/promises';
import { after, afterEach, before, test } from 'node:test';

import {
  accessibilityViolations,
  addKey,
  launch,
  login,
  open,
  setKeys,
  settled,
  view,
  wrongPlurals,
} from './browser.js';
import { Cluster, until } from './cluster.js';
import { consume } from './consumer.js';

const HOSTILE = '<img src=x onerror=alert(1)>"\'&';

let cluster;
let browser;
let page;
const base = () => cluster.nodes[0].http;
const button = (name) => page.getByRole('button', { name, exact: true });
const link = (name) => page.getByRole('link', { name, exact: true });
const dialog = () => page.getByRole('dialog');
const group = (name) => dialog().getByRole('group', { name, exact: true });
const diagnosis = () => page.getByRole('region', { name: 'Diagnosis' });

const declare = (queue, args = {}) => cluster.api('PUT', `queues/%2F/${queue}`, { durable: true, arguments: args });
const publish = (queue, payload, headers = {}) =>
  cluster.api('POST', 'exchanges/%2F/amq.default/publish', {
    routing_key: queue,
    properties: { headers },
    payload,
    payload_encoding: 'string',
  });
const payloads = async (queue) =>
  (await cluster.api('GET', `queues/%2F/${queue}/messages?count=100`)).messages.map(({ payload }) => payload);

/** Starts a consumer for the duration of a test. It connects to another node than the page. */
async function consumer(t, options, handle) {
  const socket = await consume(cluster.nodes[1].amqp, options, handle);
  t.after(() => socket.destroy());
}

/** Checks the current view, also at a phone's width. Saves screenshots in both themes if PICTURES is set. */
async function inspect(name) {
  assert.equal(await page.locator('img[src="x"]').count(), 0, name);
  assert.deepEqual(await wrongPlurals(page), [], name);
  assert.deepEqual(await accessibilityViolations(page), [], name);
  for (const colorScheme of process.env.PICTURES ? ['dark', 'light'] : []) {
    await page.emulateMedia({ colorScheme });
    await mkdir(process.env.PICTURES, { recursive: true });
    await page.screenshot({ path: `${process.env.PICTURES}/${name}-${colorScheme}.png`, fullPage: true });
  }
  const size = page.viewportSize();
  await page.setViewportSize({ width: 390, height: 844 });
  await page.waitForFunction(() => document.documentElement.scrollWidth <= document.documentElement.clientWidth);
  await page.setViewportSize(size);
}

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start(process.env.WARREN), launch()]);
  page = await open(browser);
  // Views refresh every second, so that the tests wait less.
  await page.addInitScript(() => localStorage.setItem('warren.pace', '0.2'));
  await login(page, base());
  await settled(page);
});

afterEach(async () => {
  await page.keyboard.press('Escape');
  assert.deepEqual(page.wrong.splice(0), []);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test('five causes of a backlog are diagnosed, and a poison message is moved away', async (t) => {
  const cases = [
    { queue: 'exports', title: 'No consumer', label: 'no consumer', remedy: /Start the application/ },
    { queue: 'invoices', title: 'Stuck consumer', label: 'stuck consumer', client: HOSTILE, remedy: /Restart/ },
    { queue: 'images', title: 'Slow consumers', label: 'slow consumers', client: 'resizer', remedy: /Add consumers/ },
    { queue: 'payments', title: 'Poison message', label: 'poison message', client: 'billing', remedy: /Move the/ },
    {
      queue: 'ledger',
      title: 'Stuck single active consumer',
      label: 'stuck active consumer',
      client: 'ledger-a',
      remedy: /next consumer/,
    },
  ];
  const queues = cases.map(({ queue }) => queue);
  await Promise.all(
    [...queues, 'parked'].map((queue) =>
      declare(queue, queue === 'ledger' ? { 'x-single-active-consumer': true } : {}),
    ),
  );
  const poison = '{"amount":"NaN"}';
  await publish('payments', poison);
  await consumer(t, { name: HOSTILE, queue: 'invoices', prefetch: 3 });
  await consumer(t, { name: 'resizer', queue: 'images', prefetch: 1 }, ({ ack }) => setTimeout(ack, 2000));
  await consumer(t, { name: 'billing', queue: 'payments', prefetch: 1 }, ({ body, ack, requeue }) =>
    body === poison ? setTimeout(requeue, 150) : ack(),
  );
  await consumer(t, { name: 'ledger-a', queue: 'ledger', prefetch: 2 });
  await consumer(t, { name: 'ledger-b', queue: 'ledger', prefetch: 2 }, ({ ack }) => ack());
  let published;
  const load = setInterval(() => (published = Promise.allSettled(queues.map((queue) => publish(queue, '{}')))), 400);
  t.after(async () => {
    clearInterval(load);
    await published;
    await Promise.all(queues.map((queue) => cluster.api('DELETE', `queues/%2F/${queue}`)));
  });

  await view(page, base(), 'queues');
  for (const { queue, label } of cases)
    await page.getByRole('row').filter({ hasText: queue }).getByText(label, { exact: true }).waitFor();
  await inspect('backlogs');
  await view(page, base(), '');
  const health = page.getByRole('region', { name: 'Cluster health' });
  for (const queue of queues) await health.getByRole('link', { name: queue }).waitFor();
  await health.getByRole('heading', { name: 'Cluster degraded' }).waitFor();
  await inspect('backlogs-overview');

  for (const { queue, title, client, remedy } of cases) {
    await view(page, base(), `queue/%2F/${queue}`);
    await diagnosis().getByRole('heading', { name: title, exact: true }).waitFor();
    assert.deepEqual(await diagnosis().locator('dd a').allInnerTexts(), client ? [client] : []);
    assert.match(await diagnosis().innerText(), remedy);
    await diagnosis().getByText('Forecast').waitFor();
  }
  const cells = (client) => page.getByRole('row').filter({ hasText: client }).getByRole('cell').allInnerTexts();
  assert.match((await cells('ledger-a')).slice(5).join(), /^yes,2,2,\d+\s(s|min),0$/);
  assert.equal((await cells('ledger-b')).slice(5).join(), 'waiting,2,0,–,0');
  await inspect('stuck');
  await view(page, base(), 'consumers');
  await link(HOSTILE).waitFor();
  await inspect('consumers');

  await view(page, base(), 'queue/%2F/payments');
  assert.match(await page.locator('.tile', { hasText: 'Redelivered' }).innerText(), /[1-9].*\/s/);
  await inspect('poison');
  await link('Show message').click();
  await page.locator('pre').getByText('"amount": "NaN"').waitFor();
  await link('Back to the queue').click();
  await button('Move message…').click();
  await dialog().getByLabel('Destination queue').fill('parked');
  await button('Move message').click();
  await page.getByText('1 message moved to parked').waitFor();
  assert.deepEqual(await payloads('parked'), [poison]);
  await until('the backlog is consumed', async () => (await payloads('payments')).length < 3);
  await diagnosis().getByRole('heading', { name: 'Poison message' }).waitFor({ state: 'detached' });
});

test('a blocked group is diagnosed, and continues when its first message is moved away', async (t) => {
  await Promise.all([declare('grouped', { 'x-message-groups': true }), declare('aside')]);
  t.after(() => Promise.all(['grouped', 'aside'].map((queue) => cluster.api('DELETE', `queues/%2F/${queue}`))));
  await consumer(t, { name: HOSTILE, queue: 'grouped', prefetch: 9 }, ({ body, ack }) => body === 'held' || ack());
  for (const body of ['held', 'next']) await publish('grouped', body, { 'x-group-id': 'a' });
  await view(page, base(), 'queue/%2F/grouped');
  const heading = diagnosis().getByRole('heading', { name: 'Blocked message group' });
  // The consumer is not stuck while it finishes other messages.
  await until('it is diagnosed', () => publish('grouped', 'other').then(() => heading.isVisible()));
  assert.deepEqual(await diagnosis().locator('dd a').allInnerTexts(), [HOSTILE]);
  assert.deepEqual(await diagnosis().getByRole('button').allInnerTexts(), ['Move message…']);
  await button('Move message…').click();
  await dialog().getByLabel('Destination queue').fill('aside');
  await button('Move message').click();
  await until('the group has continued', async () => (await payloads('grouped')).length === 0);
  assert.deepEqual(await payloads('aside'), ['held']);
});

test('the dialogs for deletions count deferred dead letters', async (t) => {
  await declare('refusing', { 'x-max-length': 0, 'x-overflow': 'reject-publish' });
  await declare('deferring', {
    'x-message-ttl': 0,
    'x-dead-letter-exchange': '',
    'x-dead-letter-routing-key': 'refusing',
  });
  t.after(() => Promise.all(['deferring', 'refusing'].map((queue) => cluster.api('DELETE', `queues/%2F/${queue}`))));
  await publish('deferring', 'expired');
  await until('it is deferred', async () => (await cluster.api('GET', 'queues/%2F/deferring')).messages_deferred === 1);
  const countIn = async (action) => {
    await button(action).click();
    const text = await dialog().locator('b').last().innerText();
    await page.keyboard.press('Escape');
    return Number(text.match(/([\d,]+) messages?$/)[1].replaceAll(',', ''));
  };
  await view(page, base(), 'queue/%2F/deferring');
  assert.deepEqual([await countIn('Purge…'), await countIn('Delete…')], [0, 1]);
  await view(page, base(), 'queues');
  await page.getByRole('row').filter({ hasText: 'deferring' }).getByRole('checkbox').check();
  assert.deepEqual([await countIn('Purge…'), await countIn('Delete…')], [0, 1]);
  await page.getByRole('row').filter({ hasText: 'deferring' }).getByRole('checkbox').uncheck();
  await view(page, base(), 'vhost/%2F');
  assert.equal(await countIn('Delete…'), (await cluster.api('GET', 'vhosts/%2F')).messages + 1);
});

test('the dialogs for deletions warn of messages that they cannot count', async (t) => {
  const delayed = { type: 'x-delayed-message', durable: true, arguments: { 'x-delayed-type': 'direct' } };
  await Promise.all([declare('uncounted'), cluster.api('PUT', 'exchanges/%2F/later', delayed)]);
  t.after(() => Promise.all(['queues/%2F/uncounted', 'exchanges/%2F/later'].map((it) => cluster.api('DELETE', it))));
  await view(page, base(), 'exchange/%2F/later');
  await button('Delete…').click();
  assert.match(await dialog().innerText(), /All scheduled messages/);
  await page.keyboard.press('Escape');
  // The API's row of a queue without a leader has the count 0.
  const row = (/** @type {URL} */ url) => url.pathname.endsWith('/queues/%2F/uncounted');
  const down = { ...(await cluster.api('GET', 'queues/%2F/uncounted')), state: 'down' };
  await page.route(row, (route) => route.fulfill({ json: down }));
  t.after(() => page.unroute(row));
  await view(page, base(), 'queue/%2F/uncounted');
  await button('Delete…').click();
  assert.match(await dialog().innerText(), /An unknown number of messages will be/);
  await page.keyboard.press('Escape');
  await view(page, base(), '');
});

test('every cause of a backlog has a label', async () => {
  const model = await readFile(new URL('../../client/http/src/model/backlogs.rs', import.meta.url), 'utf8');
  const variants = [...model.matchAll(/Self::(\w+) => "/g)].map(([, name]) => name).filter((name) => name !== 'Other');
  assert.ok(variants.includes('SlowConsumers'));
  const causes = variants.map((name) => name.replace(/\B[A-Z]/g, '-$&').toLowerCase());
  const unlabelled = await page.evaluate(async (all) => {
    const { causeOf } = await import(new URL('page/lib/backlog.js', location.href));
    return all.filter((cause) => causeOf(cause) === causeOf('other'));
  }, causes);
  assert.deepEqual(unlabelled, []);
});

test('a paused queue delivers nothing until it is resumed', async (t) => {
  await declare('mail');
  const received = [];
  await consumer(t, { name: 'mailer', queue: 'mail', prefetch: 5 }, ({ body, ack }) => received.push(body) && ack());
  await view(page, base(), 'queue/%2F/mail');
  await button('Pause…').click();
  await button('Pause queue').click();
  await diagnosis().getByText('by guest').waitFor();
  await publish('mail', 'held back');
  await view(page, base(), 'queues');
  await page.getByRole('row').filter({ hasText: 'mail' }).getByText('paused').waitFor();
  await view(page, base(), '');
  await page.getByText('1 queue is paused').waitFor();
  await view(page, base(), 'queue/%2F/mail');
  assert.deepEqual([received, await payloads('mail')], [[], ['held back']]);
  await button('Resume').click();
  await until('the message is delivered', () => received.length === 1);
  await diagnosis().waitFor({ state: 'detached' });
});

test('messages are browsed by page, state and selector, and chosen ones are moved or deleted', async (t) => {
  await Promise.all([declare('orders'), declare('held')]);
  const bodies = ['{"id":12345678901234567890,"items":[],"note":"a, {b}"}', HOSTILE, 'x'.repeat(5000)];
  while (bodies.length < 23) bodies.push(`order ${bodies.length}`);
  for (const [nth, body] of bodies.entries()) await publish('orders', body, { nth });
  await consumer(t, { name: 'shop', queue: 'orders', prefetch: 2 });
  const messages = page.getByRole('article');
  const shows = (what, expected) =>
    until(what, async () => (await messages.locator('pre').allTextContents()).join() === expected.join());
  const search = async (state, selector) => {
    await page.getByLabel('State').selectOption(state);
    await page.getByLabel('Selector').fill(selector);
    await button('Search').click();
  };
  const json = '{\n  "id": 12345678901234567890,\n  "items": [],\n  "note": "a, {b}"\n}';

  await view(page, base(), 'queue/%2F/orders');
  await link('Browse messages').click();
  await shows('the first page', [json, HOSTILE, 'x'.repeat(4096), ...bodies.slice(3, 20)]);
  await link('Show more').click();
  await shows('the whole payload', [bodies[2]]);
  await link('All messages').click();
  await link('Next page').click();
  await shows('the second page', bodies.slice(20));
  await search('Unacked', '');
  await shows('the unacknowledged messages', [json, HOSTILE]);
  await messages.first().getByRole('checkbox').check();
  await inspect('messages');
  await search('All', 'nth >');
  await page.getByRole('alert').filter({ hasText: 'selector' }).waitFor();
  await search('Ready', 'nth > 19');
  await shows('the matching messages', bodies.slice(20));

  await messages.first().getByRole('checkbox').check();
  await button('Delete…').click();
  await button('Delete message').click();
  await shows('the remaining messages', bodies.slice(21));
  await page.getByLabel('Select all on this page').check();
  await button('Move…').click();
  await dialog().getByLabel('Destination queue').fill('missing');
  await button('Move messages').click();
  await dialog().getByRole('alert').filter({ hasText: 'missing' }).waitFor();
  await dialog().getByLabel('Destination queue').fill('held');
  await button('Move messages').click();
  await page.getByText('No message matches.').waitFor();
  assert.deepEqual([await payloads('orders'), await payloads('held')], [bodies.slice(0, 20), bodies.slice(21)]);
});

test('a move and a redrive stop at the length limit of their destination, and report what remains', async () => {
  await declare('stranded');
  await declare('narrow', { 'x-max-length': 2 });
  const bodies = ['0', '1', '2', '3', '4'];
  for (const body of bodies) await publish('stranded', body);
  await view(page, base(), 'queue/%2F/stranded');
  for (const [opener, verb, summary] of [
    ['Move messages…', 'Move messages', '2 messages moved to narrow'],
    ['Redrive…', 'Redrive', '0 messages redriven'],
  ]) {
    await button(opener).click();
    await dialog().getByLabel('Destination queue').fill('narrow');
    await button(verb).click();
    await dialog().getByText(summary).waitFor();
    await dialog().getByText("3 messages not moved: queue 'narrow' has no room").waitFor();
    await button('Cancel').click();
    assert.deepEqual([await payloads('narrow'), await payloads('stranded')], [bodies.slice(0, 2), bodies.slice(2)]);
  }
});

test('the list of shovels shows the messages that were unroutable', async () => {
  await declare('unsorted');
  const value = {
    'src-uri': 'amqp:///',
    'src-queue': 'unsorted',
    'dest-uri': 'amqp:///',
    'dest-exchange': 'amq.direct',
  };
  await cluster.api('PUT', 'parameters/shovel/%2F/sorter', { value });
  for (const body of ['a', 'b']) await publish('unsorted', body);
  await view(page, base(), 'links');
  await page.getByRole('columnheader', { name: 'Unroutable' }).waitFor();
  const cell = page.getByRole('row').filter({ hasText: 'sorter' }).locator('td.number').first();
  await until('both are counted', async () => (await cell.innerText()) === '2');
  await cluster.api('DELETE', 'parameters/shovel/%2F/sorter');
});

const policy = (name) => cluster.api('GET', `policies/%2F/${name}/settings`);

async function apply() {
  await button('Preview changes').click();
  await button('Apply policy').click();
  await dialog().waitFor({ state: 'detached' });
}

test('an edit of the priority changes nothing else, in every mode', async () => {
  const mirror = { replicas: 3, 'min-in-sync': 3, 'slow-replicas': 'wait' };
  const modes = {
    'primary-backup': { 'primary-backup': { nodes: ['node-1', 'node-2'], 'min-in-sync': 2, clients: 'any' } },
    mirror: { mirror },
    remote: { remote: { shovel: { 'dest-uri': 'amqp:///', 'dest-queue': 'copies' } }, mirror },
    'multi-active': {
      'multi-active': { scope: 'queue', sites: [{ name: 'paris', uri: `amqp://${cluster.nodes[2].amqp}` }] },
    },
  };
  for (const [mode, tables] of Object.entries(modes)) {
    await cluster.api('PUT', 'policies/%2F/edited', {
      pattern: '^unused$',
      'apply-to': 'queues',
      definition: { 'dead-letter-exchange': '', 'dead-letter-routing-key': '42' },
      settings: { mode, ...tables },
    });
    const saved = await policy('edited');
    await view(page, base(), `policies?name=edited&mode=${mode}`);
    await button('Edit…').click();
    assert.equal(await dialog().getByLabel('Mode', { exact: true }).inputValue(), mode);
    await dialog().getByLabel('Priority').fill('7');
    await apply();
    assert.deepEqual(await policy('edited'), { ...saved, priority: 7 });
  }

  // A policymaker cannot read the settings of a link, and an edit keeps them.
  await cluster.api('PUT', 'users/maker', { password: 'maker', tags: 'policymaker' });
  await cluster.api('PUT', 'permissions/%2F/maker', { configure: '.*', write: '.*', read: '.*' });
  const original = await policy('edited');
  const other = await open(browser);
  await login(other, `${base()}/#/policies`, 'maker', 'maker');
  await other.getByRole('button', { name: 'Edit…' }).click();
  await other.getByText('Only administrators can change them.').waitFor();
  await setKeys(other.getByRole('group', { name: 'Definition' }), { trace: 'true' });
  await other.getByRole('button', { name: 'Preview changes' }).click();
  await other.getByRole('button', { name: 'Apply policy' }).click();
  await other.getByText('Policy applied').waitFor();
  await other.context().close();
  assert.deepEqual(await policy('edited'), { ...original, definition: { ...original.definition, trace: true } });
  await cluster.api('DELETE', 'policies/%2F/edited');
});

async function addPolicy(name, mode) {
  await view(page, base(), `policies?step=${name}`);
  await button('Add policy…').first().click();
  await dialog().getByLabel('Name', { exact: true }).fill(name);
  await dialog().getByLabel('Pattern', { exact: true }).fill(`^${name}$`);
  await dialog().getByLabel('Mode', { exact: true }).selectOption(mode);
}

test('the policy form offers every key of the reference', async () => {
  const reference = await readFile(new URL('../../docs/reference/policy-keys.md', import.meta.url), 'utf8');
  const documented = (heading) => {
    const section = reference.split('\n## ').find((text) => text.startsWith(`${heading}\n`));
    return [...section.matchAll(/^\| `(.+?)` \|(?!.*No effect)/gm)].map(([, key]) => key).sort();
  };
  const offered = async (name) => {
    const rows = group(name).locator('.settings').first();
    const keys = rows.locator(':scope > .rows > .setting > :first-child, :scope > .adder option + option');
    return (await keys.allTextContents()).sort();
  };
  await addPolicy('keys', 'primary-backup');
  assert.deepEqual(await offered('Definition'), documented('definition'));
  await addKey(group('Settings of primary-backup'), 'max-lag');
  assert.deepEqual(await offered('max-lag'), documented('primary-backup.max-lag'));
  for (const mode of ['mirror', 'primary-backup', 'remote', 'multi-active']) {
    await dialog().getByLabel('Mode', { exact: true }).selectOption(mode);
    assert.deepEqual(await offered(`Settings of ${mode}`), documented(mode));
  }
  await dialog().getByLabel('New site').selectOption('Another site');
  await button('Add site').click();
  assert.deepEqual(await offered('Site'), documented('multi-active.sites'));
  await page.keyboard.press('Escape');
  await button('Add operator policy…').click();
  await dialog().waitFor();
  const forOperators = await offered('Definition');
  assert.ok(forOperators.includes('max-length') && !forOperators.includes('trace'));
});

test('lists, tables and sites are entered without JSON, and known sites are offered', async (t) => {
  t.after(() => Promise.allSettled(['a', 'b', 'c'].map((name) => cluster.api('DELETE', `policies/%2F/${name}`))));
  await addPolicy('a', 'primary-backup');
  await setKeys(group('Settings of primary-backup'), { nodes: 'node-3, node-1', replication: 'async', clients: 'any' });
  await addKey(group('Settings of primary-backup'), 'max-lag');
  await setKeys(group('max-lag'), { messages: '1000' });
  const definition = { 'max-length': 7, overflow: 'reject-publish', 'dead-letter-exchange': '42', trace: true };
  await setKeys(group('Definition'), { expires: '9' });
  await setKeys(group('Definition'), Object.fromEntries(Object.entries(definition).map(([k, v]) => [k, String(v)])));
  await button('Remove expires').click();
  await inspect('policy-keys');
  await apply();
  const { settings, ...saved } = await policy('a');
  assert.deepEqual(saved.definition, definition);
  assert.deepEqual(settings['primary-backup'].nodes, ['node-3', 'node-1']);
  assert.deepEqual(settings['primary-backup']['max-lag'], { messages: 1000 });

  const uri = cluster.nodes.slice(1).map(({ amqp }) => `amqp://${amqp}`);
  const site = { name: HOSTILE, uri, 'credentials-env': 'PARIS' };
  await addPolicy('b', 'multi-active');
  await dialog().getByLabel('New site').selectOption('Another site');
  await button('Add site').click();
  await setKeys(group('Site'), { ...site, uri: uri.join(', ') });
  await inspect('policy-sites');
  await apply();
  await addPolicy('c', 'multi-active');
  await dialog().getByLabel('New site').selectOption(HOSTILE);
  await button('Add site').click();
  await apply();
  for (const name of ['b', 'c']) assert.deepEqual((await policy(name)).settings['multi-active'].sites, [site]);
});

test('an edit keeps the keys that the form does not offer', async (t) => {
  const definition = { 'queue-mode': 'lazy', 'queue-version': '2', 'ha-mode': 'nodes', 'ha-params': ['node-1'] };
  await cluster.api('PUT', 'policies/%2F/old', { pattern: '^old$', definition });
  t.after(() => cluster.api('DELETE', 'policies/%2F/old'));
  // To the form, all keys are unknown.
  await page.route('**/api/policy-keys', (route) => route.fulfill({ json: [] }), { times: 1 });
  await view(page, base(), 'policies?name=old');
  await button('Edit…').click();
  await dialog().getByLabel('Priority').fill('7');
  await apply();
  const { priority, definition: saved } = await policy('old');
  assert.deepEqual([priority, saved], [7, definition]);
});

test('the preview of a policy shows its effects and warnings', async () => {
  await view(page, base(), 'policies');
  await button('Add policy…').first().click();
  await dialog().getByLabel('Name', { exact: true }).fill('pair');
  await dialog().getByLabel('Pattern').fill('.*');
  await dialog().getByLabel('Mode', { exact: true }).selectOption('primary-backup');
  await button('Preview changes').click();
  await dialog().getByText('the clients of all other nodes are disconnected').waitFor();
  await inspect('policy');
  await dialog().getByLabel('Mode', { exact: true }).selectOption('mirror');
  await setKeys(group('Settings of mirror'), { replicas: '5', 'min-in-sync': '4' });
  await button('Apply policy').click();
  await dialog().locator('.difference').getByRole('heading', { name: 'Warning' }).waitFor();
  assert.deepEqual(await cluster.api('GET', 'policies'), [], 'a changed form is previewed again');
  await button('Apply policy').click();
  await dialog().waitFor({ state: 'detached' });
  await view(page, base(), '');
  await link('A policy cannot be satisfied').waitFor();
});
