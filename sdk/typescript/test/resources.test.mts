// The declaration of a resource, and its claim before each load. The contract has placement and eviction.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { App, Folder, NonRetryableError, Port, Resource, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { CallTimes } from '../dist/base/times.js';
import { Executor } from '../dist/cluster/executor.js';
import { Target } from '../dist/cluster/target.js';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import { LocalResources } from '../dist/instances/local-resources.js';
import { amountInThousandths, readTotals } from '../dist/resource.js';
import { findDeclarations } from '../dist/trial.js';
import { RpcError } from '../dist/wire/connection.js';
import { actionTypes, Link, reportTypes } from '../dist/wire/link.js';
import { Nodes } from '../dist/wire/nodes.js';
import { decode } from '../dist/wire/protobuf.js';
import { settings } from './played-companion.mjs';
import { captureWarnings, fail, type Loose } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

class Base extends Stateful {
  look() {}
}

function declarationsOf(type: Loose) {
  const options: Loose = type.prototype instanceof Stored ? { state: {} } : {};
  return findDeclarations(define(type, options));
}

test('an amount is rounded up and a total down, but noise does not count', () => {
  const units = [0.1 + 0.2, 1.1, 4.35, 0.0011, 1e-9, 2.9999999999, 24, 1e12 - 1, 1e12];
  const totalOf = (gpu: number) => readTotals('worker', { gpu }).get('gpu');
  assert.deepEqual(units.map(amountInThousandths), [300, 1100, 4350, 2, 1, 3000, 24_000, 1e15 - 1000, 1e15]);
  assert.deepEqual(units.map(totalOf), [300, 1100, 4350, 1, 0, 3000, 24_000, 1e15 - 1000, 1e15]);
});

test('a wrong declaration is refused before the worker starts', () => {
  for (const amount of [0, -1, Number.NaN, Number.POSITIVE_INFINITY, 1e12 + 1, '14', true, 14n, undefined] as Loose[]) {
    class Model extends Base {
      gpu = new Resource(amount);
    }
    assert.throws(() => declarationsOf(Model), /Model\.gpu: the amount is .*above 0 and up to 10\^12, or a function/);
  }
  class Twice extends Base {
    gpu = new Resource(1);
    memory = new Resource(2);
  }
  class Private extends Base {
    readonly #gpu = new Resource(1);
    override look() {
      return this.#gpu.amount;
    }
  }
  class Dollar extends Base {
    gpu$ = new Resource(1);
  }
  assert.throws(() => declarationsOf(Twice), /resources gpu and memory, but the limit is one/);
  assert.throws(() => declarationsOf(Private), /public field/);
  assert.throws(() => declarationsOf(Dollar), /'gpu\$': must be 1 to 32 ASCII/);
  assert.throws(() => new Resource(1), /must be a field/);
});

test('one trial finds the folder and the resource in any order', () => {
  class Store extends Stored<object> {
    readonly #before = 1;
    look() {
      return this.#before;
    }
  }
  class First extends Store {
    gpu = new Resource(14);
    folder = new Folder({ sticky: 'HARD' });
  }
  class Last extends Store {
    gpu: Resource;
    folder = new Folder({ sticky: 'HARD' });
    api = new Port();
    constructor() {
      super();
      this.gpu = new Resource(14);
    }
  }
  for (const type of [First, Last]) {
    const { folder, resource } = declarationsOf(type);
    assert.deepEqual(
      [folder, resource],
      [
        { hard: true, waitMs: 0 },
        { name: 'gpu', amount: 14 },
      ],
    );
  }
});

test('a subclass inherits the resource of its base class, or replaces its amount', () => {
  class Large extends Base {
    gpu = new Resource(14);
  }
  class Child extends Large {}
  class Small extends Large {
    override gpu = new Resource(2);
  }
  assert.deepEqual([declarationsOf(Child).resource?.amount, declarationsOf(Small).resource?.amount], [14, 2]);
});

test('a resource that the worker cannot register or evaluate fails the load', async () => {
  let constructions = 0;
  class Late extends Base {
    size = this.key.length;
    gpu = new Resource(1);
  }
  class Changing extends Base {
    gpu = new Resource(++constructions);
  }
  class Captured extends Base {
    gpu = new Resource(async () => (await 1) + this.key.length);
  }
  class Unknown extends Base {
    gpu = new Resource(() => undefined as Loose);
  }
  class Failing extends Base {
    gpu = new Resource(async () => fail());
  }
  class Replaced extends Base {
    gpu = new Resource(1);
    override load() {
      this.gpu = Object(1);
    }
  }
  const app = new App();
  const cluster = new FakeCluster(app);
  for (const [type, problem] of [
    [Late, /hasn't found the Resource of Late.*Put it before/],
    [Changing, /alike for all keys/],
    [Captured, /can't use this\.key/],
    [Unknown, /Unknown\.gpu: the amount for the key 'k' is undefined: must be a number above 0/],
    [Failing, /load of Failing 'k' failed: no/],
    [Replaced, /can't be replaced/],
  ] as const) {
    await assert.rejects(app.stateful<Base>(type).key('k').look(), problem);
  }
  await cluster.stop();
});

test('the fake evaluates the function before each load, and has no limit', async () => {
  const evaluated: string[] = [];
  const Minified = Resource;
  class Model extends Stateful {
    gpu = new Minified(async (key) => {
      evaluated.push(key);
      return Number(key);
    });
    half = this.gpu.amount / 2;
    size() {
      return [this.gpu.amount, this.half];
    }
  }
  const app = new App();
  const models = app.stateful(Model);
  assert.throws(() => new FakeCluster(app, { resources: { gpu: -1 } }), /FakeCluster: resources\.gpu is -1/);
  const cluster = new FakeCluster(app, { resources: { gpu: 24 } });
  for (const key of [14, 30, 14]) assert.deepEqual(await models.key(key).size(), [key, key / 2]);
  await cluster.release(models, 14);
  await models.key(14).size();
  assert.deepEqual(evaluated, ['14', '30', '14']);
  await cluster.stop();
});

function appWithResources(): App {
  class Model extends Base {
    gpu = new Resource(14);
  }
  class Index extends Base {
    memory = new Resource(2);
  }
  const app = Object.assign(new App(), { target: new Target({ settings }) });
  for (const type of [Model, Index, Base]) app.stateful<Base>(type);
  return app;
}

test("the worker's option is checked, and names that match no class get a warning", (t) => {
  const warnings = captureWarnings(t);
  const app = appWithResources();
  const create = (resources: Loose) => () => app.worker('w', { resources });
  for (const gpu of [-1, '24', true, Number.NaN, 1e13, undefined]) {
    assert.throws(create({ gpu }), /worker: resources\.gpu is .*: must be a number from 0 to 10\^12/);
  }
  for (const name of ['', 'g-pu', 'g'.repeat(33)]) assert.throws(create({ [name]: 1 }), /1 to 32 ASCII/);
  for (const resources of [24, [24], null, new Map([['gpu', 24]])])
    assert.throws(create(resources), /must be an object/);
  create({ gpu: 24, memory: 1 })();
  assert.deepEqual(warnings, []);
  create({ GPU: 24, memory: 1 })();
  assert.match(warnings.join('\n'), /^.*no keys of Model.* resource gpu.*\n.*resources\.GPU .*declare gpu, memory$/);
});

test('a worker registers its totals', async (t) => {
  captureWarnings(t);
  let declared = '';
  t.mock.method(Link.prototype, 'start', () => {});
  t.mock.method(Nodes.prototype, 'call', async (name: string, _request: unknown, _tries: unknown, headers: Loose) => {
    if (name !== 'Register') return {};
    declared = headers['limpet-classes-bin'];
    throw new RpcError('INVALID_ARGUMENT', 'end of the test');
  });
  const worker = appWithResources().worker('w', { resources: { gpu: 23.5 }, handleSignals: false });
  await assert.rejects(worker.start(), /end of the test/);
  const { classes } = decode('WorkerClasses', Buffer.from(declared, 'base64')) as Loose;
  assert.deepEqual(
    classes.map(({ space, resource }: Loose) => [space, resource.name, resource.total]),
    [
      ['model', 'gpu', 23_500],
      ['index', 'memory', 0],
    ],
  );
});

/** playedWorker executes calls on a worker with 24 units. Each key is its amount. An event waits for its function in script. */
function playedWorker(t: TestContext, script: Record<string, () => unknown> = {}) {
  t.mock.timers.enable({ apis: ['setTimeout', 'setInterval', 'Date'] });
  const [events, logged, staleKeys] = [[] as string[], [] as string[], new Set<string>()];
  const reports: { run: string; hasFailed: boolean; isFinal: boolean; times: boolean[] }[] = [];
  const reach = async (event: string) => {
    events.push(event);
    return script[event]?.();
  };
  class Model extends Stateful {
    gpu = new Resource((key) => reach(`size ${key}`).then(() => Number(key)));
    override load() {
      return reach(`load ${this.key}`);
    }
    override close() {
      return reach(`close ${this.key}`);
    }
    work() {
      return reach(`work ${this.key}`);
    }
    peek() {
      return reach(`peek ${this.key}`);
    }
  }
  const write = (line: string) => logged.push(line);
  const log = { info: write, warn: write, error: write };
  const link: Loose = new Link(settings, log);
  link.nodes.call = async (_name: string, { key, amount }: Loose) => ({
    isStale: (await reach(`claim ${amount} at ${key.fence}`)) === 'stale',
  });
  link.renewFence = async (_run: string, fence: number) => fence + 10;
  link.report = async ({ taskRunExternalId: run, eventType, shouldNotRetry }: Loose, times = '') => {
    if (eventType === reportTypes.started) return;
    const hasTime = times.split(',').map((time) => time !== '0');
    reports.push({
      run,
      hasFailed: eventType === reportTypes.failed,
      isFinal: !!shouldNotRetry,
      times: hasTime.slice(0, 2),
    });
  };
  const definition = define(Model, { methods: { peek: { shared: true } } });
  const findStale = async (keys: Loose) => keys.filter(({ key }: Loose) => staleKeys.has(key));
  const instances = new Instances(definition, log, findStale, new LocalResources(new Map([['gpu', 24_000]])));
  const handlers = new Map(
    [...definition.methods, undefined].map((method) => [method?.name ?? 'free', { space: 'm', instances, method }]),
  );
  const executor = new Executor(link, handlers, log, fail, () => false);
  /** The run has the name of its method, or 'free'. */
  const send = (run: string, key: string, fence: number, fields: object = {}) => {
    executor.receive({
      actionId: run,
      workflowRunId: run,
      taskRunExternalId: run,
      retryCount: 0,
      priority: 3,
      actionPayload: JSON.stringify({ input: { space: 'm', key, fence: String(fence), reason: 'idle' } }),
      additionalMetadata: JSON.stringify({ 'limpet.pin.key': key, 'limpet.pin.fence': String(fence) }),
      ...fields,
    } as Loose);
    return settle();
  };
  const pass = (ms: number) => {
    t.mock.timers.tick(ms);
    return settle();
  };
  return { events, logged, reports, staleKeys, instances, executor, send, pass };
}

test('each load claims with its final fence, and the times tell a failed load from a failed method', async (t) => {
  const script: Record<string, () => unknown> = { 'load 7': fail, 'work 7': fail };
  const { events, reports, send, instances } = playedWorker(t, script);
  await send('work', '7', 1);
  assert.deepEqual(events.splice(0), ['size 7', 'claim 7000 at 1', 'load 7', 'close 7']);
  delete script['load 7'];
  await send('work', '7', 1);
  await send('work', '7', 1);
  assert.deepEqual(events.splice(0), ['size 7', 'claim 7000 at 1', 'load 7', 'work 7', 'work 7']);
  assert.deepEqual(
    reports.map(({ times }) => times),
    [
      [true, false],
      [true, true],
      [false, true],
    ],
  );
  await instances.closeAll();
  await send('peek', '7', 1);
  assert.deepEqual(events, ['close 7', 'size 7', 'claim 7000 at 11', 'load 7', 'peek 7']);
});

for (const [event, error, isFinal] of [
  ['size 7', new Error('no'), false],
  ['size 7', new NonRetryableError('no'), true],
  ['claim 7000 at 1', new RpcError('FAILED_PRECONDITION', 'no'), false],
] as const) {
  test(`${error.name} "${error.message}" in "${event}" is a failed load`, async (t) => {
    const { events, reports, instances, send } = playedWorker(t, { [event]: () => Promise.reject(error) });
    await send('work', '7', 1);
    assert.deepEqual(reports, [{ run: 'work', hasFailed: true, isFinal, times: [true, false] }]);
    assert.deepEqual([events.at(-1), instances.size], [event, 0]);
  });
}

for (const [first, second] of [
  ['work', 'peek'],
  ['peek', 'work'],
] as const) {
  test(`a stale claim of ${first} silently ends all calls with its fence`, async (t) => {
    const answered = new Gate();
    const worker = playedWorker(t, { 'claim 7000 at 1': () => answered.opened.then(() => 'stale') });
    await worker.send(first, '7', 1);
    await worker.send(second, '7', 1);
    answered.open();
    await settle();
    assert.deepEqual(worker.events, ['size 7', 'claim 7000 at 1']);
    assert.deepEqual([worker.logged, worker.reports, worker.instances.size, worker.executor.running], [[], [], 0, 0]);
  });

  test(`a key that returns before the answer to the claim of ${first} is loaded at once`, async (t) => {
    const worker = playedWorker(t, { 'claim 7000 at 1': () => new Gate().opened });
    await worker.send(first, '7', 1);
    await worker.send(second, '7', 1);
    await worker.send(first, '7', 2, { retryCount: 1 });
    assert.deepEqual(worker.events.slice(2), ['size 7', 'claim 7000 at 2', 'load 7', `${first} 7`]);
    assert.deepEqual([worker.logged, worker.reports.map(({ run }) => run), worker.executor.running], [[], [first], 0]);
  });
}

test('a function that never returns ends with its call', async (t) => {
  const worker = playedWorker(t, { 'size 7': () => new Gate().opened });
  await worker.send('work', '7', 1);
  await worker.send('work', '7', 1, { actionType: actionTypes.cancel });
  assert.deepEqual(
    [worker.events, worker.reports, worker.instances.size, worker.executor.running],
    [['size 7'], [], 0, 0],
  );
});

test('the free run waits for a slow close', async (t) => {
  const closed = new Gate();
  const { reports, send, pass } = playedWorker(t, { 'close 7': () => closed.opened });
  await send('work', '7', 1);
  await send('free', '7', 1);
  await pass(599_000);
  assert.equal(reports.length, 1);
  closed.open();
  await settle();
  assert.equal(reports.at(-1)?.run, 'free');
});

for (const way of ['free run', 'higher fence', 'sweep']) {
  test(`a ${way} frees the amount of a load that has outlasted its call, and its end gets another close`, async (t) => {
    const loaded = new Gate();
    const script: Record<string, () => unknown> = { 'load 14': () => loaded.opened };
    const { events, reports, staleKeys, send, pass } = playedWorker(t, script);
    await send('work', '14', 1);
    await send('work', '14', 1, { actionType: actionTypes.cancel });
    delete script['load 14'];
    const key = way === 'higher fence' ? '14' : '20';
    if (way === 'free run') await send('free', '14', 1);
    if (way === 'sweep') staleKeys.add('14');
    await send('peek', key, 2);
    await pass(1000);
    await pass(500);
    assert.deepEqual(events.splice(0).slice(-2), [`load ${key}`, `peek ${key}`]);
    assert.deepEqual(
      reports.map(({ run, hasFailed }) => [run, hasFailed]),
      [...(way === 'free run' ? [['free', false]] : []), ['peek', false]],
    );
    loaded.open();
    await settle();
    assert.deepEqual(events, ['close 14']);
  });
}

test('a slow load goes on for a repeated call', async (t) => {
  const loaded = new Gate();
  const { events, instances, send, pass } = playedWorker(t, { 'load 14': () => loaded.opened });
  await send('work', '14', 1);
  await send('work', '14', 1, { actionType: actionTypes.cancel });
  await send('work', '14', 1, { retryCount: 1 });
  await pass(1000);
  await instances.closeLeftoversQuietly();
  await pass(590_000);
  loaded.open();
  await settle();
  assert.deepEqual(events.slice(2), ['load 14', 'work 14']);
});

/** isCollected reports whether the garbage collector frees all these objects. */
async function isCollected(references: readonly WeakRef<object>[]): Promise<boolean> {
  await settle(); // a WeakRef keeps its object until the end of the current job
  setFlagsFromString('--expose-gc');
  runInNewContext('gc')();
  return references.length > 0 && references.every((reference) => !reference.deref());
}

for (const failing of ['nothing', 'load', 'work', 'peek', 'save', 'close']) {
  for (const isStored of [false, true]) {
    test(`an instance is garbage once its amount is free: ${failing} fails, stored is ${isStored}`, async (t) => {
      const references: WeakRef<object>[] = [];
      const timers: NodeJS.Timeout[] = [];
      t.after(() => timers.forEach(clearTimeout));
      const keepScope = () => void timers.push(setTimeout(() => {}, 60_000)); // like a connection in a pool
      const fails = (name: string) => {
        keepScope();
        return name === failing;
      };
      class Model extends ((isStored ? Stored : Stateful) as typeof Stateful) {
        gpu = new Resource(14);
        override load() {
          references.push(new WeakRef(this));
          if (fails('load')) throw new Error('no');
        }
        work() {
          if (fails('work')) throw new Error('no');
        }
        peek() {
          if (fails('peek')) throw new Error('no');
        }
        override save() {
          if (fails('save')) throw new NonRetryableError('no');
        }
        override close() {
          if (fails('close')) throw new Error('no');
        }
      }
      const app = new App();
      const options: Loose = { saves: 'onLeave', methods: { peek: { shared: true } }, ...(isStored && { state: {} }) };
      const models: Loose = app.stateful(Model, options);
      const cluster = new FakeCluster(app);
      const errors = await Promise.allSettled([models.key('k').work(), models.key('k').peek()]);
      errors.push(...(await Promise.allSettled([cluster.release(models, 'k')])));
      assert.ok(await isCollected(references));
      assert.equal(
        errors.some(({ status }) => status === 'rejected'),
        !['nothing', 'close'].includes(failing),
      );
      await cluster.stop().catch(() => {}); // it reports the failed save again
    });
  }
}

test('a load that would exceed the total waits until the instances of lost keys have closed', async (t) => {
  const closed = new Gate();
  const { events, staleKeys, send } = playedWorker(t, { 'close 14': () => closed.opened });
  await send('work', '14', 1);
  staleKeys.add('14');
  await send('work', '10', 2);
  assert.equal(events.at(-1), 'work 10');
  await send('work', '2', 3);
  assert.equal(events.at(-1), 'close 14');
  closed.open();
  await settle();
  assert.deepEqual(events.slice(-2), ['load 2', 'work 2']);
});

test('the amount of a close that was given up stays held until it returns', async (t) => {
  const closed = new Gate();
  const { events, logged, reports, send, pass } = playedWorker(t, { 'close 14': () => closed.opened });
  await send('work', '14', 1);
  await send('free', '14', 1);
  await pass(600_000);
  assert.equal(reports.at(-1)?.run, 'free');
  await send('work', '12', 2);
  await send('peek', '10', 3); // a waiting key holds nothing
  await pass(19_000);
  assert.deepEqual([events.includes('load 12'), events.at(-1)], [false, 'peek 10']);
  assert.match(logged.at(-1) ?? '', /Model '12' waits for the resource gpu/);
  closed.open();
  await settle();
  await pass(500);
  assert.equal(events.at(-1), 'work 12');
});

test('the wait for a busy instance of a lost key ends with its call', async (t) => {
  const { events, staleKeys, instances, send, pass } = playedWorker(t, { 'work 14': () => new Gate().opened });
  await send('work', '14', 1);
  staleKeys.add('14');
  await send('peek', '12', 2);
  await pass(19_000);
  assert.equal(instances.size, 2);
  await send('peek', '12', 2, { actionType: actionTypes.cancel });
  assert.deepEqual([events.at(-1), instances.size], ['claim 12000 at 2', 1]);
});

for (const [stuck, run] of [
  ['work 14', 'peek'],
  ['close 14', 'work'],
] as const) {
  test(`the load for ${run} fails after 20 s if "${stuck}" doesn't return`, async (t) => {
    const returned = new Gate();
    const { events, logged, reports, staleKeys, send, pass } = playedWorker(t, { [stuck]: () => returned.opened });
    await send('work', '14', 1);
    staleKeys.add('14');
    reports.length = 0;
    await send(run, '12.5', 2);
    await pass(19_999);
    assert.equal(reports.length, 0);
    await pass(1);
    assert.deepEqual(reports, [{ run, hasFailed: true, isFinal: false, times: [true, false] }]);
    assert.equal(
      logged.find((line) => line.startsWith('load of'))?.split('\n')[0],
      "load of Model '12.5' failed: it has waited 20 s for 12.5 of the resource gpu, but 14 of the worker's total of 24 " +
        "is still held by other keys; look for a method or hook that doesn't return",
    );
    returned.open();
    await settle();
    await send(run, '12.5', 3);
    assert.deepEqual(events.slice(-2), ['load 12.5', `${run} 12.5`]);
  });
}

test('a stuck sweep hides no room', async (t) => {
  const { pass } = playedWorker(t);
  const resources = new LocalResources(new Map([['gpu', 6000]]));
  resources.addClass('gpu', () => new Gate().opened);
  const hold = () => resources.hold('gpu', 500, t.signal, () => {});
  const releases = await Promise.all(Array.from({ length: 12 }, hold));
  const next = hold();
  releases[0]?.();
  await pass(500);
  await next;
  const failed = assert.rejects(hold(), /but 6 of/);
  await pass(20_000);
  await failed;
});

test('a failure between the load and the method is no failed load', () => {
  const times = new CallTimes();
  times.add('load', 2);
  times.noteFailure();
  assert.equal(times.finish(), '2000,0,0');
  times.noteLoaded();
  times.noteFailure();
  assert.equal(times.finish(), '2000,1,0');
});
