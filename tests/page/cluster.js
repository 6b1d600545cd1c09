// A three-node cluster on free ports, with a temporary data directory.

import { execFile, spawn } from 'node:child_process';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';

const run = promisify(execFile);

/** Polls until a condition holds, and fails with its description after the timeout. */
export async function until(what, is, seconds = 90) {
  const deadline = Date.now() + seconds * 1000;
  for (;;) {
    const found = await is();
    if (found) return found;
    if (Date.now() > deadline) throw new Error(`not within ${seconds} s: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

export class Cluster {
  loads = [];

  static async start(program) {
    const cluster = new Cluster();
    cluster.program = program;
    cluster.data = await mkdtemp(join(process.env.TMPDIR ?? tmpdir(), 'warren-page.'));
    const listeners = ['stomp', 'mqtt'].flatMap((protocol) => ['--set', `${protocol}.listen=127.0.0.1:0`]);
    await cluster.up('--nodes', '3', '--amqp-port', '0', '--http-port', '0', ...listeners);
    return cluster;
  }

  async up(...more) {
    await run(this.program, ['cluster', 'up', '--data', this.data, '--detach', ...more]);
    await this.look();
  }

  /** Reads the process IDs and addresses of the nodes. They change when a drill restarts nodes. */
  async look() {
    const { stdout } = await run(this.program, ['cluster', 'status', '--data', this.data, '--json']);
    this.nodes = JSON.parse(stdout).processes;
  }

  async stop() {
    for (const load of this.loads) load.kill();
    await run(this.program, ['cluster', 'down', '--data', this.data]).catch(() => {});
    const logs = await Promise.all([1, 2, 3].map((nth) => readFile(join(this.data, `node-${nth}`, 'log'), 'utf8')));
    await rm(this.data, { recursive: true, force: true });
    const panic = logs.join('').match(/.*panicked at(.*\n){1,20}/);
    if (panic) throw new Error(`a node has panicked: ${panic[0]}`);
  }

  /** Kills a node with SIGKILL. */
  async kill(nth) {
    await this.look();
    process.kill(this.nodes[nth].pid, 'SIGKILL');
  }

  /** Calls the API with basic authentication. */
  async api(method, path, body, nth = 0) {
    const answer = await fetch(`${this.nodes[nth].http}/api/${path}`, {
      method,
      headers: { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' },
      body: body === undefined ? undefined : JSON.stringify(body),
    });
    const text = await answer.text();
    if (!answer.ok) throw new Error(`${method} ${path}: ${answer.status} ${text}`);
    return text ? JSON.parse(text) : null;
  }

  /** Starts a light load with one publisher and one consumer that use this protocol, and returns its process. */
  async trickle(protocol) {
    const { listeners } = await this.api('GET', 'overview');
    const scheme = protocol === 'stomp' ? 'stomp' : 'amqp';
    const { port } = listeners.find((listener) => listener.protocol === scheme && listener.node === 'node-2');
    const uris = {
      uri: `${scheme}://guest:guest@127.0.0.1:${port}`,
      'declare-uri': `amqp://guest:guest@${this.nodes[1].amqp}`,
    };
    return this.bench({ ...uris, protocol, rate: 5, 'queue-prefix': protocol });
  }

  bench(how, ...more) {
    const options = Object.entries({ duration: '10m', ...how }).flatMap(([name, value]) => [
      `--${name}`,
      String(value),
    ]);
    this.loads.push(spawn(this.program, ['bench', ...more, ...options], { stdio: 'ignore' }));
    return this.loads.at(-1);
  }

  /** Publishes to queues and consumes from them until the cluster stops. */
  busy(prefix, { queues, consumers, rate }) {
    const uri = (nth) => ['--uri', `amqp://guest:guest@${this.nodes[nth].amqp}`];
    this.bench(
      { queues, publishers: queues, consumers, rate, size: 300, 'queue-prefix': prefix },
      ...uri(1),
      ...uri(2),
    );
  }
}
