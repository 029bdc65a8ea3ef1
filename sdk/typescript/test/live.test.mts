// Shared methods, the options for state that can't be saved, and streamed values, in a FakeCluster.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type TestContext, test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import { App, type Chunk, type ClassOptions, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { Gate, textsOf } from './support.mjs';

type Work = (self: Kernel) => unknown;
const works: Work[] = [];
/** doing returns the argument with which a method executes some work. */
const doing = (work: Work = () => {}) => works.push(work) - 1;

class Kernel extends Stored<{ lines: string[] }> {
  isBroken = false;
  override rollback() {
    if (this.isBroken) throw new Error('broken');
  }
  run(index: number): unknown {
    return works[index]?.(this);
  }
  peek(index: number) {
    return this.run(index);
  }
  once(index: number) {
    return this.run(index);
  }
}

function setUp(t: TestContext, options: ClassOptions<Kernel> = {}) {
  const app = new App();
  const methods = { peek: { shared: true }, once: { atMostOnce: true } };
  const kernels = app.stateful(Kernel, { state: { lines: [] }, methods, ...options });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  return { app, kernels, kernel: kernels.key('k'), cluster };
}

const add = (line: string) => doing((self) => self.state.lines.push(line));
const read = doing((self) => self.state.lines);
const fail = () => Promise.reject(new Error('broken'));

test('calls that run together have their own ID, text and signal', async (t) => {
  const { kernel } = setUp(t);
  const gate = new Gate();
  const work = doing(async (self) => {
    await self.stream(self.runId);
    await Promise.race([gate.opened, once(self.signal, 'abort')]);
    await self.stream(self.runId);
    return self.signal.aborted;
  });
  const calls = [await kernel.run.start(work), await kernel.peek.start(work)];
  const cancelled = await kernel.peek.start(work);
  await settle();
  await cancelled.cancel();
  await settle();
  gate.open();
  for (const call of calls) {
    assert.deepEqual([await textsOf(call), await call.result()], [[call.runId, call.runId], false]);
  }
  await assert.rejects(cancelled.result(), { status: 'CANCELLED' });
});

test('work that outlives a shared call does not stream into the running call', async (t) => {
  const { kernel } = setUp(t);
  const [late, done] = [new Gate(), new Gate()];
  const long = await kernel.run.start(doing(() => done.opened));
  await kernel.peek(doing((self) => void late.opened.then(() => self.stream('late')).then(done.open)));
  late.open();
  assert.deepEqual(await textsOf(long), []);
});

test('a shared method sees the committed state, and its mistakes affect no other call', async (t) => {
  const { kernels, kernel, cluster } = setUp(t);
  const gate = new Gate();
  await kernel.run(add('committed'));
  const long = kernel.run(doing((self) => self.state.lines.push('running') && gate.opened));
  await settle();
  await assert.rejects(kernel.peek(add('shared')), { code: 'limpet.bad_state', reason: /peek.*state\.lines/ });
  const mistakes: Work[] = [
    (self) => self.timer('t'),
    (self) => self.cancelTimer('t'),
    (self) => self.destroy(),
    (self) => Object.assign(self, { state: { lines: [] } }),
  ];
  for (const mistake of mistakes) {
    await assert.rejects(kernel.peek(doing(mistake)), { code: 'limpet.bad_state', reason: /shared method of Kernel/ });
  }
  assert.deepEqual(await kernel.peek(read), ['committed']);
  gate.open();
  await long;
  const lines = ['committed', 'running'];
  assert.deepEqual([await kernel.peek(read), await kernels.readState('k'), cluster.errors], [lines, { lines }, []]);
});

test('a release keeps the process alive while it waits for a method that ignores its cancellation', async (t) => {
  const { kernels, kernel, cluster } = setUp(t);
  const countTimers = () => process.getActiveResourcesInfo().filter((name) => name === 'Timeout').length;
  const gate = new Gate();
  const stuck = await kernel.run.start(doing(() => gate.opened));
  await settle();
  await stuck.cancel();
  await settle();
  const [before, releasing] = [countTimers(), cluster.release(kernels, 'k')];
  await settle();
  const during = countTimers();
  gate.open();
  await releasing;
  assert.deepEqual([during, countTimers()], [before + 1, before]);
});

test('no method can wait for its own key', async (t) => {
  const { kernel } = setUp(t);
  const waits: Work[] = [
    () => kernel.peek(read),
    () => kernel.run(read),
    async () => (await kernel.peek.start(read)).instance(),
  ];
  for (const method of [kernel.run, kernel.peek]) {
    for (const wait of waits) await assert.rejects(method(doing(wait)), { reason: /can't wait for its own/ });
  }
});

test('a timer can call a shared method, which does not extend keep, but no method with atMostOnce', async (t) => {
  const { kernels, kernel, cluster } = setUp(t, { keep: '1h' });
  let calls = 0;
  await assert.rejects(kernel.run(doing((self) => self.timer('t').once(read))), { reason: /Kernel\.once.*atMostOnce/ });
  const count = doing(() => calls++);
  await kernel.run(add('kept'));
  await kernel.run(doing((self) => self.timer('t', { after: '30m' }).peek(count)));
  await cluster.advance('59m');
  assert.deepEqual([calls, cluster.timers(kernels, 'k'), await kernels.listKeys()], [1, {}, ['k']]);
  await cluster.advance('1m');
  assert.deepEqual(await kernels.listKeys(), []);
});

test('when its key leaves, a shared call gets 5 s, and then starts again without a retry', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { kernels, kernel, cluster } = setUp(t);
  const fences: number[] = [];
  const watch = doing((self) => fences.push(self.fence) > 1 || once(self.signal, 'abort'));
  const running = await kernel.peek.start(watch);
  await settle();
  const releasing = cluster.release(kernels, 'k');
  await settle();
  const later = await kernel.peek.start(watch);
  t.mock.timers.tick(4999);
  await settle();
  assert.equal(fences.length, 1);
  t.mock.timers.tick(1);
  await Promise.all([releasing, running.result(), later.result()]);
  assert.deepEqual(
    fences.map((fence) => fence === fences[0]),
    [true, false, false],
  );
});

test('a shared call with release frees its key after the running call, and does not wait for that', async (t) => {
  const { kernels, kernel, cluster } = setUp(t);
  const gate = new Gate();
  const long = await kernel.run.start(doing(() => gate.opened));
  await kernels.key('k', { release: true }).peek(read);
  assert.ok(cluster.instance(kernels, 'k'));
  gate.open();
  assert.notEqual((await long.instance())?.id, (await (await kernel.run.start(read)).instance())?.id);
});

test('a key with a shared call is not evicted', async (t) => {
  const { kernels, kernel, cluster } = setUp(t, { maxKeys: 2 });
  const gate = new Gate();
  await kernel.peek.start(doing(() => gate.opened));
  for (const key of ['a', 'b']) await kernels.key(key).run(read);
  assert.deepEqual(
    ['k', 'a', 'b'].filter((key) => cluster.instance(kernels, key)),
    ['k', 'b'],
  );
  gate.open();
});

test('with evict false, calls and timers of new keys wait until a key is released', async (t) => {
  const { kernels, cluster } = setUp(t, { maxKeys: 1, evict: false });
  const keys: string[] = [];
  const note = doing((self) => keys.push(self.key));
  await kernels.key('timer', { release: true }).run(doing((self) => self.timer('t', { after: '1s' }).run(note)));
  await kernels.key('a').run(note);
  const cancelled = await kernels.key('cancelled').run.start(note);
  const waiting = kernels.key('b').peek(note);
  await cluster.advance('1m');
  await cancelled.cancel();
  await cluster.release(kernels, 'cancelled');
  assert.deepEqual([keys, await cancelled.instance()], [['a'], undefined]);
  await cluster.release(kernels, 'a');
  await waiting;
  await settle();
  assert.deepEqual(keys, ['a', 'b']);
  await cluster.stop();
  assert.deepEqual(keys, ['a', 'b', 'timer']);
});

test('a killed worker fails a running call with atMostOnce, and other calls go on', async (t) => {
  const { kernel, cluster } = setUp(t);
  const starts = { once: 0, peek: 0 };
  const hangAtFirst = (name: keyof typeof starts) => doing((self) => ++starts[name] > 1 || once(self.signal, 'abort'));
  const running = await kernel.once.start(hangAtFirst('once'));
  const others = [kernel.once(read), kernel.peek(hangAtFirst('peek'))];
  await settle();
  cluster.killWorker();
  await assert.rejects(running.result(), { status: 'FAILED', code: 'limpet.worker_lost' });
  assert.deepEqual([await Promise.all(others), starts], [[[], true], { once: 1, peek: 2 }]);
});

test('an instance is new until an ordinary call has completed, and the next one has another ID', async (t) => {
  const { kernels, kernel, cluster } = setUp(t);
  const ids: string[] = [];
  const meet = async (method: 'run' | 'peek', work?: Work) => {
    const { id, isNew } = (await (await kernel[method].start(doing(work))).instance()) ?? assert.fail();
    if (!ids.includes(id)) ids.push(id);
    return `${ids.indexOf(id)} ${isNew ? 'new' : 'old'}`;
  };
  const first = [await meet('peek'), await meet('run', fail), await meet('run'), await meet('peek')];
  assert.deepEqual(first, ['0 new', '0 new', '0 new', '0 old']);
  assert.equal(await meet('run', (self) => Object.assign(self, { isBroken: true }) && fail()), '0 old');
  assert.deepEqual([await meet('peek'), await meet('run'), await meet('run')], ['1 new', '1 new', '1 old']);
  await cluster.release(kernels, 'k');
  assert.equal(await meet('run'), '2 new');
  cluster.killWorker();
  assert.equal(await meet('run'), '3 new');
  assert.equal(ids[3], String(cluster.instance(kernels, 'k')?.fence));
});

test('values are encoded at once, and arrive in order with the text', async (t) => {
  const { kernel } = setUp(t);
  const progress = { done: 1, data: Uint8Array.of(255) };
  const call = await kernel.run.start(
    doing((self) => {
      for (const chunk of ['[1]', progress, 0, false, new Date(0)]) void self.stream(chunk);
      progress.done++;
    }),
  );
  const chunks: Chunk[] = [];
  for await (const chunk of call) chunks.push(chunk);
  assert.deepEqual(chunks, [
    { text: '[1]', restart: false },
    ...[{ ...progress, done: 1 }, 0, false].map((value) => ({ text: '', restart: false, value })),
    { text: '1970-01-01T00:00:00.000Z', restart: false },
  ]);
  for (const [chunk, reason] of [
    [null, /argument is null/],
    [undefined, /argument is undefined/],
    [Number.NaN, /argument is NaN/],
    [new Map([[1, 2]]), /value is a Map/],
  ] as const) {
    await assert.rejects(kernel.run(doing((self) => self.stream(chunk as never))), { reason });
  }
});

test('an override keeps shared and atMostOnce', async (t) => {
  const { app } = setUp(t);
  class Child extends Kernel {
    override peek(index: number) {
      return super.peek(index);
    }
  }
  const state = { lines: [] };
  assert.throws(() => app.stateful(Child, { state, methods: { once: { retries: 1 } } }), /retries is 1.*atMostOnce/);
  const child = app.stateful(Child, { state }).key('k');
  const gate = new Gate();
  assert.deepEqual(await Promise.all([child.run(doing(() => gate.opened)), child.peek(doing(() => gate.open()))]), [
    null,
    null,
  ]);
});
