import assert from 'node:assert/strict';
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { type TestContext, test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import { App, AppError, type ClassOptions, Stateful } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { Gate, textsOf } from './support.mjs';

type Step = 'load' | 'save' | 'close' | 'add';

/** setUp declares a counter. It records its steps, and runs the test's next action for a step at the end of that step. */
function setUp(t: TestContext, options: ClassOptions<{ add(n: number): number }> = {}) {
  const steps: Step[] = [];
  const store = new Map<string, { total: number; lastCall: string | null }>();
  const actions: Record<Step, ((counter: Counter) => unknown)[]> = { load: [], save: [], close: [], add: [] };

  class Counter extends Stateful {
    readonly label = `${this.key}@${this.fence}`;
    total = 0;
    override async load() {
      Object.assign(this, store.get(this.key));
      await this.#step('load');
    }
    override async save() {
      await this.#step('save');
      store.set(this.key, { total: this.total, lastCall: this.lastCall });
    }
    override close() {
      return this.#step('close');
    }
    async add(n: number) {
      this.total += n;
      await this.#step('add');
      return this.total;
    }
    read() {
      return this.total;
    }
    echo(value: unknown = 'default') {
      return value === 'map' ? new Map() : value;
    }
    async #step(step: Step) {
      steps.push(step);
      await actions[step].shift()?.(this);
    }
  }

  const app = new App();
  const counters = app.stateful(Counter, { saves: 'onLeave', ...options });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  return { steps, store, actions, counters, counter: counters.key('k'), cluster };
}

const saving = { methods: { add: { save: true } } };

test('a key is loaded once, and is saved and closed when it leaves', async (t) => {
  const { steps, counters, counter, cluster } = setUp(t);
  assert.deepEqual([await counter.add(1), await counter.add(2)], [1, 3]);
  const first = cluster.instance(counters, 'k');
  assert.equal(first?.label, `k@${first?.fence}`);
  await cluster.release(counters, 'k');
  assert.equal(cluster.instance(counters, 'k'), undefined);
  assert.equal(await counter.read(), 3);
  assert.ok(Number(cluster.instance(counters, 'k')?.fence) > Number(first?.fence));
  assert.deepEqual(steps, ['load', 'add', 'add', 'save', 'close', 'load']);
});

test('release ends a session, and stop frees all keys', async (t) => {
  const { store, counters, cluster } = setUp(t);
  await counters.key(17).add(1);
  await counters.key('other').add(5);
  await counters.key('17', { release: true }).add(1);
  assert.deepEqual([store.get('17')?.total, store.get('other')], [2, undefined]);
  await cluster.stop();
  assert.equal(store.get('other')?.total, 5);
});

test('arguments and results are sent as JSON', async (t) => {
  const { counter } = setUp(t);
  assert.deepEqual(await counter.echo({ at: new Date(0) }), { at: '1970-01-01T00:00:00.000Z' });
  assert.deepEqual([await counter.echo(), await counter.echo(0), await counter.echo([])], ['default', 0, []]);
  await assert.rejects(counter.echo('map'), { reason: /result of Counter\.echo.*Map/ });
});

test('invalid input fails without a retry and without a load', async (t) => {
  let checks = 0;
  const input = z.object({ n: z.number() }).transform(({ n }) => n);
  const counted = z.preprocess((value) => {
    checks++;
    return value;
  }, input);
  const { steps, counter } = setUp(t, { methods: { add: { retries: 2, input: counted } } });
  await assert.rejects(counter.add({ n: 'x' } as never), { status: 'FAILED', reason: /Counter\.add: input\.n/ });
  assert.deepEqual([checks, steps], [1, []]);
  assert.equal(await counter.add({ n: 4 } as never), 4);
});

test('a method without a parameter ignores an argument, such as the empty object that HTTP clients often send', async (t) => {
  const { counter } = setUp(t);
  assert.equal(await Reflect.apply(counter.read, undefined, [{}]), 0);
});

test('close can not wait for its own key', { timeout: 60_000 }, async (t) => {
  const { actions, counters, counter, cluster } = setUp(t);
  await counter.add(1);
  actions.close.push(() => counter.read());
  await cluster.release(counters, 'k');
  assert.match(cluster.errors.join(), /close of Counter 'k' failed.*own method/);
});

test('a lastCall that the store has parsed fails the load', async (t) => {
  const { store, counter } = setUp(t, saving);
  store.set('k', { total: 1, lastCall: { run_id: 'r' } as never });
  await assert.rejects(counter.add(1), { reason: /load of Counter 'k' failed: lastCall is/ });
});

test('the next call and the save wait for a method that has timed out', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { steps, actions, counters, counter, cluster } = setUp(t, { methods: { add: { timeout: '5s' } } });
  const gate = new Gate();
  let signal: AbortSignal | undefined;
  actions.add.push((self) => {
    signal = self.signal;
    return gate.opened;
  });
  const call = await counter.add.start(1);
  await settle();
  t.mock.timers.tick(4999);
  assert.equal(signal?.aborted, false);
  t.mock.timers.tick(1);
  await assert.rejects(call.result(), { reason: /timed out/ });
  const later = Promise.all([counter.add(1), cluster.release(counters, 'k')]);
  await settle();
  assert.deepEqual([signal?.aborted, steps], [true, ['load', 'add']]);
  gate.open();
  await later;
  assert.deepEqual(steps, ['load', 'add', 'add', 'save', 'close']);
});

test('a method can call other keys and start its own, but not wait for its own', async (t) => {
  const { actions, counters, counter } = setUp(t);
  const gate = new Gate();
  let inBackground: Promise<number> | undefined;
  actions.add.push(async () => {
    assert.equal(await counters.key('other').read(), 0);
    await assert.rejects(counter.read(), /can't wait for its own method Counter\.read/);
    const call = await counter.add.start(10);
    await assert.rejects(call.result(), /can't wait for its own method/);
    await assert.rejects(textsOf(call), /can't wait for its own method/);
    inBackground = gate.opened.then(() => counter.read());
  });
  assert.equal(await counter.add(1), 1);
  gate.open();
  assert.equal(await inBackground, 11);
});

test('a signal stops the waiting, but not the call', async (t) => {
  const { actions, counters, counter } = setUp(t);
  const [gate, controller] = [new Gate(), new AbortController()];
  actions.add.push(() => gate.opened);
  const result = counters.key('k', { signal: controller.signal }).add(1);
  controller.abort(new Error('gone'));
  await assert.rejects(result, /gone/);
  gate.open();
  assert.equal(await counter.read(), 1);
});

test('binary data arrives equal, and a Buffer keeps its class', async (t) => {
  const { counter } = setUp(t);
  const value = {
    small: Buffer.from([0, 255]),
    large: Buffer.alloc(1_000_001, 1),
    view: Uint8Array.of(1, 2).subarray(1),
  };
  assert.deepEqual(await counter.echo(value), value);
});

for (const [value, problem] of [
  [{ a: [new Set([1])] }, 'input.a.0 is a Set'],
  [new ArrayBuffer(1), 'input is a ArrayBuffer'],
  [{ '$limpet.bytes': '' }, 'input has the key $limpet.bytes'],
] as const) {
  test(`the sender refuses a value that would arrive wrong: ${problem}`, async (t) => {
    const { counter, steps } = setUp(t);
    await assert.rejects(counter.echo(value), (error: Error) => error.message.includes(problem));
    assert.deepEqual(steps, []);
  });
}

test('an AppError has its code, and is not retried', async (t) => {
  const { counter, actions, steps } = setUp(t, { methods: { add: { retries: 2 } } });
  actions.add.push(() => Promise.reject(new AppError('sold_out', 'no seats')));
  await assert.rejects(counter.add(1), { code: 'sold_out', reason: 'no seats' });
  assert.deepEqual(steps, ['load', 'add']);
  assert.throws(() => new AppError('limpet.timeout', ''), /code is 'limpet.timeout'|code is "limpet.timeout"/);
});

test('a method can stream from a process that load has started, but the timer of an earlier method can not', async (t) => {
  const { counter, actions } = setUp(t);
  let child!: ChildProcessWithoutNullStreams;
  let ticked = new Gate();
  actions.load.push(() => {
    child = spawn('cat');
    t.after(() => child.kill());
  });
  actions.add.push((self) => {
    const timer = setInterval(() => self.stream('late').then(() => ticked.open()), 1);
    t.after(() => clearInterval(timer));
  });
  await counter.add(1);
  actions.add.push(async (self) => {
    child.stdin.write('echo');
    await new Promise((resolve) => child.stdout.once('data', (data) => resolve(self.stream(String(data)))));
    ticked = new Gate();
    await ticked.opened;
  });
  assert.deepEqual(await textsOf(await counter.add.start(1)), ['echo']);
});

test('a close that never returns delays its key by 20 seconds', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { counters, counter, actions, cluster, steps } = setUp(t);
  actions.close.push(() => new Gate().opened);
  await counter.add(1);
  const later = Promise.all([cluster.release(counters, 'k'), settle().then(() => counter.add(1))]);
  await settle();
  t.mock.timers.tick(19_999);
  await settle();
  assert.deepEqual(steps, ['load', 'add', 'save', 'close']);
  t.mock.timers.tick(1);
  assert.equal((await later)[1], 2);
});
