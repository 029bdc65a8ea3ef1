// All tests share one cluster, and several run at a time, the slowest first. Each test has its own namespace.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, type TestContext, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { HatchetClient } from '@hatchet-dev/typescript-sdk/v1/index.js';
import {
  App,
  type CallError,
  type Chunk,
  currentCall,
  Port,
  RetryAfterError,
  Stateful,
  Stored,
  type WorkerOptions,
} from 'limpet';
import { DevCluster } from 'limpet/testing';
import { createClient } from '../dist/adapter/hatchet.js';
import { readVariables } from '../dist/base/settings.js';
import { RpcError } from '../dist/wire/connection.js';
import { Nodes } from '../dist/wire/nodes.js';
import { Results } from '../dist/wire/results.js';
import type { Loose } from './scripted.mjs';
import { Gate, take, takeValues, textsOf, waitFor } from './support.mjs';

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
  const startWorker = async (extraEnv: Record<string, string> = {}) => {
    const env = { HATCHET_CLIENT_TOKEN: workerToken, ...extraEnv };
    const worker = start([process.execPath, tallyProgram], env);
    await waitFor('the worker', () => /^ready$/m.test(worker.output) || worker.child.exitCode !== null);
    assert.equal(worker.child.exitCode, null, worker.output);
    return worker;
  };
  const stored = (key: string) => JSON.parse(readFileSync(join(store, key), 'utf8')).total;
  return { tallies: app.stateful(Tally), stored, start, startWorker };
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
    const count = (text: string) => frozen.output.split(text).length - 1;
    const ended = frozen.status.then((status) => assert.fail(`the worker has ended with ${status}`));
    // If no node answers within 3 s, the worker logs that and loads the key anyway. The next load must then ask again.
    for (let loads = 1; count('closed a') === 0; loads++) {
      await Promise.race([tallies.key('b', { release: true }).add(1), ended]);
      await waitFor('the release', () => count('closed b') === loads);
      await waitFor('the close or a warning', () => count('closed a') > 0 || count("can't check which keys") === loads);
    }
    assert.match(frozen.output, /closed a\n.*closed b\n/s);
  });

  test('a stop ends the server of an instance whose method never returns', async (t) => {
    const [server, hangs] = [fileURLToPath(new URL('programs/server.mjs', import.meta.url)), new Gate()];
    class Site extends Stateful {
      web = new Port();
      override load() {
        return this.web.start([process.execPath, server, this.key]);
      }
      hang() {
        hangs.open();
        return new Promise(() => {});
      }
    }
    const app = newApp();
    const sites = app.stateful(Site);
    const worker = await startWorker(t, app, { drainTimeout: '1s' });
    const url = `${cluster.url}/api/v1/port/${app.hatchet.config.namespace}site/k/web/`;
    const answer = await fetch(url, { headers: { authorization: `Bearer ${cluster.token}` } });
    const { pid, args } = (await answer.json()) as { pid: number; args: string[] };
    assert.deepEqual(args, ['k']);
    assert.match(await sites.createUrl('k', 'web', { user: 'ada' }), /^http:\/\/\w+\.localhost:\d+\/\?limpet-ticket=/);
    await sites.key('k').hang.start();
    await hangs.opened;
    await worker.stop();
    assert.throws(() => process.kill(pid, 0), { code: 'ESRCH' });
  });

  test('a program with only classes loads nothing of the SDK, and a caller exits by itself', async (t) => {
    const { stored, start, startWorker } = setUpTally(t);
    const worker = await startWorker();
    const caller = start([process.execPath, tallyProgram, 'k']);
    assert.deepEqual([await caller.status, caller.output], [0, '1\n']);
    worker.child.kill('SIGTERM');
    assert.deepEqual([await worker.status, stored('k')], [0, 1]);
    assert.match(worker.output, /modules of the SDK: 0/);
  });

  for (const zodModule of ['zod/v3', 'zod/v4']) {
    test(`a rejection that a schema of ${zodModule} leaves unhandled is logged, and the worker goes on`, async (t) => {
      const { tallies, startWorker } = setUpTally(t);
      const worker = await startWorker({ ZOD: zodModule });
      await tallies.key('k').add(2);
      await assert.rejects(tallies.key('k').add({ user: 'ann', data: '{' } as never), { code: 'limpet.crash' });
      await waitFor('the log line', () => /nobody has handled|the process ends/.test(worker.output));
      assert.match(worker.output, /nobody has handled an error of the schema of Tally.add: .*no such user/);
      assert.equal(await tallies.key('k').add(1), 3);
      assert.doesNotMatch(worker.output, /closed k/);
    });
  }

  test('an uncaught error outside of the classes ends the process after the hand-over', async (t) => {
    const { tallies, stored, startWorker } = setUpTally(t);
    const worker = await startWorker();
    await tallies.key('k').add(2);
    worker.child.kill('SIGUSR2');
    assert.deepEqual([await worker.status, stored('k')], [1, 2]);
    assert.match(worker.output, /a fault outside of the classes/);
  });

  test('middleware wraps a method, the context shares its text, and RetryAfterError delays the retry', async (t) => {
    const starts: number[] = [];
    class Doubler extends Stateful {
      async double(n: number) {
        if (starts.push(performance.now()) === 1) throw new RetryAfterError('later', { after: '1s' });
        await this.stream('own');
        await this.context.putStream('sdk');
        return 2 * n;
      }
    }
    const app = newApp();
    app.hatchet.withMiddleware({
      before: ({ input }: { input?: number }) => ({ input: input && input + 1 }),
      after: ({ output }: { output?: number }) => ({ output: output && -output }),
    });
    const doublers = app.stateful(Doubler, { methods: { double: { retries: 1 } } });
    await startWorker(t, app);
    const call = await doublers.key('k').double.start(1);
    assert.equal(await call.result(), -4);
    assert.equal((await textsOf(call))[0], 'own');
    assert.ok((starts[1] ?? 0) - (starts[0] ?? 0) >= 990);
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
    const rooms = app.stateful(Room, { saves: 'onLeave', maxKeys: 1 });
    const shortRooms = app.stateful(Room, { saves: 'onLeave', name: 'short', idle: '1s' });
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

  test('a durable task repeats each step with a Buffer in its earlier form', async (t) => {
    class Files extends Stateful {
      take(data: unknown) {
        return Buffer.isBuffer(data);
      }
    }
    const app = newApp();
    const files = app.stateful(Files);
    const data = Buffer.from([0, 255]);
    const durable = app.hatchet.durableTask({
      name: 'upload',
      retries: 2,
      fn: async (_, context) => {
        if (context.retryCount() === 0) {
          await context.spawnChild('files.take', { key: 'k', input: data } as never); // a form that stored steps can have
          throw new Error('again');
        }
        const areBuffers = [await files.key('k').take(data), await files.key('k').take(data)];
        if (context.retryCount() === 1) throw new Error('again');
        return { areBuffers };
      },
    });
    await startWorker(t, app, { workflows: [durable] });
    const url = `${cluster.url}/api/v1/call/${app.hatchet.config.namespace}upload`;
    const answer = await fetch(url, { method: 'POST', headers: { Authorization: `Bearer ${cluster.token}` } });
    assert.deepEqual(((await answer.json()) as { output: unknown }).output, { areBuffers: [false, true] });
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
    const writers = app.stateful(Writer, {
      saves: 'onLeave',
      methods: { write: { retries: 1 }, fail: { retries: 1, save: true } },
    });
    await startWorker(t, app, { workflows: [note] });
    const count = (text: string) => runs.filter((other) => other === text).length;
    await writers.key('k').write();
    await assert.rejects(writers.key('k').fail(), { reason: 'again' });
    assert.deepEqual([writeRuns.size, count('close')], [1, 2]);
    await waitFor('the children', () => count('load') === 2 && count('write') === 1);
  });

  test('the runs that a step starts with the SDK take no position of its method', async (t) => {
    const runs: Record<string, string[]> = { skipped: [], repeated: [], method: [] };
    class Writer extends Stateful {
      async write() {
        const start = async (text: string) => runs[text]?.push(await (await note.runNoWait({ text })).runId);
        await currentCall().step('skipped', () => start('skipped'));
        for (let i = 0; i < 2; i++)
          await assert.rejects(
            currentCall().step('repeated', () => start('repeated').then(() => assert.fail()), { retry: true }),
          );
        await start('method');
        if (this.context.retryCount() === 0) throw new Error('again');
      }
    }
    const app = newApp();
    const note = app.hatchet.task({ name: 'note', fn: (_: { text: string }) => {} });
    const writers = app.stateful(Writer, { methods: { write: { retries: 1 } } });
    await startWorker(t, app, { workflows: [note] });
    await writers.key('k').write();
    const ids = Object.values(runs).flat();
    assert.deepEqual(
      ids.map((id) => ids.indexOf(id)),
      [0, 1, 2, 1, 2, 5, 5],
    );
  });

  test("a handle makes the SDK's runs the children of its method or step, in the context of other code", async (t) => {
    const elsewhere = AsyncLocalStorage.snapshot();
    const runs: string[] = [];
    class Writer extends Stateful {
      async write() {
        const start = async () => runs.push(await (await note.runNoWait({})).runId);
        const startBehindQueue = () => {
          const call = currentCall();
          return elsewhere(() => call.run(start));
        };
        const isRetry = this.context.retryCount() > 0;
        for (const isBehindQueue of [true, false, true]) await (isBehindQueue !== isRetry ? startBehindQueue : start)();
        await currentCall().step('s', () => startBehindQueue().then(() => assert.ok(isRetry)));
      }
    }
    const app = newApp();
    const note = app.hatchet.task({ name: 'note', fn: () => {} });
    const writers = app.stateful(Writer, { methods: { write: { retries: 1 } } });
    await startWorker(t, app, { workflows: [note] });
    await writers.key('k').write();
    assert.deepEqual(
      runs.map((id) => runs.indexOf(id)),
      [0, 1, 2, 3, 0, 1, 2, 3],
    );
  });

  test('an error is stored before the calls of its fallback, which keep their order', async (t) => {
    const seen: string[] = [];
    class Wallet extends Stateful {
      async pay({ runId, text }: { runId: string; text: string }) {
        seen.push(`${text} ${(await cluster.run('run', 'steps', runId)).includes('RAISED')}`);
      }
    }
    class Order extends Stateful {
      async pay() {
        const pay = (text: string) => wallets.key('k').pay({ runId: this.runId, text });
        await currentCall()
          .step('card', () => Promise.reject(new Error('declined')))
          .catch(() => Promise.all(['a', 'b'].map(pay)));
      }
    }
    const app = newApp();
    const [wallets, orders] = [app.stateful(Wallet), app.stateful(Order)];
    await startWorker(t, app);
    await orders.key('k').pay();
    assert.deepEqual(seen, ['a true', 'b true']);
  });

  test("a receipt that arrives after the timeout is kept, and the warnings reach the call's log", async (t) => {
    let [attempts, payments] = [0, 0];
    class Order extends Stateful {
      async pay() {
        const charge = () => (++payments === 1 ? once(this.signal, 'abort').then(() => 'first') : 'second');
        if (++attempts === 1) await currentCall().step('old', () => 1);
        const receipt = await currentCall().step('pay', charge);
        return receipt;
      }
    }
    const app = newApp();
    const orders = app.stateful(Order, { methods: { pay: { timeout: '3s', retries: 10 } } });
    await startWorker(t, app);
    const call = await orders.key('k').pay.start();
    assert.deepEqual([await call.result(), payments], ['first', 1]);
    await waitFor('the warnings', async () => {
      const lines = await cluster.run('run', 'logs', call.runId);
      return /old/.test(lines);
    });
  });

  test('a retry keeps the failure before a fallback, and continues a failed call with its steps', async (t) => {
    const effects: string[] = [];
    const refundIds = new Set<string>();
    class Bank extends Stateful {
      card() {
        effects.push('card');
        throw new Error('declined');
      }
      wallet() {
        effects.push('wallet');
      }
      async refund() {
        const call = currentCall();
        const isFirst = refundIds.size === 0;
        refundIds.add(call.id);
        await call.step('pay', () => effects.push('refund'));
        if (isFirst) throw new Error('no receipt');
      }
    }
    class Order extends Stateful {
      async pay() {
        const bank = banks.key('k');
        await bank.card().catch(() => bank.wallet());
        await bank.refund();
        throw new Error('no mail');
      }
    }
    const app = newApp();
    const [banks, orders] = [app.stateful(Bank), app.stateful(Order, { methods: { pay: { retries: 1 } } })];
    await startWorker(t, app);
    await assert.rejects(orders.key('k').pay(), { reason: /^no mail\nNote: .*bank\/k wallet.*--call [\w-]+ --run/ });
    assert.deepEqual([effects, refundIds.size], [['card', 'wallet', 'refund'], 1]);
  });

  test("a timer's next try finds its call, and is refused a changed call that runs at most once", async (t) => {
    const effects: string[] = [];
    let tries = 0;
    class Wallet extends Stateful {
      book() {
        effects.push('book');
      }
      charge(_: number) {
        effects.push('charge');
      }
    }
    let refusal = '';
    class Plan extends Stored<object> {
      begin() {
        this.timer('t').renew();
      }
      async renew() {
        await wallets.key('k').book();
        await wallets
          .key('k')
          .charge(++tries)
          .catch((error: Error) => {
            refusal = error.message;
          });
        throw new Error('again');
      }
    }
    const app = newApp();
    const wallets = app.stateful(Wallet, { methods: { charge: { atMostOnce: true } } });
    const plans = app.stateful(Plan, { state: {} });
    await startWorker(t, app);
    await plans.key('k').begin();
    await waitFor('the refusal', () => refusal);
    await plans.deleteKey('k');
    assert.match(refusal, /wallet\/k charge runs at most once.*--call [\w-]+ --key 'plan\/k' --timer/);
    assert.deepEqual(effects, ['book', 'charge']);
  });

  test("a hook's call that runs at most once refuses no step, and a shared method keeps a failed call", async (t) => {
    const effects: string[] = [];
    class Bank extends Stateful {
      charge(name: string) {
        effects.push(name);
        if (name === 'card') throw new Error('declined');
      }
    }
    class Order extends Stateful {
      override async load() {
        await banks.key('k').charge('load');
      }
      pay() {
        if (this.context.retryCount() === 0) throw new Error('again');
        return currentCall().step('pay', () => 'paid', { atMostOnce: true });
      }
      async fallBack() {
        const bank = banks.key('k');
        await bank.charge('card').catch(() => bank.charge('wallet'));
        if (this.context.retryCount() === 0) throw new Error('again');
      }
    }
    const app = newApp();
    const banks = app.stateful(Bank, { methods: { charge: { atMostOnce: true } } });
    const orders = app.stateful(Order, { methods: { pay: { retries: 1 }, fallBack: { retries: 1, shared: true } } });
    await startWorker(t, app);
    assert.equal(await orders.key('k').pay(), 'paid');
    await orders.key('k').fallBack();
    assert.deepEqual(effects, ['load', 'card', 'wallet']);
  });

  test('a retried step finds its calls, continues the failed one, and calls a shared method anew', async (t) => {
    const effects: string[] = [];
    class Shop extends Stateful {
      book() {
        effects.push(this.key);
        if (this.key === 'card') throw new Error('declined');
      }
      async refund() {
        await currentCall().step('pay', () => effects.push('paid'), { atMostOnce: true });
        effects.push('refund');
        if (effects.filter((effect) => effect === 'refund').length < 3) throw new Error('again');
      }
      poll() {
        effects.push('poll');
      }
      async order(): Promise<void> {
        const book = (key: string) => shops.key(key).book();
        const fn = async () => {
          await shops.key('status').poll();
          await book('card').catch(() => book('wallet'));
          await shops.key('bank').refund();
        };
        const call = currentCall();
        const take = () => call.step('order', fn, { retry: true });
        await take().catch(take).catch(take);
      }
    }
    const app = newApp();
    const shops = app.stateful(Shop, { methods: { poll: { shared: true } } });
    await startWorker(t, app);
    await shops.key('k').order();
    assert.deepEqual(effects, ['poll', 'card', 'wallet', 'paid', 'refund', 'poll', 'refund', 'poll', 'refund']);
  });

  test('a call that is found again, and whose run is gone, has no recorded outcome', async (t) => {
    const errors: Pick<CallError, 'status' | 'code'>[] = [];
    let [isGone, charges] = [false, 0];
    // A node answers like this once the run has left its history.
    const { wait } = Results.prototype;
    const { call } = Nodes.prototype;
    const gone = new Set<string>();
    t.mock.method(Results.prototype, 'wait', function (this: Results, ...args: Parameters<typeof wait>) {
      return isGone && gone.has(args[0]) ? Promise.resolve({ results: [{ error: 'gone' }] }) : wait.apply(this, args);
    });
    t.mock.method(Nodes.prototype, 'call', function (this: Nodes, ...args: Loose) {
      const isMissing = args[0] === 'GetCall' && gone.has(args[1].runId);
      return isMissing ? Promise.reject(new RpcError(5, 'no such run')) : call.apply(this, args);
    });
    const charge = async () => {
      const started = await shops.key('card').charge.start();
      isGone = gone.has(started.runId);
      await started.result().catch(({ status, code }: CallError) => errors.push({ status, code }));
      gone.add(started.runId);
      if (!isGone) throw new Error('again');
    };
    class Shop extends Stateful {
      charge() {
        charges++;
      }
      inMethod(): Promise<void> {
        return charge();
      }
      inStep(): Promise<unknown> {
        const handle = currentCall();
        const take = () => handle.step('charge', charge, { retry: true });
        return take().catch(take);
      }
    }
    const app = newApp();
    const shops = app.stateful(Shop, { methods: { inMethod: { retries: 1 } } });
    await startWorker(t, app);
    await shops.key('k').inMethod();
    await shops.key('k').inStep();
    assert.deepEqual([errors, charges], [Array(2).fill({ status: 'FAILED', code: 'limpet.not_recorded' }), 2]);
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

  test('shared calls have their own slots, context and children at a worker with workflows', async (t) => {
    const [started, stopped] = [new Gate(), new Gate()];
    class Kernel extends Stateful {
      async run() {
        await this.stream({ progress: 1 });
        started.open();
        await stopped.opened;
        await this.stream('end');
        return this.context.workflowRunId();
      }
      async status() {
        await this.stream([this.context.workflowRunId()]);
        return others.key('other').name();
      }
      name() {
        return this.context.parentWorkflowRunId();
      }
    }
    const app = newApp();
    const methods = { status: { shared: true }, name: { shared: true }, run: { atMostOnce: true } };
    const kernel = app.stateful(Kernel, { methods, version: 2, evict: false }).key('k');
    const others: { key(key: string): { name(): Promise<unknown> } } = app.stateful(Kernel, { name: 'other', methods });
    await startWorker(t, app, { workflows: [app.hatchet.task({ name: 'plain', fn: () => {} })], slots: 1 });
    const chunksOf = async (call: AsyncIterable<Chunk>) => {
      const chunks = [];
      for await (const { text, value } of call) chunks.push(value ?? text);
      return chunks;
    };
    const long = await kernel.run.start();
    await started.opened;
    const status = await kernel.status.start();
    assert.deepEqual([await chunksOf(status), await status.result()], [[[status.runId]], status.runId]);
    stopped.open();
    assert.deepEqual([await chunksOf(long), await long.result()], [[{ progress: 1 }, 'end'], long.runId]);
    const { id, isNew } = (await long.instance()) ?? assert.fail();
    assert.deepEqual([isNew, await (await kernel.run.start()).instance()], [true, { id, isNew: false }]);
  });

  test('a call with a ticket has its user, and its event reaches a watcher in a namespace', async (t) => {
    class Board extends Stored<object> {
      signUp() {
        this.publish(currentCall().user ?? null);
        return this.cursor;
      }
    }
    const app = newApp();
    const boards = app.stateful(Board, { state: {} });
    await startWorker(t, app);
    const updates = await boards.watch('k');
    t.after(() => updates.close());
    const ticket = await boards.createTicket('k', { user: 'ada', methods: ['signUp'] });
    const claims = JSON.parse(Buffer.from(ticket.split('.')[1] ?? '', 'base64url').toString());
    const request = { method: 'POST', headers: { Authorization: `Bearer ${ticket}` } };
    const answer = await fetch(`${claims.url}/api/v1/call/${claims.class}/k/signup`, request);
    assert.equal(answer.status, 200);
    const { output: cursor } = (await answer.json()) as { output: string };
    assert.deepEqual(await take(updates, 1), [{ kind: 'event', value: 'ada', cursor }]);
    await boards.key('k').signUp();
    const later = await boards.watch('k', { after: cursor });
    t.after(() => later.close());
    assert.deepEqual(await takeValues(later, 1), [null]);
  });

  test('a fenced key is saved in the last third of a hand-over, although no free run gets a slot', async (t) => {
    const [started, mayEnd] = [new Gate(), new Gate()];
    const saved: string[] = [];
    class Room extends Stateful {
      override save() {
        saved.push(this.key);
      }
      async visit(waits: boolean) {
        if (waits) await Promise.all([started.open(), mayEnd.opened]);
      }
    }
    const app = newApp();
    const rooms = app.stateful(Room, { saves: 'onLeave', fenced: true, methods: { visit: { timeout: '1h' } } });
    const worker = await startWorker(t, app, { slots: 1, drainTimeout: '3h' });
    await rooms.key('idle').visit(false);
    const long = await rooms.key('busy').visit.start(true);
    await started.opened;
    // The stop reads the clock first for its deadline, so two of its three hours are over at once.
    const twoHoursAgo = performance.now() - 2 * 3_600_000;
    t.mock.method(performance, 'now', () => twoHoursAgo, { times: 1 });
    const stopping = worker.stop();
    await waitFor('the save', () => saved.length > 0).finally(mayEnd.open);
    assert.deepEqual([saved[0], await long.result()], ['idle', null]);
    await stopping;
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

test('a worker registers its workflows again after a restore', async (t) => {
  const own = await DevCluster.start();
  t.after(() => own.stop());
  const backup = join(own.dataDir, 'backup');
  await own.run('snapshot', 'save', backup);
  const greet = own.hatchet.task({ name: 'greet', fn: () => ({ text: 'hello' }) });
  const worker = await own.startWorker(new App(), { workflows: [greet] });
  const { id } = worker;
  await own.run('snapshot', 'restore', backup, '--yes');
  await waitFor('the new registration', () => worker.id !== id);
  assert.match(await own.run('run', 'trigger', 'greet', '--wait'), /hello/);
});

test('app.hatchet starts runs and pushes events while any node of its list is dead', async (t) => {
  const own = await DevCluster.start({ nodes: 3, program });
  t.after(() => own.stop());
  const addresses = readFileSync(join(own.dataDir, 'addr'), 'utf8').trim();
  const settings = readVariables({ ...own.env, HATCHET_CLIENT_HOST_PORT: addresses, HATCHET_CLIENT_LOG_LEVEL: 'OFF' });
  const used = createClient(settings);
  await own.startWorker(new App(), { workflows: [used.task({ name: 'greet', fn: () => {} })] });
  for (const node of ['node-1', 'node-2', 'node-3']) {
    await own.run('lab', 'kill', node);
    for (const client of [used, createClient(settings)]) {
      assert.ok(await (await client.runNoWait('greet', {}, {})).runId);
      await client.events.push('greeted', {});
    }
    await own.run('lab', 'restart', node);
  }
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
