// Runs MQTT.js in Chromium. A persistent session publishes to itself at QoS 1 and 2, and moves to the next port when it loses its
// connection. The script prints "loaded" when the first node is to be killed, waits for a line of input, and prints the result as JSON.
// Usage: node run.js PROTOCOL_LEVEL PORT...

import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { chromium } from 'playwright-core';

/** Runs in the browser. */
async function start([protocolVersion, ...ports]) {
  const state = (globalThis.state = { sent: 0, acknowledged: 0, received: [], sessions: [], errors: [], limit: Infinity });
  let attempts = 0;
  const client = mqtt.connect('ws://127.0.0.1/ws', {
    protocolVersion,
    clientId: 'device',
    username: 'guest',
    password: 'guest',
    clean: false,
    resubscribe: false,
    reconnectPeriod: 200,
    reconnectOnConnackError: true,
    properties: { sessionExpiryInterval: 600 },
    transformWsUrl: () => `ws://127.0.0.1:${ports[attempts++ % ports.length]}/ws`,
  });
  client.on('connect', (connack) => state.sessions.push(connack.sessionPresent));
  client.on('message', (_, payload) => state.received.push(Number(payload.toString())));
  await client.subscribeAsync('data/#', { qos: 2 });
  const publish = async () => {
    while (state.sent < state.limit) {
      const number = state.sent++;
      await client.publishAsync('data/a.b', `${number}`, { qos: 1 + (number % 2) }).catch((error) => state.errors.push(`${error}`));
      state.acknowledged++;
    }
  };
  Array.from({ length: 10 }, publish);
}

const server = createServer((_, response) => response.setHeader('Content-Type', 'text/html').end('<!doctype html>'));
await once(server.listen(0, '127.0.0.1'), 'listening');
const executablePath = process.env.CHROMIUM ?? execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim();
const browser = await chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-background-networking'] });
const page = await browser.newPage();
const until = (condition) => page.waitForFunction(condition, null, { timeout: 120000, polling: 100 });
try {
  await page.goto(`http://127.0.0.1:${server.address().port}/`);
  await page.addScriptTag({ path: join(import.meta.dirname, 'node_modules/mqtt/dist/mqtt.min.js') });
  await page.evaluate(start, process.argv.slice(2).map(Number));
  await until(() => state.acknowledged >= 200);
  console.log('loaded');
  await once(process.stdin, 'data');
  await page.evaluate(() => (state.limit = state.sent + 200));
  await until(() => state.acknowledged === state.limit && new Set(state.received).size === state.limit);
} finally {
  console.log(await page.evaluate(() => JSON.stringify(globalThis.state)));
  await browser.close();
  server.close();
}
