// One program with only public names, in a fake cluster, with real nodes, and from a page.
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import {
  App,
  AppError,
  CallError,
  currentCall,
  log,
  NonRetryableError,
  RetryAfterError,
  StateError,
  Stateful,
  StepInterrupted,
  Stored,
} from 'limpet';
import { connect, LimpetError } from 'limpet/browser';
import { DevCluster, FakeCluster } from 'limpet/testing';
import { z } from 'zod';

const rollbacks: string[][] = [];

class Room extends Stored<{ lines: string[]; picture?: Uint8Array }> {
  override rollback() {
    rollbacks.push([...this.state.lines]);
  }
  say(text: string) {
    this.state.lines.push(text);
    this.publish({ text, user: currentCall().user ?? null });
    if (text === 'rude') throw new AppError('too_rude', 'be polite');
    return this.state.lines.length;
  }
  async read() {
    await this.stream('reading');
    return { lines: this.state.lines, cursor: this.cursor };
  }
  draw(picture: Uint8Array) {
    this.state = { lines: this.state.lines, picture };
    return Buffer.from(picture).reverse();
  }
  plan(atMs: number) {
    this.timer('soon', { after: '1h30m' }).say('soon');
    this.timer('later', { after: '3d' }).say('later');
    this.timer('dated', { at: new Date(atMs) }).say('dated');
    this.timer('never', { after: '1m' }).say('never');
    this.cancelTimer('never');
  }
  ring() {
    this.timer('now').say('ring');
  }
  shout() {
    try {
      this.publish('x'.repeat(10_000_000));
    } catch (error) {
      if (error instanceof StateError) throw new NonRetryableError(error.code);
    }
  }
  end() {
    this.publish('the end');
    this.destroy();
  }
}

class Vault extends Stored<{ words: string[] }> {
  add(word: string) {
    log.debug('adding %d letters', word.length);
    this.state.words.push(word);
  }
}

class Shell extends Stateful {
  #tries = 0;
  #end = () => {};
  readonly #mayEnd = new Promise<void>((resolve) => {
    this.#end = resolve;
  });

  async run() {
    await this.stream('text');
    await this.stream({ progress: 1 });
    await this.#mayEnd;
    return 'ended';
  }
  stop() {
    this.#end();
  }
  flaky() {
    if (++this.#tries === 1) throw new RetryAfterError('later', { after: '1s' });
    return this.#tries;
  }
}

function declareClasses() {
  const app = new App();
  const rooms = app.stateful(Room, {
    name: 'room',
    state: { lines: [] },
    keep: '30d',
    version: 2,
    methods: {
      say: { input: z.string(), retries: 1, backoff: '1s', startTimeout: '1h' },
      read: { shared: true },
      draw: { input: z.instanceof(Uint8Array) },
    },
  });
  const vaults = app.stateful(Vault, { state: z.object({ words: z.array(z.string()).default([]) }), record: false });
  const shells = app.stateful(Shell, {
    fenced: true,
    evict: false,
    maxKeys: 9,
    onStop: 'keep_until_idle',
    idle: '1h',
    methods: { run: { atMostOnce: true }, stop: { shared: true }, flaky: { retries: 1 } },
  });
  return { app, rooms, vaults, shells };
}

type Classes = ReturnType<typeof declareClasses>;

async function useState({ rooms, vaults }: Classes) {
  const room = rooms.key('state/a');
  assert.equal(await rooms.readState('state/a'), undefined);
  assert.equal(await room.say('hello'), 1);
  assert.deepEqual(await room.draw(new Uint8Array([0, 255])), Buffer.from([255, 0]));
  await assert.rejects(room.say('rude'), { code: 'too_rude', reason: 'be polite', hasCompleted: false });
  assert.deepEqual(rollbacks.at(-1), ['hello']);
  await assert.rejects(room.shout(), { code: 'limpet.crash', reason: /limpet\.state_limit/ });
  assert.deepEqual(await rooms.readState('state/a'), { lines: ['hello'], picture: new Uint8Array([0, 255]) });

  for (const key of ['state/b', 'state/b', 'state/c']) {
    assert.equal(await rooms.key(key, { idempotencyKey: '1' }).say('once'), 1);
  }
  assert.deepEqual(await rooms.listKeys({ prefix: 'state/', after: 'state/a', limit: 1 }), ['state/b']);
  await room.end();
  assert.deepEqual(await rooms.listKeys({ prefix: 'state/' }), ['state/b', 'state/c']);
  await vaults.key(7).add('word');
  assert.deepEqual(await vaults.readState(7), { words: ['word'] });
}

async function useEvents({ rooms }: Classes) {
  const room = rooms.key('events');
  await room.say('before');
  const { lines, cursor } = await room.read();
  await room.ring();
  const updates = await rooms.watch('events', { after: cursor });
  const { value: event } = await updates.next();
  updates.close();
  assert.deepEqual([lines, event.kind, event.value], [['before'], 'event', { text: 'ring', user: null }]);
  assert.deepEqual(await room.read(), { lines: ['before', 'ring'], cursor: event.cursor });
  await room.end();
  const stop = new AbortController();
  const late = await rooms.watch('events', { after: cursor, calls: false, signal: stop.signal });
  assert.equal((await late.next()).value.kind, 'reset');
  stop.abort();
  await assert.rejects(late.next(), { name: 'AbortError' });
}

async function useLiveSession({ shells }: Classes) {
  const shell = shells.key('live');
  const running = await shell.run.start();
  const chunks = (await shell.run.attach(running.runId))[Symbol.asyncIterator]();
  const [{ value: text }, { value: progress }] = [await chunks.next(), await chunks.next()];
  assert.deepEqual([text.text, text.missing, progress.text, progress.value], ['text', undefined, '', { progress: 1 }]);
  const waiting = await shell.flaky.start();
  await waiting.cancel();
  await assert.rejects(waiting.result(), { code: 'limpet.cancelled' });
  await shell.stop();
  assert.deepEqual([(await chunks.next()).done, await running.result()], [true, 'ended']);
  const first = await running.instance();
  const retried = await shells.key('live', { release: true }).flaky.start();
  const second = await retried.instance();
  assert.deepEqual([await retried.result(), first?.isNew, second?.isNew, second?.id], [2, true, false, first?.id]);
}

test('errors have their members', () => {
  assert.equal(new CallError('run', 'FAILED', 'no more', 'sold_out').code, 'sold_out');
  assert.ok(new AppError('sold_out', 'no more') instanceof NonRetryableError);
  const error = new StepInterrupted('pay', 'id');
  assert.deepEqual([error.stepName, error.stepId, error.code], ['pay', 'id', 'limpet.step_interrupted']);
  assert.ok(error instanceof NonRetryableError);
});

describe('the program works with a FakeCluster', () => {
  for (const use of [useState, useEvents, useLiveSession]) {
    test(use.name, async (t) => {
      const classes = declareClasses();
      const cluster = new FakeCluster(classes.app);
      t.after(() => cluster.stop());
      await use(classes);
    });
  }

  test('members of the cluster', async (t) => {
    const { app, rooms } = declareClasses();
    const cluster = new FakeCluster(app);
    t.after(() => cluster.stop());
    const began = cluster.now.getTime();
    await cluster.setState(rooms, 'k', { lines: ['old'] });
    await rooms.key('k').plan(began + 86_400_000);
    const timers = cluster.timers(rooms, 'k');
    assert.deepEqual(Object.keys(timers).sort(), ['dated', 'later', 'soon']);
    const { method, argument, due, failures, error } = timers.soon ?? assert.fail();
    assert.deepEqual([method, argument, +due - began, failures, error], ['say', 'soon', 90 * 60_000, 0, undefined]);
    await cluster.advance('3d');
    assert.deepEqual(await rooms.readState('k'), { lines: ['old', 'soon', 'dated', 'later'] });
    await cluster.advance('30d');
    assert.equal(await rooms.readState('k'), undefined);

    const updates = await rooms.watch('k', { calls: true });
    const call = await cluster.asUser('ada', rooms, 'k', { idempotencyKey: '1' }).say.start('hello');
    const seen: unknown[] = [];
    for await (const update of updates) {
      if (update.kind === 'call') seen.push(update.runId, update.method);
      if (update.kind === 'event') seen.push(update.value);
      if (update.kind === 'end' && seen.push(update.status)) break;
    }
    assert.deepEqual(seen, [call.runId, 'say', { text: 'hello', user: 'ada' }, 'COMPLETED']);
    await cluster.delete(rooms, 'k');
    assert.equal(await rooms.readState('k'), undefined);

    await cluster.setState(rooms, 'k', { lines: 5 });
    await assert.rejects(rooms.readState('k'), { name: 'StateError', code: 'limpet.bad_state' });
  });
});

describe('the program works with a DevCluster', { timeout: 200_000 }, () => {
  const classes = declareClasses();
  const { app, rooms } = classes;
  let cluster: DevCluster;

  before(async () => {
    cluster = await DevCluster.start();
    await cluster.startWorker(app);
  });
  after(() => cluster.stop());

  for (const use of [useState, useEvents, useLiveSession]) test(use.name, () => use(classes));

  test('timers reach the cluster', async () => {
    await rooms.key('timers').plan(Date.now() + 86_400_000);
    const { timers } = JSON.parse(await cluster.run('key', 'get', 'room/timers', '-o', 'json')).stored;
    assert.deepEqual(
      timers.map(({ name }: { name: string }) => name),
      ['soon', 'dated', 'later'],
    );
  });

  test('a page calls and watches a key with a ticket', async (t) => {
    const limits = { ttl: '1h', requestsPerSecond: 1000, maxArgumentBytes: 100 };
    const getTicket = () =>
      rooms.createTicket('page', { user: 'ada', methods: ['say', 'read', 'draw'], watch: true, ...limits });
    const page = connect(getTicket, { retryForMs: 120_000 });
    assert.equal(await page.call('say', 'before', { idempotencyKey: '1' }), 1);
    const event = await new Promise((onEvent, onError) => {
      const load = async ({ signal }: { signal: AbortSignal }) =>
        (await page.call('read', undefined, { signal })).cursor;
      const watcher = page.watch({ load, onEvent, onError, whileHidden: true });
      t.after(() => watcher.close());
      watcher.ready.then(() => page.call('say', 'hello')).catch(onError);
    });
    assert.deepEqual(event, { text: 'hello', user: 'ada' });

    const reading = await page.start<{ lines: string[] }>('read');
    const chunks = [];
    for await (const { text, restart } of reading) chunks.push([text, restart]);
    assert.deepEqual([chunks, (await reading.result()).lines], [[['reading', false]], ['before', 'hello']]);
    const refusal = await page.call('say', 'rude').catch((error: unknown) => error);
    assert.ok(refusal instanceof LimpetError);
    assert.deepEqual([refusal.code, refusal.message], ['too_rude', 'be polite']);
    assert.deepEqual([...(await page.call<Uint8Array>('draw', Uint8Array.of(0, 255)))], [255, 0]);
    await assert.rejects(page.call('end'), { httpStatus: 403 });
  });

  test('a page learns that its call waits for a worker', async (t) => {
    const other = new App();
    const absent = other.stateful(Room, { name: 'absent', state: { lines: [] } });
    await (await cluster.startWorker(other)).stop();
    const page = connect(() => absent.createTicket('k', { user: 'ada', methods: ['say'], watch: true }));
    const problem = await new Promise((resolve, onError) => {
      const load = ({ signal }: { signal: AbortSignal }) => page.call<string>('say', 'lamp', { signal });
      const watcher = page.watch({ load, onStatus: (status) => status && resolve(status), onError });
      watcher.ready.catch(() => {});
      t.after(() => watcher.close());
    });
    assert.ok(problem instanceof LimpetError);
    assert.equal(problem.code, 'limpet.no_worker');
  });
});
