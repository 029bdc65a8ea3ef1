// These tests choose the order of tasks, their fences and their versions, so they use Instances directly.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { type TestContext, test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import { Stateful, Stored } from 'limpet';
import { workerClassOf } from '../dist/cluster/workflows.js';
import { define } from '../dist/declare.js';
import type { Definition } from '../dist/definition.js';
import { Instances } from '../dist/instances/instances.js';
import type { Task, TaskStore } from '../dist/scope.js';
import type { Commit } from '../dist/wire/generated.js';
import { Gate } from './support.mjs';

type Work<T> = (self: T) => unknown;

/** serve returns functions that send tasks of the key k. Each method must execute `works[argument]`. */
function serve<T>(t: TestContext, definition: Definition, works: Work<T>[]) {
  t.mock.timers.enable({ apis: ['setTimeout', 'setInterval', 'Date'] });
  const logged: string[] = [];
  const log = (message: string) => logged.push(message);
  const instances = new Instances(definition, { warn: log, error: log }, async (keys) => [...keys]);
  const taskOf = (fields: Partial<Task>): Task => {
    const controller = new AbortController();
    const interrupt = (reason: Error) => controller.abort(reason);
    const [stream, renewFence] = [async () => {}, async (old: number) => old + 10];
    return {
      key: 'k',
      fence: 1,
      runId: randomUUID(),
      signal: controller.signal,
      stream,
      interrupt,
      renewFence,
      ...fields,
    };
  };
  /** The result is the output, or the error. */
  const call = (name: string, work: Work<T> = () => {}, fields: Partial<Task> = {}) => {
    const method = definition.methods.find((one) => one.name === name) ?? assert.fail();
    return instances.call(method, { input: works.push(work) - 1 }, taskOf(fields)).then(
      ({ output }) => output,
      (error: unknown) => error,
    );
  };
  const pass = async (ms: number) => {
    await settle();
    t.mock.timers.tick(ms);
    await settle();
  };
  return { logged, instances, call, pass, free: (fence = 1) => instances.free(taskOf({ fence })) };
}

function setUp(t: TestContext, options: { onStop?: 'keep_until_idle'; fenced?: true } = {}) {
  const steps: string[] = [];
  const works: Work<Room>[] = [];
  const hooks: Record<string, (() => unknown)[]> = { load: [], save: [], close: [] };
  class Room extends Stateful {
    override load() {
      return this.#hook('load');
    }
    override save() {
      return this.#hook('save');
    }
    override close() {
      return this.#hook('close');
    }
    run(index: number) {
      return works[index]?.(this);
    }
    peek(index: number) {
      return this.run(index);
    }
    saved(index: number) {
      return this.run(index);
    }
    #hook(name: string) {
      steps.push(`${name} ${this.fence}`);
      return hooks[name]?.shift()?.();
    }
  }
  const definition = define(Room, {
    saves: 'onLeave',
    ...options,
    methods: { peek: { shared: true }, saved: { save: true } },
  });
  return { steps, hooks, ...serve(t, definition, works) };
}

const fenceOf = (self: Stateful) => self.fence;
const forever = () => new Promise(() => {});
const untilInterrupted = (self: Stateful) => once(self.signal, 'abort');
const fail = () => Promise.reject(new Error('broken'));

test('a worker declares its shared and atMostOnce methods', () => {
  class Shop extends Stateful {
    payNow() {}
    book() {}
  }
  const declare = (options: { shared?: true; atMostOnce?: true }) => {
    const definition = define(Shop, { methods: { payNow: options, book: options } });
    const declared = workerClassOf('shop', definition, { folder: undefined, loadMethod: undefined });
    return [declared?.sharedMethods, declared?.atMostOnceMethods];
  };
  const names = ['book', 'paynow'];
  assert.deepEqual(declare({}), [undefined, undefined]);
  assert.deepEqual(declare({ shared: true }), [names, []]);
  assert.deepEqual(declare({ atMostOnce: true }), [[], names]);
});

test('a shared call loads the key itself, also after a failed load, and does not hold the turn', async (t) => {
  const { steps, hooks, call } = setUp(t);
  hooks.load?.push(fail);
  const failed = call('run');
  const peeks = [call('peek', fenceOf), call('peek', forever)];
  assert.match(String(await failed), /load of Room 'k' failed/);
  assert.deepEqual([await peeks[0], await call('run', fenceOf)], [1, 1]);
  assert.deepEqual(steps, ['load 1', 'close 1', 'load 1']);
});

test('a waiting shared call ends at its cancellation, and an outdated one at once', async (t) => {
  const { steps, call } = setUp(t);
  void call('run', forever, { fence: 2 });
  await settle();
  assert.match(String(await call('peek', fenceOf, { fence: 1 })), /outdated/);
  const controller = new AbortController();
  const waiting = call('peek', fenceOf, { fence: 3, signal: controller.signal });
  await settle();
  controller.abort('cancelled');
  assert.deepEqual([await waiting, steps], ['cancelled', ['load 2']]);
});

test('a waiting shared call gives up a cancelled method that never returns', async (t) => {
  const { steps, call, pass } = setUp(t);
  const controller = new AbortController();
  void call('run', forever, { signal: controller.signal });
  await settle();
  controller.abort();
  const peek = call('peek', fenceOf, { fence: 2 });
  await pass(1000);
  await pass(60_000);
  assert.deepEqual([await peek, steps], [2, ['load 1', 'close 1', 'load 2']]);
});

test('before a close, shared calls get 5 s, and later ones wait for an instance with a new fence', async (t) => {
  const { steps, call, pass } = setUp(t);
  const [quick, cleanedUp] = [new Gate(), new Gate()];
  const first = call('peek', (self) => quick.opened.then(() => self.fence));
  const second = call('peek', (self) => untilInterrupted(self).then(() => cleanedUp.opened));
  await settle();
  void call('saved', fail);
  await pass(4999);
  const later = call('peek', fenceOf);
  quick.open();
  assert.equal(await first, 1);
  await pass(1);
  assert.deepEqual(steps, ['load 1']);
  cleanedUp.open();
  assert.match(String(await second), /^Error: the shared call was interrupted, because Room 'k' is being closed/);
  assert.deepEqual([await later, steps], [11, ['load 1', 'close 1', 'load 11']]);
});

test('a close abandons a shared method that ignores its interruption', async (t) => {
  const { steps, logged, call, pass } = setUp(t);
  const stuck = call('peek', forever);
  await settle();
  const next = call('run', fenceOf, { fence: 2 });
  await pass(5000);
  await pass(1999);
  assert.deepEqual(steps, ['load 1']);
  await pass(1);
  assert.equal(await next, 2);
  assert.match(String(await stuck), /interrupted/);
  assert.match(logged.join('\n'), /^the shared method Room.peek of the key 'k' is abandoned[^\n]*$/);
});

test('a free run saves 2 s after it has interrupted a shared method that goes on', async (t) => {
  const { steps, logged, call, pass, free } = setUp(t);
  const gate = new Gate();
  const stuck = call('peek', () => gate.opened.then(fail));
  await settle();
  const freeing = free();
  await pass(1999);
  assert.deepEqual(steps, ['load 1']);
  await pass(1);
  await freeing;
  assert.match(String(await stuck), /interrupted/);
  gate.open();
  await settle();
  assert.deepEqual([steps, logged.length], [['load 1', 'save 1', 'close 1'], 1]);
});

test('a free run interrupts running shared calls at once, and saves after their return', async (t) => {
  const { steps, call, free } = setUp(t);
  const peek = call('peek', async (self) => {
    await untilInterrupted(self);
    await settle();
    steps.push('returned');
  });
  await settle();
  await free();
  assert.match(String(await peek), /interrupted/);
  assert.deepEqual(steps, ['load 1', 'returned', 'save 1', 'close 1']);
});

test('after a free run, only a shared call with a higher fence loads the key', async (t) => {
  const { steps, hooks, call, free } = setUp(t);
  const [loaded, saved] = [new Gate(), new Gate()];
  hooks.load?.push(() => loaded.opened);
  hooks.save?.push(() => saved.opened);
  const early = [call('peek', fenceOf), call('peek', fenceOf)];
  await settle();
  const freeing = free();
  assert.match(String(await early[1]), /interrupted/);
  loaded.open();
  await settle();
  const [late, next] = [call('peek', fenceOf), call('peek', fenceOf, { fence: 2 })];
  await settle();
  saved.open();
  await freeing;
  for (const peek of [early[0], late]) assert.match(String(await peek), /interrupted/);
  assert.deepEqual([await next, steps], [2, ['load 1', 'save 1', 'close 1', 'load 2']]);
});

test('an outdated free run leaves shared calls alone, and so does the save of a call', async (t) => {
  const { call, free } = setUp(t);
  const gate = new Gate();
  const peek = call('peek', (self) => gate.opened.then(() => self.signal.aborted), { fence: 2 });
  await settle();
  await free(1);
  await call('saved', fenceOf, { fence: 2 });
  gate.open();
  assert.equal(await peek, false);
});

test('a shared call keeps its instance from being swept, but is no unsaved change', async (t) => {
  const { steps, instances, call, pass } = setUp(t);
  const gate = new Gate();
  const peek = call('peek', () => gate.opened);
  await pass(1000);
  await instances.closeLeftovers();
  gate.open();
  await peek;
  await instances.closeLeftovers(500);
  assert.deepEqual(steps, ['load 1']);
  await instances.closeLeftovers();
  assert.deepEqual([steps, instances.unsaved], [['load 1', 'close 1'], 0]);
});

test('a worker that keeps its keys does not leave when the cluster is silent', async (t) => {
  const { instances, call } = setUp(t, { onStop: 'keep_until_idle', fenced: true });
  assert.equal(instances.hasNothingToLose, true);
  await call('run');
  await Promise.all(instances.startRescues());
  assert.equal(instances.hasNothingToLose, false);
});

test('a shared call sees the version that its task names, and asks a node for an unknown one', async (t) => {
  const works: Work<Notes>[] = [];
  let loads = 0;
  class Notes extends Stored<{ n: number }> {
    override load() {
      loads++;
    }
    run(index: number) {
      return works[index]?.(this);
    }
    peek(index: number) {
      return this.run(index);
    }
  }
  const { call } = serve(t, define(Notes, { state: { n: 0 }, methods: { peek: { shared: true } } }), works);
  const commits: Commit[] = [];
  const at = (version: string, n?: string): { store: TaskStore } => ({
    store: {
      version,
      cursor: `assigned-${version}.1`,
      load: async () => ({ version, cursor: 'loaded.2', stored: new Map([['n', n ?? assert.fail('no need to ask')]]) }),
      attach: async (commit) => void commits.push(commit),
    },
  });
  const read = (self: Notes) => self.state.n;
  assert.equal(await call('peek', read, at('first', '1')), 1);
  assert.deepEqual(
    Object.entries(commits.pop() ?? {}).filter(([, value]) => value && String(value)),
    [['isShared', true]],
  );
  await call('run', (self) => self.state.n++, at('first'));
  const pending = commits.pop()?.version ?? assert.fail();
  const versions = [at('first'), at(pending), at('other', '7'), at('first')];
  assert.deepEqual(await Promise.all(versions.map((task) => call('peek', read, task))), [1, 2, 7, 1]);
  // A loaded state can be newer than the assignment, and so needs the cursor that came with it.
  const cursors = await Promise.all(versions.map((task) => call('peek', (self) => self.cursor, task)));
  assert.deepEqual(cursors, ['assigned-first.1', `assigned-${pending}.1`, 'loaded.2', 'assigned-first.1']);

  assert.equal(await call('peek', () => 'unread', at('other', '"text"')), 'unread');
  assert.match(String(await call('peek', read, at('other', '"text"'))), /StateError.*state\.n/);
  assert.deepEqual([await call('run', read, at(pending)), loads], [2, 1]);
});
