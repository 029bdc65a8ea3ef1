// All tests share one cluster, and several run at a time, the slowest first. Each test has its own namespace.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, type TestContext, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { HatchetClient } from '@hatchet-dev/typescript-sdk/v1/index.js';
import { App, Stateful, type WorkerOptions } from 'limpet';
import { DevCluster } from 'limpet/testing';
import { z } from 'zod';
import { Gate, textsOf, waitFor } from './support.mjs';

const program = process.env.LIMPET_BIN ?? fileURLToPath(new URL('../../../bin/limpet', import.meta.url));
const tallyProgram = fileURLToPath(new URL('programs/tally.cjs', import.meta.url));

let cluster: DevCluster;
let workerToken: string;
let namespaces = 0;

const ignore = () => {};
const silent = { debug: ignore, info: ignore, green: ignore, warn: ignore, error: ignore };

function newApp(): App {
  return new App(
    HatchetClient.init({ ...cluster.hatchet.config, namespace: `test${++namespaces}`, logger: () => silent }),
  );
}

async function startWorker(t: TestContext, app: App, options: WorkerOptions = {}) {
  const worker = app.worker('worker', { handleSignals: false, ...options });
  const running = worker.start();
  t.after(() => worker.stop().then(() => running));
  await worker.waitUntilReady();
  return worker;
}

/** setUpTally returns a caller of programs/tally.cjs, and functions that start this program. */
function setUpTally(t: TestContext) {
  class Tally extends Stateful {
    add(n: number) {
      return n;
    }
    addOnce(n: number) {
      return n;
    }
  }
  const app = newApp();
  const namespace = app.hatchet.config.namespace ?? '';
  const store = join(cluster.dataDir, namespace);
  mkdirSync(store);
  const start = (command: string[], extraEnv: Record<string, string> = {}) => {
    const env = { ...cluster.env, HATCHET_CLIENT_NAMESPACE: namespace, STORE: store, ...extraEnv };
    const child = spawn(command[0] ?? '', command.slice(1), { env });
    const started = { child, output: '', status: once(child, 'close').then(([code, signal]) => code ?? signal) };
    for (const stream of [child.stdout, child.stderr]) {
      stream.on('data', (data) => {
        started.output += data;
      });
    }
    t.after(() => {
      if (!(t as { passed?: boolean }).passed) {
        console.log(`a program of "${t.name}" has the status ${child.exitCode} and the output:\n${started.output}`);
      }
      child.kill('SIGKILL');
    });
    return started;
  };
  const startWorker = async (extraEnv: Record<string, string> = {}, wrapper: string[] = []) => {
    const env = { HATCHET_CLIENT_TOKEN: workerToken, ...extraEnv };
    const worker = start([...wrapper, process.execPath, tallyProgram], env);
    await waitFor('the worker', () => /^ready$/m.test(worker.output) || worker.child.exitCode !== null);
    assert.equal(worker.child.exitCode, null, worker.output);
    return worker;
  };
  const stored = (key: string) => JSON.parse(readFileSync(join(store, key), 'utf8')).total;
  return { tallies: app.stateful(Tally), store, stored, start, startWorker };
}

describe('with a cluster', { concurrency: 4, timeout: 200_000 }, () => {
  before(async () => {
    cluster = await DevCluster.start({ nodes: 3, program });
    workerToken = JSON.parse(await cluster.run('token', 'create', '--role', 'worker', '-o', 'json')).token;
  });
  after(() => cluster.stop());

  test('commands of the lab find this cluster', async () => {
    const pid = readFileSync(join(cluster.dataDir, 'node-3.pid'), 'utf8').trim();
    assert.match(await cluster.run('lab', 'status'), new RegExp(`node-3 .*\\b${pid}\\b`));
  });

  test('a worker that was lost closes its leftovers before it loads more keys', async (t) => {
    const { tallies, startWorker } = setUpTally(t);
    const frozen = await startWorker({ MAX_KEYS: '1' });
    await tallies.key('a').add(1);
    frozen.child.kill('SIGSTOP');
    const other = await startWorker({ MAX_KEYS: '1' });
    assert.equal(await tallies.key('a').add(1), 1);
    frozen.child.kill('SIGCONT');
    other.child.kill('SIGTERM');
    assert.equal(await other.status, 0, other.output);
    await tallies.key('b').add(1);
    await waitFor('the close', () => frozen.output.includes('closed a'));
  });

  test('with save, a call counts once although its worker is killed before it answers', async (t) => {
    const { tallies, store, stored, startWorker } = setUpTally(t);
    const first = await startWorker();
    assert.equal(await tallies.key('a').addOnce(1), 1);
    writeFileSync(join(store, 'a.kill'), '');
    const results = Promise.all([tallies.key('a').addOnce(10), tallies.key('a').addOnce(100)]);
    assert.equal(await first.status, 'SIGKILL');
    await startWorker();
    assert.deepEqual([await results, stored('a')], [[11, 111], 111]);
  });

  test('a later second signal stops at once', async (t) => {
    const { tallies, startWorker } = setUpTally(t);
    const worker = await startWorker();
    await tallies.key('stuck').add(1);
    await waitFor('the exit', () => !worker.child.kill('SIGTERM'));
    assert.equal(await worker.status, 1);
    assert.match(worker.output, /second signal/);
  });

  test('the drain timeout ends a save that hangs', async (t) => {
    const { tallies, startWorker } = setUpTally(t);
    const worker = await startWorker({ DRAIN_TIMEOUT: '1s' });
    await tallies.key('stuck').add(1);
    worker.child.kill('SIGTERM');
    assert.equal(await worker.status, 1, worker.output);
    assert.match(worker.output, /not saved: 1\b/);
  });

  test('a worker that can not save a key says so, closes it, and exits with 1', async (t) => {
    const { tallies, stored, startWorker } = setUpTally(t);
    const worker = await startWorker();
    await Promise.all([tallies.key('a').add(1), tallies.key('broken').add(1)]);
    worker.child.kill('SIGINT');
    assert.equal(await worker.status, 1, worker.output);
    assert.match(worker.output, /not saved: 1\b/);
    assert.match(worker.output, /closed broken/);
    assert.equal(stored('a'), 1);
  });

  test('SIGTERM saves all keys, also if it arrives twice, and a caller without a worker exits', async (t) => {
    const { tallies, stored, start, startWorker } = setUpTally(t);
    const worker = await startWorker();
    await tallies.key('a').add(5);
    const caller = start([process.execPath, tallyProgram, 'b']);
    assert.deepEqual([await caller.status, caller.output], [0, '1\n']);
    worker.child.kill('SIGTERM');
    worker.child.kill('SIGINT');
    assert.equal(await worker.status, 0, worker.output);
    assert.deepEqual([stored('a'), stored('b')], [5, 1]);
  });

  test('an agent with its default settings lets the worker save its keys', async (t) => {
    const { tallies, store, stored, startWorker } = setUpTally(t);
    const agent = [program, 'agent', '--no-gossip', '--drain-timeout=80s', '--data-dir', join(store, '.agent'), '--'];
    const worker = await startWorker({ LIMPET_TOKEN: workerToken }, agent);
    await tallies.key('a').add(5);
    worker.child.kill('SIGTERM');
    assert.equal(await worker.status, 0, worker.output);
    assert.equal(stored('a'), 5);
  });

  test('calls of a key run in the order in which they were made, whatever their method is', async (t) => {
    class List extends Stateful {
      items: unknown[] = [];
      push(item: unknown) {
        return this.items.push(item);
      }
      getAll() {
        return this.items;
      }
    }
    const app = newApp();
    const list = app.stateful(List).key('a/b é');
    await startWorker(t, app);
    const items = [0, false, '', null, [1], { a: 1 }, ...Array.from({ length: 14 }, (_, i) => i)];
    const lengths = Promise.all(items.map((item) => list.push(item)));
    assert.deepEqual(await list.getAll(), items);
    assert.deepEqual(
      await lengths,
      items.map((_, i) => i + 1),
    );
  });

  test('eviction, release and idle time save and close a key', async (t) => {
    const steps: string[] = [];
    class Room extends Stateful {
      override load() {
        steps.push(`load ${this.key}`);
      }
      override save() {
        steps.push(`save ${this.key}`);
      }
      override close() {
        steps.push(`close ${this.key}`);
      }
      visit() {}
    }
    const app = newApp();
    const rooms = app.stateful(Room, { maxKeys: 1 });
    const shortRooms = app.stateful(Room, { name: 'short', idle: '1s' });
    await startWorker(t, app);
    await rooms.key('a').visit();
    assert.equal(await rooms.key('b', { release: true }).visit(), null);
    await waitFor('the release', () => steps.includes('close b'));
    await shortRooms.key('c').visit();
    await waitFor('the idle time', () => steps.includes('close c'));
    assert.deepEqual(
      steps,
      ['a', 'b', 'c'].flatMap((key) => [`load ${key}`, `save ${key}`, `close ${key}`]),
    );
  });

  test('all streamed text arrives in order, and a new attempt is marked', async (t) => {
    const words = Array.from({ length: 100 }, (_, i) => `${i} `);
    const hasRead = new Gate();
    class Writer extends Stateful {
      async write() {
        if (this.context.retryCount() === 0) {
          await this.stream('draft');
          await hasRead.opened;
          throw new Error('again');
        }
        for (const word of words) void this.stream(word);
        return this.context.additionalMetadata().user;
      }
    }
    const app = newApp();
    const writers = app.stateful(Writer, { methods: { write: { retries: 1 } } });
    await startWorker(t, app);
    const call = await writers.key('k', { metadata: { user: 'ada' } }).write.start();
    const texts = [];
    for await (const { text, restart } of call) {
      texts.push(restart ? '<restart>' : text);
      hasRead.open();
    }
    assert.deepEqual(texts, ['draft', '<restart>', ...words]);
    assert.equal(await call.result(), 'ada');
  });

  test('failures of input, load and save reach the caller or are retried', async (t) => {
    const steps: string[] = [];
    class Fragile extends Stateful {
      override load() {
        if (steps.push('load') === 1) throw new Error('no database');
      }
      override save() {
        if (steps.push('save') < 8) throw new Error('no disk');
      }
      override close() {
        steps.push('close');
      }
      touch(_: { n: number }) {}
    }
    const app = newApp();
    const fragiles = app.stateful(Fragile, { methods: { touch: { input: z.object({ n: z.number() }) } } });
    await startWorker(t, app);
    await assert.rejects(fragiles.key('k').touch({} as never), { status: 'FAILED', reason: /input\.n/ });
    const reason = "load of Fragile 'k' failed: no database";
    await assert.rejects(fragiles.key('k').touch({ n: 1 }), { name: 'CallError', reason });
    await fragiles.key('k', { release: true }).touch({ n: 1 });
    await fragiles.key('k').touch({ n: 1 });
    assert.deepEqual(steps, ['load', 'close', 'load', 'save', 'save', 'save', 'save', 'close', 'load']);
  });

  test('the call after a cancelled one waits until the method has returned', async (t) => {
    const steps: string[] = [];
    const mayReturn = new Gate();
    class Slow extends Stateful {
      async hang() {
        steps.push('started');
        await once(this.signal, 'abort');
        steps.push('aborted');
        await mayReturn.opened;
        steps.push('returned');
      }
      next() {
        steps.push('next');
      }
    }
    const app = newApp();
    const slow = app.stateful(Slow).key('k');
    await startWorker(t, app);
    const call = await slow.hang.start();
    await waitFor('the method', () => steps.includes('started'));
    await call.cancel();
    await assert.rejects(textsOf(call), { status: 'CANCELLED', runId: call.runId });
    const next = await slow.next.start();
    await waitFor('the next call', async () => (await app.hatchet.runs.get_status(next.runId)) === 'RUNNING');
    await waitFor('the signal', () => steps.includes('aborted'));
    mayReturn.open();
    await next.result();
    assert.deepEqual(steps, ['started', 'aborted', 'returned', 'next']);
  });

  test('classes, workflows and durable tasks share one slot, and a retry does not repeat their calls', async (t) => {
    class Counter extends Stateful {
      total = 0;
      add(n: number) {
        this.total += n;
        return this.total;
      }
      refuse() {
        throw new Error('refused');
      }
    }
    class Relay extends Stateful {
      override async load() {
        await counters.key('loads').add(100);
      }
      async pass() {
        const totals = [await counters.key('k').add(1), await counters.key('k').add(1)];
        if (this.context.retryCount() === 0) throw new Error('again');
        return totals;
      }
    }
    const app = newApp();
    const counters = app.stateful(Counter);
    const relays = app.stateful(Relay, { methods: { pass: { retries: 1 } } });
    const plain = app.hatchet.task({ name: 'plain', fn: async () => ({ totals: await relays.key('r').pass() }) });
    const durable = app.hatchet.durableTask({
      name: 'durable',
      retries: 1,
      fn: async (_, context) => {
        const total = await counters.key('k').add(10);
        const { signal } = new AbortController();
        await assert.rejects(counters.key('k', { signal }).add(0), /signal.*durable task/);
        const reason = await counters
          .key('k')
          .refuse()
          .catch((error) => error.reason);
        if (context.retryCount() === 0) throw new Error('again');
        return { total, reason };
      },
    });
    await startWorker(t, app, { workflows: [plain, durable], slots: 1 });
    // The SDK's own way to wait for a run would keep this process alive.
    const run = async (workflow: string) => {
      const url = `${cluster.url}/api/v1/call/${app.hatchet.config.namespace}${workflow}`;
      const answer = await fetch(url, { method: 'POST', headers: { Authorization: `Bearer ${cluster.token}` } });
      const { output, error } = (await answer.json()) as { output: unknown; error?: string };
      return error ?? output;
    };
    assert.deepEqual(await run('plain'), { totals: [1, 2] });
    assert.deepEqual(await run('durable'), { total: 12, reason: 'refused' });
  });

  test('hooks start new runs in each attempt, and a method gets its own runs again', async (t) => {
    const runs: string[] = [];
    class Log extends Stateful {
      add(text: string) {
        runs.push(text);
      }
    }
    class Writer extends Stateful {
      override async load() {
        await note.runNoWait({ text: 'load' });
      }
      override async close() {
        await logs.key('k').add('close');
      }
      async write() {
        const run = await note.runNoWait({ text: 'write' });
        writeRuns.add(await run.runId);
        if (this.context.retryCount() === 0) throw new Error('again');
      }
      override save() {}
      fail() {
        throw new Error('again');
      }
    }
    const writeRuns = new Set<string>();
    const app = newApp();
    const note = app.hatchet.task({ name: 'note', fn: ({ text }: { text: string }) => void runs.push(text) });
    const logs = app.stateful(Log);
    const writers = app.stateful(Writer, { methods: { write: { retries: 1 }, fail: { retries: 1, save: true } } });
    await startWorker(t, app, { workflows: [note] });
    const count = (text: string) => runs.filter((other) => other === text).length;
    await writers.key('k').write();
    await assert.rejects(writers.key('k').fail(), { reason: 'again' });
    assert.deepEqual([writeRuns.size, count('close')], [1, 2]);
    await waitFor('the children', () => count('load') === 2 && count('write') === 1);
  });

  test('a method that rethrows the cancellation of an earlier call fails', async (t) => {
    let hasStarted = false;
    class Cache extends Stateful {
      pending: Promise<void> | undefined;
      get() {
        const { signal } = this;
        hasStarted = true;
        this.pending ??= once(signal, 'abort').then(() => signal.throwIfAborted());
        return this.pending;
      }
    }
    const app = newApp();
    const cache = app.stateful(Cache).key('k');
    await startWorker(t, app);
    const first = await cache.get.start();
    await waitFor('the method', () => hasStarted);
    await first.cancel();
    await assert.rejects(cache.get(), { status: 'FAILED', reason: /another task was cancelled/ });
  });

  test('a call of a method that no worker has registered is not repeated', async () => {
    const logged: string[] = [];
    const logger = () => ({ ...silent, error: (message: string) => void logged.push(message) });
    const missing = new App(HatchetClient.init({ ...cluster.hatchet.config, logger })).stateful(
      class Missing extends Stateful {
        visit() {}
      },
    );
    await assert.rejects(missing.key('k').visit(), {
      name: 'ClusterError',
      message: /Missing\.visit: .*missing\.visit/,
    });
    assert.deepEqual(logged, []);
  });

  test('a worker refuses wrong options', () => {
    const app = newApp();
    assert.throws(() => app.worker('w'), /no classes/);
    app.stateful(
      class Room extends Stateful {
        visit() {}
      },
    );
    const labels = { [`limpet.key.${app.hatchet.config.namespace}room`]: 'max=1' };
    assert.throws(() => app.worker('w', { labels }), /label limpet\.key\./);
    assert.throws(() => app.worker('w', { drainTimeout: 30 as never }), /drainTimeout is 30/);
    assert.throws(() => app.worker('w', { classes: [] }), /no classes/);
    assert.throws(() => app.worker('w', { classes: [Stateful as never] }), /the class is/);
    assert.throws(() => app.worker(''), /name is ''/);
  });
});

test('DevCluster stops its nodes if the test is killed', async (t) => {
  const script = `require('limpet/testing').DevCluster.start().then((c) => console.log(JSON.stringify([c.url, c.dataDir])))`;
  const child = spawn(process.execPath, ['--eval', script], { cwd: dirname(tallyProgram) });
  const [url, dataDir] = JSON.parse(String(await once(child.stdout, 'data')));
  t.after(() => rmSync(dataDir, { recursive: true, maxRetries: 10 }));
  child.kill('SIGKILL');
  await waitFor('the end of the node', () =>
    fetch(`${url}/api/ready`).then(
      () => false,
      () => true,
    ),
  );
});

test('DevCluster reports a program that is missing or fails', async () => {
  await assert.rejects(DevCluster.start({ program: '/missing/limpet' }), /\/missing\/limpet.*ENOENT/);
  await assert.rejects(DevCluster.start({ program: process.execPath }), /has exited/);
  await assert.rejects(DevCluster.start({ nodes: 2 as never }), /nodes is 2/);
});
