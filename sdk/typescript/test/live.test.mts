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
  override rollback() {} // with a hook, the fake doesn't reload the state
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
    [Number.NaN, /value is NaN/],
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
