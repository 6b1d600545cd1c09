// Tests the management page in a real browser against a three-node cluster.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { mkdir, writeFile } from 'node:fs/promises';
import { after, afterEach, before, beforeEach, test } from 'node:test';

import { accessibilityViolations, launch, login, open, setKeys, settled, view, wrongPlurals } from './browser.js';
import { Cluster, until } from './cluster.js';

const HOSTILE = '<img src=x onerror=alert(1)>"\'&';

let cluster;
let browser;
let page;
/** The node that serves the page. */
const base = () => cluster.nodes[0].http;
const button = (name) => page.getByRole('button', { name, exact: true });
const dialog = () => page.getByRole('dialog');

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start(process.env.WARREN), launch()]);
  page = await open(browser);
});

// A failed test must not fail the following ones with a stopped node, an open dialog or its script errors.
beforeEach(() => cluster.up());
afterEach(async () => {
  await page.keyboard.press('Escape');
  assert.deepEqual(page.wrong.splice(0), []);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test('login checks the password and sets a protected session cookie', async () => {
  await login(page, base(), 'wrong');
  await page.getByText('Incorrect username or password.').waitFor();
  await login(page, base());
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie.httpOnly, cookie.sameSite], [true, 'Strict']);
  assert.equal(await page.evaluate(() => document.cookie), '');
  // A cross-site request can carry the cookie, but not the header.
  const send = (url, headers) =>
    fetch(url, { method: 'PUT', headers: { cookie: `${cookie.name}=${cookie.value}`, ...headers }, body: '{}' });
  assert.equal((await send(`${base()}/api/queues/%2F/forged`, {})).status, 401);
  // The session is also valid on the other nodes.
  assert.equal((await send(`${cluster.nodes[1].http}/api/queues/%2F/mine`, { 'x-warren-page': '1' })).status, 201);
  await cluster.api('DELETE', 'queues/%2F/mine');
});

test('a partitioned queue is listed once, and its view shows each partition', async () => {
  await cluster.api('PUT', 'queues/%2F/spread', { durable: true, arguments: { 'x-partitions': 3 } });
  await view(page, base(), 'queue/%2F/spread');
  const leaders = () => page.getByRole('region', { name: 'Partitions' }).last().getByRole('link').allInnerTexts();
  await until('all partitions are shown', async () => (await leaders()).length === 3);
  assert.deepEqual((await leaders()).sort(), ['node-1', 'node-2', 'node-3']);
  await view(page, base(), 'queues');
  await page.getByRole('row').filter({ hasText: 'spread' }).getByText('3 partitions').waitFor();
  await cluster.api('DELETE', 'queues/%2F/spread');
});

test('a consumer group shows its lag, and can be reset and deleted', async () => {
  const group = `consumer-groups/%2F/${encodeURIComponent(HOSTILE)}`;
  await cluster.api('PUT', 'stream/super-streams/%2F/events', { partitions: 2 });
  await cluster.api('POST', `${group}/reset`, { to: 'earliest', topic: 'events' });
  for (const key of ['0', '1', '1']) {
    const message = { routing_key: key, properties: {}, payload: '', payload_encoding: 'string' };
    await cluster.api('POST', 'exchanges/%2F/events/publish', message);
  }
  await view(page, base(), 'groups');
  await page.getByRole('link', { name: HOSTILE }).click();
  const lags = () => page.getByRole('region', { name: 'Partitions' }).locator('td:nth-child(7)').allInnerTexts();
  await until('the lags are shown', async () => (await lags()).join() === '1,2');
  assert.deepEqual(await accessibilityViolations(page), []);
  await button('Reset offsets…').click();
  await dialog().getByLabel('Reset to').selectOption('offset');
  await dialog().getByLabel('Offset or time').fill('1');
  await button('Reset offsets').click();
  await until('the lags have fallen', async () => (await lags()).join() === '0,1');
  await button('Delete…').click();
  await dialog().getByRole('textbox').fill(HOSTILE);
  await button('Delete group').click();
  await page.getByText('No consumer groups.').waitFor();
  await cluster.api('DELETE', 'stream/super-streams/%2F/events');
});

/** Publishes a record to a partition of a super stream. */
const append = (topic, partition, key, payload, encoding = 'string') =>
  cluster.api('POST', `exchanges/%2F/${encodeURIComponent(topic)}/publish`, {
    routing_key: String(partition),
    properties: { headers: { 'x-kafka-key': key, [HOSTILE]: HOSTILE } },
    payload,
    payload_encoding: encoding,
  });

test('a super stream is one row under Streams, and its records are no backlog', async (t) => {
  await cluster.api('PUT', 'stream/super-streams/%2F/clicks', { partitions: 60, arguments: { 'x-max-age': '7D' } });
  t.after(() => cluster.api('DELETE', 'stream/super-streams/%2F/clicks'));
  await cluster.api('POST', 'consumer-groups/%2F/audit/reset', { to: 'earliest', topic: 'clicks', partition: 0 });
  for (const partition of [0, 59, 59]) await append('clicks', partition, 'k', 'v');
  await until('they are counted', async () => (await cluster.api('GET', 'overview')).queue_totals.messages_ready === 3);
  await view(page, base(), '');
  const tile = async (name) => (await page.locator('.tile').filter({ hasText: name }).innerText()).split('\n');
  assert.deepEqual(await tile('awaiting delivery'), ['Ready', '0', 'awaiting delivery']);
  assert.deepEqual(await tile('Streams'), ['Streams', '1', '60 partitions']);
  assert.equal(await page.getByText('Longest queues').count(), 0);
  await view(page, base(), 'queues');
  await page.getByText('No queues.').waitFor();
  await page.getByLabel('Include streams').check();
  await page.getByText('1–50 of 60').waitFor();

  await view(page, base(), 'streams');
  const cells = await page.locator('tbody tr > *').allInnerTexts();
  assert.deepEqual([cells[0], cells[1], cells[3], cells[5], cells[8]], ['clicks', '60', '3', '7\u202fd', 'audit\n3']);
  await page.getByRole('link', { name: 'clicks' }).click();
  await page.getByRole('link', { name: 'Next page' }).click();
  await page.getByText('51–60 of 60').waitFor();
  assert.deepEqual(await accessibilityViolations(page), []);
  await page.getByRole('link', { name: 'Browse partition 59' }).click();
  await page.getByText('2 records found').waitFor();
});

test('records are browsed by offset, time and key, and shown as text or in hexadecimal', async (t) => {
  const name = encodeURIComponent(HOSTILE);
  await cluster.api('PUT', `stream/super-streams/%2F/${name}`, { partitions: 2 });
  t.after(() => cluster.api('DELETE', `stream/super-streams/%2F/${name}`));
  const json = '{"id": 12345678901234567890}';
  for (let nth = 0; nth < 21; nth += 1) await append(HOSTILE, 0, `k${nth}`, json);
  await append(HOSTILE, 1, HOSTILE, `${HOSTILE}\u202e`);
  await append(HOSTILE, 1, '\0\x01', btoa('\0<b>\xff'), 'base64');
  await append(HOSTILE, 1, 'long', 'x'.repeat(5000));
  for (const place of ['streams', `stream/%2F/${name}`, `records/%2F/${name}`]) {
    await view(page, base(), place);
    assert.ok((await page.locator('#main').innerText()).includes(HOSTILE), place);
  }
  const shows = (expected) =>
    until(`${expected} is shown`, async () => {
      const shown = await page.locator('.records pre').allTextContents();
      return JSON.stringify(shown) === JSON.stringify(expected);
    });
  const search = async (fields) => {
    for (const [label, value] of Object.entries(fields)) {
      const control = page.getByLabel(label, { exact: true });
      await (['Start at', 'Key format'].includes(label) ? control.selectOption(value) : control.fill(value));
    }
    await button('Search').click();
  };
  const binary = `000000  ${'00 3c 62 3e ff'.padEnd(47)}  .<b>.`;
  await shows(Array(20).fill(json));
  await page.getByRole('link', { name: 'Next records' }).click();
  await shows([json, `${HOSTILE}U+202E`, binary, 'x'.repeat(4096)]);
  assert.equal(await page.locator('img[src="x"], .records b').count(), 0);
  assert.deepEqual(await accessibilityViolations(page), []);
  await page.getByRole('link', { name: 'Show more' }).click();
  await shows(['x'.repeat(5000)]);
  await search({ Partition: '', 'Start at': 'oldest', Key: HOSTILE });
  await shows([`${HOSTILE}U+202E`]);
  await search({ Key: '00 01', 'Key format': 'hex' });
  await shows([binary]);
  await search({ Key: '', Partition: '0', 'Start at': 'offset', 'Offset or time': '19' });
  await shows([json, json]);
  await search({ 'Start at': 'time' });
  await page.getByRole('alert').getByText('Enter a time such as').waitFor();
  await search({ 'Offset or time': '2999-01-01T00:00:00Z' });
  await page.getByText('No records found, 0 examined. The search has reached the end.').waitFor();

  // The API's tests reach the limits with real data.
  const partial = { records: [], scanned: 9, stopped: 'scan_limit', next: '1:1', unavailable: [0] };
  const result = { ...partial, open_transactions: [], unreadable: [] };
  await page.route('**/records?*', (route) => route.fulfill({ json: result }), { times: 1 });
  await search({ Partition: '', 'Start at': 'oldest' });
  await page.getByText('The search stopped early in partition 1').waitFor();
  await page.getByText('The search skipped the unavailable partition 0.').waitFor();
  await page.getByRole('link', { name: 'Continue the search' }).click();
  await shows([binary, 'x'.repeat(4096)]);
});

test('an archive alarm is shown with the error of the bucket', async () => {
  const error = 'the bucket is unavailable: 403 Forbidden: AccessDenied';
  await page.route('**/api/archive', (route) => route.fulfill({ json: { nodes: [{ name: 'node-1', error }] } }));
  await page.route('**/api/nodes', async (route) => {
    const json = await (await route.fetch()).json();
    json.nodes.find((node) => node.name === 'node-1').alarms = ['archive: the bucket cannot be updated'];
    await route.fulfill({ json });
  });
  try {
    await view(page, base(), '');
    await page.getByText(`Cause: ${error}.`).waitFor();
  } finally {
    await page.unrouteAll({ behavior: 'wait' });
  }
});

test('MQTT sessions, subscriptions and retained messages are listed and deleted', async () => {
  await cluster.api('PUT', 'vhosts/devices', {});
  await cluster.api('PUT', 'permissions/devices/guest', { configure: '.*', write: '.*', read: '.*' });
  const { listeners } = await cluster.api('GET', 'overview');
  const text = (value) => [0, Buffer.byteLength(value), ...Buffer.from(value)];
  const packet = (type, ...body) => Buffer.from([type, body.length, ...body]);
  const device = connect(listeners.find((listener) => listener.protocol === 'mqtt').port, '127.0.0.1');
  // CONNECT to a persistent session, SUBSCRIBE, and a retained PUBLISH.
  for (const request of [
    packet(0x10, ...text('MQTT'), 4, 0xc0, 0, 0, ...text('meter'), ...text('devices:guest'), ...text('guest')),
    packet(0x82, 0, 1, ...text('commands/#'), 1),
    packet(0x33, ...text('site/7'), 0, 2, ...Buffer.from(HOSTILE)),
  ]) {
    device.write(request);
    await once(device, 'data');
  }
  const remove = async (subject, empty) => {
    await button(`Delete ${subject}`).waitFor();
    assert.deepEqual(await accessibilityViolations(page), []);
    await button(`Delete ${subject}`).click();
    await dialog().getByRole('button', { name: 'Delete', exact: true }).click();
    await page.getByText(empty).waitFor();
  };
  await view(page, base(), 'mqtt/retained');
  await page.getByRole('button', { name: 'site/7', exact: true }).click();
  assert.equal(await dialog().locator('pre').innerText(), HOSTILE);
  await page.keyboard.press('Escape');
  await remove('retained message site/7', 'No retained messages');
  await button('Subscriptions').click();
  await remove('subscription commands/# of meter', 'No MQTT subscriptions.');
  await button('Sessions').click();
  await remove('session meter', 'No MQTT sessions.');
  device.destroy();
  // Later tests count the queues, and the state stream ends only with its virtual host.
  await cluster.api('DELETE', 'vhosts/devices');
});

test('a queue with message groups lists the deepest and the oldest', async () => {
  await cluster.api('PUT', 'queues/%2F/grouped', { durable: true, arguments: { 'x-message-groups': true } });
  for (const group of ['early', HOSTILE, HOSTILE]) {
    const properties = { headers: { 'x-group-id': group } };
    const message = { routing_key: 'grouped', properties, payload: '', payload_encoding: 'string' };
    await cluster.api('POST', 'exchanges/%2F/amq.default/publish', message);
  }
  await view(page, base(), 'queue/%2F/grouped');
  const names = (name) => page.getByRole('region', { name }).locator('td:first-child').allInnerTexts();
  await until('both groups are shown', async () => (await names('Deepest groups')).length === 2);
  assert.deepEqual(await names('Deepest groups'), [HOSTILE, 'early']);
  assert.deepEqual(await names('Oldest groups'), ['early', HOSTILE]);
  await page.getByRole('link', { name: 'Queues', exact: true }).first().click();
  await cluster.api('DELETE', 'queues/%2F/grouped');
});

test('add a queue, publish and get a message, bind and purge', async () => {
  await page.getByRole('link', { name: 'Queues', exact: true }).first().click();
  await button('Add queue…').first().click();
  await dialog().getByLabel('Name', { exact: true }).fill('orders');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'orders' }).waitFor();

  await button('Publish message…').click();
  await dialog().getByLabel('Payload').fill('{"order": 17}');
  await dialog().getByRole('button', { name: 'Publish' }).click();
  await page.getByText('Message published').waitFor();
  await page.locator('.tile', { hasText: 'Ready' }).getByText('1', { exact: true }).waitFor();

  await button('Get messages…').click();
  await dialog().getByRole('button', { name: 'Get messages' }).click();
  await dialog().getByText('"order": 17').waitFor();
  await page.keyboard.press('Escape');

  await button('Verify…').click();
  await dialog().getByRole('button', { name: 'Verify' }).click();
  await dialog().getByText('verified', { exact: true }).first().waitFor();
  await page.keyboard.press('Escape');

  await button('Add binding…').click();
  await dialog().getByLabel('Source exchange').fill('amq.topic');
  await dialog().getByLabel('Routing key').fill('order.*');
  await dialog().getByRole('button', { name: 'Bind' }).click();
  await page.getByRole('region', { name: 'Incoming bindings' }).getByText('order.*').waitFor();
  const bound = await cluster.api('GET', 'queues/%2F/orders/bindings');
  assert.ok(bound.some((row) => row.source === 'amq.topic' && row.routing_key === 'order.*'));

  // An irreversible action requires typing the name.
  await button('Purge…').click();
  await dialog().getByText('1 message', { exact: true }).waitFor();
  await dialog().getByRole('button', { name: 'Purge queue' }).click();
  await dialog().getByText('The text does not match “orders”.').waitFor();
  await dialog().getByRole('textbox').fill('orders');
  await page.keyboard.press('Enter');
  await page.locator('.tile', { hasText: 'Ready' }).getByText('0', { exact: true }).waitFor();
});

test('a policy is previewed before it is applied, and changes the replicas', async () => {
  const replicas = page.getByRole('region', { name: 'Replicas' }).last();
  await until('three replicas are shown', async () => (await replicas.getByRole('row').count()) === 4);
  assert.deepEqual(await replicas.getByRole('columnheader').allInnerTexts(), ['Node', 'Role', 'State', 'Details']);
  assert.deepEqual(await replicas.locator('td:nth-child(2)').allInnerTexts(), ['leader', 'mirror', 'mirror']);
  await page.getByRole('link', { name: 'Policies' }).click();
  await button('Add policy…').first().click();
  await dialog().getByLabel('Name', { exact: true }).fill('two replicas');
  await dialog().getByLabel('Pattern').fill('^orders$');
  await setKeys(dialog().getByRole('group', { name: 'Definition' }), { 'ha-mode': 'exactly', 'ha-params': '2' });
  await dialog().getByRole('button', { name: 'Preview changes' }).click();
  await dialog().getByText('1 queue is affected').waitFor();
  assert.deepEqual(await cluster.api('GET', 'policies'), [], 'the preview does not apply the policy');
  await dialog().getByRole('button', { name: 'Apply policy' }).click();
  await page.getByText('Policy applied').waitFor();
  await view(page, base(), 'queue/%2F/orders');
  await until('two replicas are shown', async () => (await replicas.getByRole('row').count()) === 3);
});

/** The samples of the publish counter as reported by one node, by timestamp. */
const published = async (nth) => {
  const query = 'overview?msg_rates_age=600&msg_rates_incr=5';
  const { message_stats: stats } = await cluster.api('GET', query, undefined, nth);
  return new Map(stats.publish_details.samples.map(({ timestamp, sample }) => [timestamp, sample]));
};

test('a killed node and its recovery are reported', async () => {
  const message = { properties: {}, routing_key: 'orders', payload: 'x', payload_encoding: 'string' };
  for (let sent = 0; sent < 5; sent += 1) await cluster.api('POST', 'exchanges/%2F/amq.default/publish', message, 2);
  const grown = await until('the last node has counted them', async () => {
    const counts = [...(await published(0))];
    return counts.length > 1 && counts[0][1] >= counts.at(-1)[1] + 5 && counts;
  });
  await view(page, base(), '');
  await cluster.kill(2);
  await page.getByRole('region', { name: 'Cluster health' }).getByText('node-3 is down').waitFor();
  await screenshot(page, 'node-down');
  await cluster.up();
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  // The history keeps the counts of the killed process, and all nodes agree on it.
  await until('another sample', async () => Math.max(...(await published(0)).keys()) > grown[0][0] + 5000);
  const reported = await Promise.all([0, 1, 2].map(published));
  const growth = (counts) => counts.get(grown[0][0]) - counts.get(grown.at(-1)[0]);
  assert.deepEqual(reported.map(growth), Array(3).fill(grown[0][1] - grown.at(-1)[1]));
  await page.getByRole('link', { name: 'Timeline' }).click();
  // The server words the events. The page must show the failure as a problem, and the recovery as none.
  const events = page.getByRole('row').filter({ hasText: /node-3 is/ });
  await events
    .filter({ hasText: 'down', has: page.locator('.tag.bad') })
    .first()
    .waitFor();
  await events
    .filter({ hasText: /up|running/, hasNot: page.locator('.tag.bad') })
    .first()
    .waitFor();
  await page.getByText('policies › / › two replicas').waitFor();
});

test('users, limits, several queues at once, moves, definitions and a drain', async () => {
  const main = page.locator('#main');
  await view(page, base(), 'users');
  await button('Add user…').click();
  await dialog().getByLabel('Name', { exact: true }).fill('shop');
  await dialog().getByRole('button', { name: 'Generate password' }).click();
  await dialog().getByLabel('Tags').selectOption('monitoring');
  await dialog().getByRole('button', { name: 'Add user' }).click();
  await page.getByRole('heading', { name: 'shop' }).waitFor();
  await button('Set limits…').click();
  await dialog().getByLabel('Max connections').fill('5');
  await page.keyboard.press('Enter');
  await main.getByText('5', { exact: true }).waitFor();
  const shop = await cluster.api('GET', 'users/shop');
  assert.deepEqual([shop.tags, shop.limits['max-connections']], [['monitoring'], 5]);

  for (const name of ['one', 'two']) {
    await cluster.api('PUT', `queues/%2F/${name}`, {});
    const message = { properties: {}, routing_key: name, payload: 'x', payload_encoding: 'string' };
    await cluster.api('POST', 'exchanges/%2F/amq.default/publish', message);
  }
  await view(page, base(), 'queue/%2F/one');
  await button('Move messages…').click();
  await dialog().getByLabel('Destination queue').fill('two');
  await dialog().getByRole('button', { name: 'Move messages' }).click();
  await until('both are in one queue', async () => (await cluster.api('GET', 'queues/%2F/two')).messages_ready === 2);

  await view(page, base(), 'queues?name=o');
  await page.getByLabel('Select //one').check();
  await page.getByLabel('Select //two').check();
  // The list can lag behind the queues. The dialog must use the latest counts, not those at selection time.
  const total = (name) => page.locator(`tr[data-key="//${name}"] td.number`).nth(2).innerText();
  await until('the list shows the move', async () => (await total('one')) === '0' && (await total('two')) === '2');
  await button('Delete…').click();
  await dialog().getByText('2 messages').waitFor();
  await dialog().getByRole('textbox').fill('2');
  await page.keyboard.press('Enter');
  await page.getByText('2 queues deleted').waitFor();

  await view(page, base(), 'definitions');
  await button('Import definitions…').click();
  const file = { vhosts: [{ name: 'brought' }], queues: [{ name: 'a', vhost: 'none', durable: true, arguments: {} }] };
  const buffer = Buffer.from(JSON.stringify(file));
  await dialog().getByLabel('File').setInputFiles({ name: 'definitions.json', mimeType: 'application/json', buffer });
  await dialog().getByRole('button', { name: 'Preview import' }).click();
  await dialog().getByText('Invalid entries that will be skipped (1)').waitFor();
  await dialog().getByRole('button', { name: 'Import', exact: true }).click();
  await page.getByText('Definitions imported').waitFor();
  assert.ok((await cluster.api('GET', 'vhosts')).some((vhost) => vhost.name === 'brought'));
  const [download] = await Promise.all([page.waitForEvent('download'), button('Export definitions').click()]);
  assert.match(download.suggestedFilename(), /^definitions-.*\.json$/);
  await dialog().getByText('RabbitMQ cannot verify argon2').waitFor();
  await page.keyboard.press('Escape');

  await view(page, base(), 'node/node-2');
  await page.getByRole('region', { name: 'Memory budget' }).getByText('publishes').waitFor();
  await button('Drain…').click();
  await dialog().getByRole('button', { name: 'Drain node' }).click();
  await page.getByRole('heading', { name: 'Drained: the node can be stopped' }).waitFor();
  await button('Undrain').click();
  await button('Drain…').waitFor();
});

test('start and cancel a rebalance, and decommission a node', async (t) => {
  const grown = await Cluster.start(process.env.WARREN);
  t.after(() => grown.stop());
  for (const name of ['a', 'b', 'c', 'd']) {
    await grown.api('PUT', `queues/%2F/${name}`, { durable: true });
    const message = { properties: {}, routing_key: name, payload: 'x'.repeat(300_000), payload_encoding: 'string' };
    for (let nth = 0; nth < 3; nth += 1) await grown.api('POST', 'exchanges/%2F/amq.default/publish', message);
  }
  await grown.up('--nodes', '4', '--amqp-port', '0', '--http-port', '0');
  const other = await open(browser);
  const http = grown.nodes[0].http;
  t.after(() => other.context().close());
  const click = (name) => other.getByRole('button', { name, exact: true }).click();
  await login(other, http);
  await settled(other);
  await view(other, http, 'cluster');
  await other.getByText('Imbalance: replicas 100%').waitFor();
  await click('Rebalance…');
  await other.getByLabel('Bandwidth limit').fill('0.001');
  await click('Rebalance');
  await other.getByText(/^Rebalancing: moved \d of \d queues$/).waitFor();
  assert.deepEqual(await accessibilityViolations(other), []);
  await click('Cancel rebalance');
  await until('it is cancelled', async () => (await grown.api('GET', 'balance')).rebalance.state === 'cancelled');

  await view(other, http, 'node/node-4');
  await click('Decommission…');
  await click('Decommission node');
  await until('it is removed', async () => (await grown.api('GET', 'balance')).nodes.length === 3);
  assert.deepEqual(other.wrong, []);
});

test('client lists are paginated and identical on all nodes', async () => {
  await cluster.api('PUT', 'queues/%2F/fed', {});
  const value = { 'src-uri': 'amqp:///', 'src-queue': 'fed', 'dest-uri': 'amqp:///', 'dest-queue': 'eaten' };
  await cluster.api('PUT', 'parameters/shovel/%2F/mover', { value });
  const page_of = (list, nth) => cluster.api('GET', `${list}?page=1&page_size=1&name=fed`, undefined, nth);
  for (const nth of [0, 1, 2]) {
    // Nodes learn about a new queue at different times.
    const { items, total_count: all } = await until('the shovel consumes', async () => {
      const found = await page_of('consumers', nth);
      return found.filtered_count === 1 && found;
    });
    assert.deepEqual([items[0].queue.name, items.length, all], ['fed', 1, 1]);
    // After a restart, the shovel's old connections may be listed for a moment.
    const rows = await until('only the shovel is connected', async () => {
      const found = await cluster.api('GET', 'connections?page=1&page_size=1&sort=name', undefined, nth);
      return found.total_count === 2 && found;
    });
    assert.deepEqual([rows.items.length, rows.page_count], [1, 2]);
    // The shovel runs on one node, but every node can restart it.
    await cluster.api('DELETE', 'shovels/vhost/%2F/mover/restart', undefined, nth);
    await until('it moves again', async () => (await cluster.api('GET', 'shovels'))[0].state === 'running');
  }
  await assert.rejects(cluster.api('DELETE', 'shovels/vhost/%2F/none/restart'), /404/);
  await view(page, base(), 'consumers');
  await page.getByRole('link', { name: 'fed' }).waitFor();
  await view(page, base(), 'cluster');
  await page
    .getByText(/^\d+(\.\d)?.ms$/)
    .first()
    .waitFor();
  await cluster.api('DELETE', 'parameters/shovel/%2F/mover');
  for (const queue of ['fed', 'eaten']) await cluster.api('DELETE', `queues/%2F/${queue}`);
});

test('AMQP 1.0 and STOMP connections are listed with their consumers, and can be closed', async (t) => {
  for (const [protocol, shown] of [
    ['amqp10', 'AMQP 1-0'],
    ['stomp', 'STOMP'],
  ]) {
    const load = await cluster.trickle(protocol);
    t.after(() => load.kill());
    const consumer = await until('it consumes', async () =>
      (await cluster.api('GET', 'consumers')).find(({ queue }) => queue.name.startsWith(protocol)),
    );
    const name = consumer.channel_details.connection_name;
    await view(page, base(), 'connections');
    await page.getByRole('row').filter({ hasText: shown }).getByTitle(name).click();
    await page.getByRole('heading', { name: 'Channels (1)' }).waitFor();
    if (protocol === 'amqp10')
      await page.getByRole('row').filter({ hasText: 'receiver' }).getByText(`/queues/${consumer.queue.name}`).waitFor();
    assert.deepEqual(await accessibilityViolations(page), []);
    await button('Close connection…').click();
    await dialog().getByRole('button', { name: 'Close connection' }).click();
    await until('it is closed', async () => (await cluster.api('GET', 'connections')).every((it) => it.name !== name));
    load.kill();
    await cluster.api('DELETE', `queues/%2F/${consumer.queue.name}`);
  }
});

test('scheduled messages are listed, rescheduled and canceled', async () => {
  await cluster.api('PUT', 'exchanges/%2F/later', {
    type: 'x-delayed-message',
    arguments: { 'x-delayed-type': 'fanout' },
  });
  await cluster.api('POST', 'bindings/%2F/e/later/q/orders', { routing_key: '' });
  const properties = { message_id: 'reminder', headers: { 'x-delay': 3600000 } };
  const message = { properties, routing_key: '', payload: 'x', payload_encoding: 'string' };
  await cluster.api('POST', 'exchanges/%2F/later/publish', message);
  await view(page, base(), 'exchange/%2F/later');
  await page.getByText('in 59').waitFor();
  await button('Reschedule…').click();
  await dialog().getByLabel('Delay from now (seconds)').fill('7200');
  await page.keyboard.press('Enter');
  await page.getByText('in 1').waitFor();
  await button('Cancel…').click();
  await dialog().getByRole('button', { name: 'Cancel delivery' }).click();
  await page.getByText('No scheduled messages.').waitFor();
  await cluster.api('DELETE', 'exchanges/%2F/later');
});

test('nouns and verbs agree with their counts', async () => {
  const other = await open(browser);
  let count = 0;
  // The counts are injected because a real cluster cannot have all these problems at the same time.
  const patch = (url, change) =>
    other.route(url, async (route) => {
      const response = await route.fetch();
      await route.fulfill({ response, json: { ...(await response.json()), ...change() } });
    });
  await patch('**/api/unwell', () => {
    const some = { count, queues: Array(count).fill({ vhost: '/', name: 'q' }) };
    return {
      queues: { down: some, short: some, behind: some, unclean: some },
      links: Array(count).fill({ name: 'l' }),
    };
  });
  await patch('**/api/overview?*', () => ({
    object_totals: { queues: count, exchanges: count, connections: count, channels: count, consumers: count },
  }));
  await patch('**/api/nodes/node-1/drain', () => ({ drained: true, moving: 0, waiting: count, stuck: [] }));
  await login(other, base());
  await settled(other);
  const expected = {
    1: {
      'node/node-1': ['Draining: 1 queue remaining', '1 queue is waiting for another replica to synchronize.'],
      '': [
        '1 queue has no leader',
        '1 queue has too few in-sync replicas',
        '1 queue has an out-of-sync replica',
        '1 queue may have lost messages',
        '1 link cannot connect',
        '1 exchange',
        '1 channel, 1 consumer',
      ],
    },
    2: {
      'node/node-1': ['Draining: 2 queues remaining', '2 queues are waiting for another replica to synchronize.'],
      '': [
        '2 queues have no leader',
        '2 queues have too few in-sync replicas',
        '2 queues have an out-of-sync replica',
        '2 queues may have lost messages',
        '2 links cannot connect',
        '2 exchanges',
        '2 channels, 2 consumers',
      ],
    },
  };
  for (count of [1, 2]) {
    for (const [place, texts] of Object.entries(expected[count])) {
      await view(other, base(), place);
      for (const text of texts) await other.getByText(text, { exact: true }).waitFor();
      assert.deepEqual(await wrongPlurals(other), []);
    }
  }
  await other.unrouteAll({ behavior: 'ignoreErrors' });
  await other.setContent('<p>1 queues, 2 message, 1 node, 11 nodes, node-2 leader</p>');
  assert.deepEqual(await wrongPlurals(other), ['1 queues', '2 message'], 'the check detects both mistakes');
  await other.context().close();
});

test('actions are offered only in the virtual hosts where the user has permissions', async (t) => {
  const all = { configure: '.*', write: '.*', read: '.*' };
  for (const vhost of ['own', 'foreign']) {
    await cluster.api('PUT', `vhosts/${vhost}`, {});
    t.after(() => cluster.api('DELETE', `vhosts/${vhost}`));
    await cluster.api('PUT', `queues/${vhost}/jobs`, {});
    await cluster.api('POST', `bindings/${vhost}/e/amq.topic/q/jobs`, { routing_key: 'job.*' });
  }
  await cluster.api('PUT', 'users/watcher', { password: 'watcher', tags: 'monitoring,policymaker' });
  await cluster.api('PUT', 'permissions/own/watcher', all);
  const other = await open(browser);
  const requested = [];
  const refused = [];
  await login(other, base(), 'watcher', 'watcher');
  await other.getByRole('option', { name: 'foreign' }).waitFor({ state: 'attached' });
  await settled(other);
  other.on('response', (response) => {
    const { pathname } = new URL(response.url());
    requested.push(pathname);
    // The page finds the user's virtual hosts by requesting their policies.
    if ([401, 403].includes(response.status()) && !pathname.match(/^\/api\/policies\/(?!explain)[^/]+$/))
      refused.push(pathname);
  });
  const actions = async (place) => {
    await view(other, base(), place);
    return other.locator('#main button:not([aria-pressed])').allInnerTexts();
  };
  assert.deepEqual(await actions('queue/own/jobs'), [
    'Publish message…',
    'Get messages…',
    'Move messages…',
    'Pause…',
    'Purge…',
    'Delete…',
    'Add binding…',
    'Unbind',
  ]);
  for (const place of ['queue/foreign/jobs', 'exchange/foreign/amq.topic']) {
    assert.deepEqual(await actions(place), [], place);
    await other.getByText('Read-only: you have no permissions in this virtual host.').waitFor();
  }
  for (const place of ['vhost/foreign', 'cluster', 'node/node-1', 'connections', 'timeline'])
    assert.deepEqual(await actions(place), [], place);

  await view(other, base(), 'queues?name=jobs');
  await other.getByLabel('Select own/jobs').waitFor();
  assert.equal(await other.getByRole('link', { name: 'jobs' }).count(), 2);
  assert.equal(await other.getByLabel('Select foreign/jobs').count(), 0);
  for (const [place, name] of [
    ['exchanges', 'Add exchange…'],
    ['queues', 'Add queue…'],
    ['policies', 'Add policy…'],
    ['links', 'Add shovel…'],
  ]) {
    await view(other, base(), place);
    await other.getByRole('button', { name }).first().click();
    // The form of a policy opens only after it has loaded the nodes.
    await other.getByRole('dialog').waitFor();
    assert.deepEqual(
      await other.getByRole('dialog').getByLabel('Virtual host').locator('option').allTextContents(),
      ['own'],
      place,
    );
    if (place !== 'links') await other.keyboard.press('Escape');
  }
  // With its default URIs, a shovel stays within its own virtual host.
  await other.getByRole('dialog').getByLabel('Name', { exact: true }).fill('local');
  await other.getByLabel('Source queue').fill('jobs');
  await other.getByLabel('Destination queue').fill('done');
  await other.keyboard.press('Enter');
  await other.getByText('Shovel local added').waitFor();
  await until('the shovel declares its destination', () => cluster.api('GET', 'queues/own/done').catch(() => null));
  await cluster.api('DELETE', 'parameters/shovel/own/local');

  assert.deepEqual(refused, []);
  assert.deepEqual(
    requested.filter((path) => path.startsWith('/api/local/')),
    [],
  );
  assert.deepEqual(other.wrong, []);
  await other.context().close();
});

test('a standby site shows its active site and its lag', async (t) => {
  const standby = await Cluster.start(process.env.WARREN);
  t.after(() => standby.stop());
  await standby.api('PUT', 'standby', { nodes: [base()], username: 'guest', password: 'guest' });
  await until('it has the users', async () => (await standby.api('GET', 'queues')).length > 0);
  const other = await open(browser);
  await login(other, standby.nodes[0].http);
  await other.getByText('This site is the standby of warren').waitFor();
  await other.getByText('Replication lag: 0 messages.').waitFor();
  await other.context().close();
});

/** Logs in with a new browser context, in which no view but the overview has been opened. */
async function newSession(t) {
  const other = await open(browser);
  t.after(() => other.context().close());
  await login(other, base());
  await other.getByRole('option', { name: '/', exact: true }).waitFor({ state: 'attached' });
  await settled(other);
  return other;
}

test('a view that is opened while the node is unreachable loads when the node is back', async (t) => {
  const other = await newSession(t);
  // No node responds, so the page cannot switch.
  await other.route('**', (route) => route.abort('connectionrefused'));
  await other.getByRole('link', { name: 'Exchanges', exact: true }).first().click();
  await other.getByText('is not responding. Showing data from').waitFor();
  await other.unroute('**');
  await other.getByRole('link', { name: 'amq.topic' }).first().waitFor();
  assert.equal(await other.locator('#away').innerText(), '');
  assert.deepEqual(other.wrong, []);
});

test('a view whose module is missing is reported after one reload', async (t) => {
  const other = await newSession(t);
  let loads = 0;
  other.on('request', (request) => (loads += Number(request.isNavigationRequest())));
  await other.route('**/views/exchanges.js', (route) => route.fulfill({ status: 404 }));
  await other.getByRole('link', { name: 'Exchanges', exact: true }).first().click();
  await other.getByText('This view cannot be loaded.').waitFor();
  assert.equal(loads, 1);
  assert.deepEqual(other.wrong, []);
});

test('a view that loads slowly does not replace a later one', async (t) => {
  const other = await newSession(t);
  const held = new Promise((resolve) => other.route('**/views/exchanges.js', resolve));
  await other.getByRole('link', { name: 'Exchanges', exact: true }).first().click();
  const route = await held;
  await view(other, base(), 'policies');
  await route.fallback();
  await other.evaluate((url) => import(url).then(() => {}), route.request().url());
  assert.equal(await other.title(), 'Policies · Warren');
});

test('a drill runs from the page, even if it kills the page’s node', async () => {
  // The drill would lose the transient queues of earlier tests, and fail.
  for (const { vhost, name, durable } of await cluster.api('GET', 'queues'))
    if (!durable) await cluster.api('DELETE', `queues/${encodeURIComponent(vhost)}/${encodeURIComponent(name)}`);
  await view(page, base(), 'drills');
  const row = page.getByRole('row').filter({ hasText: /^kill-all/ });
  await row.getByRole('button', { name: 'Start…' }).click();
  const { steps } = (await cluster.api('GET', 'drills')).drills.find(({ drill }) => drill === 'kill-all');
  assert.ok(steps.length > 0);
  await dialog().waitFor();
  assert.deepEqual(await dialog().getByRole('listitem').allTextContents(), steps);
  await dialog().getByRole('button', { name: 'Start drill' }).click();
  // The nodes may be killed before the page has shown that the drill is running.
  const verdict = page.getByRole('heading', { name: /^(Passed|Failed|The drill did not finish)/ });
  assert.equal(await verdict.innerText({ timeout: 180000 }), 'Passed: no messages lost');
  assert.ok((await page.locator('warren-chart .mark').count()) >= 2, 'the chart marks the faults');
  const [run] = (await cluster.api('GET', 'drills')).runs;
  assert.deepEqual([run.drill, run.state], ['kill-all', 'passed']);
});

test('names and messages are never interpreted as markup', async () => {
  const name = encodeURIComponent(HOSTILE);
  await cluster.api('PUT', `vhosts/${name}`, { description: HOSTILE });
  for (const vhost of ['%2F', name]) {
    await cluster.api('PUT', `queues/${vhost}/${name}`, { arguments: { 'x-dead-letter-exchange': HOSTILE } });
    await cluster.api('PUT', `exchanges/${vhost}/${name}`, { type: 'topic' });
    await cluster.api('POST', `bindings/${vhost}/e/${name}/q/${name}`, { routing_key: HOSTILE });
  }
  await cluster.api('PUT', `users/${name}`, { password: 'x', tags: HOSTILE });
  await cluster.api('PUT', `permissions/%2F/${name}`, { configure: HOSTILE.replace(/[()]/g, ''), write: '', read: '' });
  await cluster.api('PUT', `policies/%2F/${name}`, {
    pattern: '^<img',
    'apply-to': 'queues',
    definition: { 'dead-letter-routing-key': HOSTILE, trace: true },
  });
  await cluster.api('PUT', `parameters/shovel/%2F/${name}`, {
    value: { 'src-uri': 'amqp:///', 'src-queue': 'from', 'dest-uri': 'amqp:///', 'dest-queue': HOSTILE },
  });
  await cluster.api('POST', 'exchanges/%2F/amq.default/publish', {
    properties: { message_id: HOSTILE, headers: { [HOSTILE]: HOSTILE } },
    routing_key: HOSTILE,
    payload: HOSTILE,
    payload_encoding: 'string',
  });
  const connections = await until('the shovel connects', async () => {
    const rows = await cluster.api('GET', 'connections');
    return rows.length && rows;
  });
  const places = [
    'queues',
    `queue/%2F/${name}`,
    `queue/${name}/${name}`,
    'exchanges',
    `exchange/%2F/${name}`,
    'connections',
    `connection/${encodeURIComponent(connections[0].name)}`,
    'channels',
    'consumers',
    'users',
    `user/${name}`,
    'vhosts',
    `vhost/${name}`,
    'policies',
    'links',
    'timeline',
    'incidents',
    `message?id=${name}`,
    `nothing/${name}`,
  ];
  // A healthy cluster has no incidents.
  const incident = { id: '1', kind: 'skipped-data', node: 'node-1', queue: HOSTILE, vhost: HOSTILE, text: HOSTILE };
  const incidents = [{ ...incident, count: 1, first_at: Date.now(), last_at: Date.now() }];
  await page.route('**/api/incidents', (route) => route.fulfill({ json: { incidents, unanswered: [] } }));
  for (const place of places) {
    await view(page, base(), place);
    assert.equal(await page.locator('img[src="x"]').count(), 0, place);
    if (!/^(conn|chan|cons|time|noth)/.test(place))
      assert.ok((await page.locator('#page').innerText()).includes(HOSTILE), `${place} shows the name`);
  }
  await page.unroute('**/api/incidents');
  // The policy enables tracing for the queue.
  await view(page, base(), `message?id=${name}`);
  await page.getByRole('listitem').getByText('stored').waitFor();
  await view(page, base(), `queue/%2F/${name}`);
  await button('Get messages…').click();
  await dialog().getByRole('button', { name: 'Get messages' }).click();
  await dialog().locator('pre').getByText(HOSTILE).waitFor();
  await page.keyboard.press('Escape');
  await button('Delete…').click();
  await dialog().getByText(`Delete queue ${HOSTILE}?`).waitFor();
  await page.keyboard.press('Escape');
  const made = ['parameters/shovel/%2F', 'queues/%2F', 'exchanges/%2F', 'policies/%2F', 'vhosts', 'users'];
  for (const where of made) await cluster.api('DELETE', `${where}/${name}`);
});

test('many queues are filtered, sorted and paginated by the server', async () => {
  const queues = Array.from({ length: 2000 }, (_, nth) => ({
    name: `${['mail', 'billing', 'images'][nth % 3]}.${String(nth).padStart(4, '0')}`,
    vhost: '/',
    durable: true,
    auto_delete: false,
    arguments: {},
  }));
  await cluster.api('POST', 'definitions', { queues });
  await view(page, base(), 'queues');
  await page.getByText(/^1–50 of 2.00\d$/).waitFor();
  await page.keyboard.press('/');
  await page.keyboard.type('mail.00');
  await page.getByText(/^1–34 of 34/).waitFor();
  await page.getByRole('link', { name: 'Name' }).click();
  await page.getByRole('row').nth(1).getByText('mail.0099').waitFor();
  const asked = [];
  page.on('response', async (response) => asked.push((await response.body().catch(() => '')).length));
  await view(page, base(), 'queues?page=3');
  await page.getByText(/^101–150 of/).waitFor();
  assert.ok(Math.max(...asked) < 100000, `only the visible page is requested: ${asked}`);
  page.removeAllListeners('response');
});

test('the first view loads less than 300 KB', async () => {
  const other = await open(browser);
  await login(other, base());
  await other.locator('.tile b').first().waitFor();
  const session = await other.context().newCDPSession(other);
  await session.send('Network.enable');
  await session.send('Network.clearBrowserCache');
  let bytes = 0;
  session.on('Network.loadingFinished', ({ encodedDataLength }) => (bytes += encodedDataLength));
  await other.addInitScript(() => {
    const look = () =>
      document.querySelector('.tile b') ? (globalThis.shown = performance.now()) : requestAnimationFrame(look);
    look();
  });
  await other.reload();
  await other.waitForFunction(() => globalThis.shown);
  await settled(other);
  const shown = await other.evaluate(() => globalThis.shown);
  process.stdout.write(`first view: ${Math.round(bytes / 1000)} KB, numbers after ${Math.round(shown)} ms\n`);
  assert.ok(bytes < 300000);
  await other.context().close();
});

test('a hidden tab sends no requests', async () => {
  await view(page, base(), '');
  let asked = 0;
  const count = () => (asked += 1);
  await page.evaluate(() => {
    Object.defineProperty(document, 'hidden', { configurable: true, get: () => true });
    document.dispatchEvent(new Event('visibilitychange'));
  });
  // A refresh that had begun may still send its remaining requests.
  await settled(page);
  page.on('request', count);
  // Longer than the refresh interval.
  await page.evaluate(() => new Promise((resolve) => setTimeout(resolve, 11000)));
  assert.equal(asked, 0);
  await page.evaluate(() => {
    delete (/** @type {any} */ (document).hidden);
    document.dispatchEvent(new Event('visibilitychange'));
  });
  await until('polling resumes', () => asked > 0);
  page.off('request', count);
});

const screenshots = process.env.PICTURES;
/** Saves a screenshot. The browser converts it to WebP, which is a tenth of the size of PNG. */
async function screenshot(page, name) {
  if (!screenshots) return;
  await mkdir(screenshots, { recursive: true });
  const png = (await page.screenshot()).toString('base64');
  const blank = await page.context().newPage();
  const webp = await blank.evaluate(async (source) => {
    const bitmap = await createImageBitmap(await (await fetch(`data:image/png;base64,${source}`)).blob());
    const canvas = Object.assign(document.createElement('canvas'), { width: bitmap.width, height: bitmap.height });
    canvas.getContext('2d').drawImage(bitmap, 0, 0);
    return canvas.toDataURL('image/webp', 0.85).split(',')[1];
  }, png);
  await blank.close();
  await writeFile(`${screenshots}/${name}.webp`, Buffer.from(webp, 'base64'));
}

test('every view is accessible, fits a phone and has correct plurals, in both themes', async () => {
  cluster.busy('orders', { queues: 4, consumers: 4, rate: 600 });
  // One of these queues has no consumer.
  cluster.busy('invoices', { queues: 2, consumers: 1, rate: 40 });
  await cluster.api('PUT', 'stream/super-streams/%2F/payments', { partitions: 3, arguments: { 'x-max-age': '7D' } });
  await cluster.api('POST', 'consumer-groups/%2F/billing/reset', { to: 'earliest', topic: 'payments' });
  await append('payments', 0, 'customer-7', '{"amount": 1250, "currency": "EUR"}');
  await append('payments', 1, 'customer-9', btoa('\0\0\0\0\x07 a record in a binary format'), 'base64');
  const places = [
    '',
    'queues',
    'queue/%2F/orders-0',
    'streams',
    'stream/%2F/payments',
    'records/%2F/payments',
    'exchanges',
    'exchange/%2F/amq.topic',
    'connections',
    'consumers',
    'cluster',
    'node/node-1',
    'drills',
    'links',
    'timeline',
    'incidents',
    'message',
    'policies',
    'users',
    'user/guest',
    'vhosts',
    'vhost/%2F',
    'definitions',
  ];
  await until(
    'there is traffic',
    async () =>
      (await cluster.api('GET', 'queues/%2F/orders-0').catch(() => null))?.message_stats.publish_details.rate > 0,
  );
  const consumer = await until(
    'a consumer is listed',
    async () => (await cluster.api('GET', 'queues/%2F/orders-0')).consumer_details[0],
  );
  assert.equal(consumer.queue.name, 'orders-0');
  for (const [colorScheme, width] of [
    ['light', 1440],
    ['dark', 390],
  ]) {
    const other = await open(browser, { colorScheme, viewport: { width, height: 844 } });
    await login(other, base());
    await settled(other);
    for (const place of places) {
      await view(other, base(), place);
      assert.deepEqual(await accessibilityViolations(other), [], `${place || 'overview'}, ${colorScheme}, ${width}`);
      assert.deepEqual(await wrongPlurals(other), [], place || 'overview');
      const wide = await other.evaluate(
        () => document.documentElement.scrollWidth - document.documentElement.clientWidth,
      );
      assert.ok(wide <= 0, `${place || 'overview'} is ${wide} pixels too wide at ${width}`);
    }
    assert.deepEqual(other.wrong, []);
    await other.context().close();
  }
});

test('screenshots for the documentation', { skip: !screenshots && 'PICTURES is not set' }, async () => {
  // Wait until the charts have enough history.
  await until(
    'two minutes of samples',
    async () => {
      const { queue_totals: totals } = await cluster.api('GET', 'overview?lengths_age=600&lengths_incr=5');
      return totals.messages_ready_details.samples.filter(({ sample }) => sample > 0).length > 20;
    },
    180,
  );
  for (const colorScheme of ['light', 'dark']) {
    const other = await open(browser, { colorScheme, viewport: { width: 1280, height: 860 } });
    await login(other, base());
    await settled(other);
    for (const [name, place] of [
      ['overview', ''],
      ['queues', 'queues?sort=message_stats.publish_details.rate&desc=true'],
      ['queue', 'queue/%2F/orders-0'],
      ['cluster', 'cluster'],
    ]) {
      await view(other, base(), place);
      await screenshot(other, `${name}-${colorScheme}`);
    }
    await other.context().close();
  }
});

test('the page fails over to another node, and logout ends the session on all nodes', async () => {
  // Use a host name that the nodes do not advertise.
  const [from, ...to] = cluster.nodes.map((node) => node.http.replace('127.0.0.1', 'localhost'));
  await login(page, from);
  await settled(page);
  await view(page, from, 'queues');
  await cluster.kill(0);
  await until('the page is at another node', () => to.some((http) => page.url().startsWith(http)));
  await page.getByText('node-1 is not responding. Switched to').waitFor();
  await page.getByRole('heading', { name: 'Queues' }).waitFor();
  await settled(page);
  const [cookie] = await page.context().cookies(page.url());
  const headers = { cookie: `${cookie.name}=${cookie.value}`, 'x-warren-page': '1' };
  const status = async (node) => (await fetch(`${node.http}/api/whoami`, { headers })).status;
  assert.equal(await status(cluster.nodes[2]), 200);
  await button('Log out').click();
  await page.getByLabel('Password').waitFor();
  // Every node rejects the old cookie.
  for (const node of cluster.nodes.slice(1))
    await until(`${node.node} knows it`, async () => (await status(node)) === 401);
});
