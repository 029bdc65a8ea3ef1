// The declaration of a folder, its life around load and close, and the companion's lines. The contract has the ordinary cases.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { existsSync, statSync } from 'node:fs';
import { dirname } from 'node:path';
import { test } from 'node:test';
import { App, Folder, type FolderOptions, NonRetryableError, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { keepAlive } from '../dist/base/waiting.js';
import { Target } from '../dist/cluster/target.js';
import { workerClassOf } from '../dist/cluster/workflows.js';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import { findDeclarations } from '../dist/trial.js';
import { playCompanions, settings, setVariable, startLink } from './played-companion.mjs';
import type { Loose } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

class Base extends Stored<object> {
  look() {}
}

function policyOf(type: Loose) {
  return findDeclarations(define(type, type.prototype instanceof Stored ? ({ state: {} } as Loose) : {})).folder;
}

test('the options of a folder are checked', () => {
  const read = (sticky: unknown, more = {}) =>
    policyOf(
      class Thing extends Base {
        folder = new Folder({ sticky, ...more } as FolderOptions);
      },
    );
  assert.deepEqual(read('SOFT'), { hard: false, waitMs: 40_000 });
  assert.deepEqual(read('SOFT', { wait: '0s' }), { hard: false, waitMs: 0 });
  assert.deepEqual(read('HARD'), { hard: true, waitMs: 0 });
  for (const sticky of [undefined, 'soft']) assert.throws(() => read(sticky), /Thing: sticky is .*'SOFT' or 'HARD'/);
  for (const wait of ['24h1s', 40, '']) assert.throws(() => read('SOFT', { wait }), /wait is .* from 0s to 24h/);
  assert.throws(() => read('HARD', { wait: '0s' }), /wait is '0s': must be absent/);
  assert.throws(() => read('SOFT', { size: 1 }), /unknown option size/);
  assert.throws(() => new Folder({ sticky: 'SOFT' }), /must be a field/);
  class Plain extends Stateful {
    folder = new Folder({ sticky: 'SOFT' });
    look() {}
  }
  assert.throws(() => policyOf(Plain), /stores nothing/);
});

test('a subclass inherits the folder of its base class, or replaces it', async () => {
  class Parent extends Base {
    folder = new Folder({ wait: '1m', sticky: 'SOFT' });
  }
  class Child extends Parent {}
  class Hard extends Parent {
    override folder = new Folder({ sticky: 'HARD' });
    exists() {
      return existsSync(this.folder.path);
    }
  }
  class Twice extends Parent {
    second = new Folder({ sticky: 'SOFT' });
  }
  const child = define(Child, { state: {}, keep: '1h' });
  assert.deepEqual(workerClassOf('c', child, findDeclarations(child))?.folder, {
    hard: false,
    waitMs: 60_000,
    keepMs: 3_600_000,
  });
  assert.deepEqual(policyOf(Hard), { hard: true, waitMs: 0 });
  assert.throws(() => policyOf(Twice), /two folders/);
  const app = new App();
  const cluster = new FakeCluster(app);
  assert.equal(await app.stateful(Hard, { state: {} }).key('k').exists(), true);
  await cluster.stop();
});

test('a folder that the worker has not registered fails the load', async () => {
  let constructions = 0;
  class Late extends Base {
    copy = { ...this.state };
    folder = new Folder({ sticky: 'SOFT' });
  }
  class Twice extends Base {
    first = new Folder({ sticky: 'SOFT' });
    path = this.first.path;
    second = new Folder({ sticky: 'SOFT' });
  }
  class Changing extends Base {
    folder = new Folder({ sticky: 'SOFT', wait: constructions++ ? '1s' : '2s' });
  }
  const app = new App();
  const cluster = new FakeCluster(app);
  for (const [type, problem] of [
    [Late, /has no state.*Put it before the fields that need the key/],
    [Twice, /only one folder/],
    [Changing, /same options/],
  ] as const) {
    await assert.rejects(app.stateful<Base>(type, { state: {} }).key('k').look(), problem);
  }
  await cluster.stop();
});

class Workspace extends Stored<{ items: string[] }> {
  folder = new Folder({ sticky: 'HARD' });
  root = this.folder.path;
  where() {
    return this.root;
  }
  replace() {
    this.folder = Object(1);
  }
}

test('only a worker with a folder needs a disk', (t) => {
  setVariable(t, 'LIMPET_DISK', '');
  const app = Object.assign(new App(), { target: new Target({ settings }) });
  app.stateful(Base, { state: {} });
  app.worker('w');
  app.stateful(Workspace, { state: { items: [] } });
  assert.throws(() => app.worker('w'), /Workspace has a Folder.*LIMPET_DISK/);
  for (const disk of ['', 5, 'a\0']) assert.throws(() => app.worker('w', { disk } as Loose), /path of a directory/);
  app.worker('w', { disk: 'work' });
  process.env.LIMPET_DISK = 'work';
  app.worker('w');
});

test('the fake keeps a folder in an import, and deletes it at expiry and at its stop', async () => {
  const app = new App();
  const workspaces = app.stateful(Workspace, { state: { items: [] }, keep: '1h' });
  const cluster = new FakeCluster(app);
  const path = await workspaces.key('k').where();
  for (const directory of [path, dirname(path)]) assert.equal(statSync(directory).mode & 0o777, 0o700);
  await cluster.setState(workspaces, 'k', { items: ['a'] });
  cluster.killWorker();
  assert.equal(await workspaces.key('k').where(), path);
  await assert.rejects(workspaces.key('k').replace(), /can't be replaced/);
  await cluster.advance('2h');
  const next = await workspaces.key('k').where();
  assert.deepEqual([existsSync(path), existsSync(next)], [false, true]);
  await cluster.stop();
  assert.equal(existsSync(next), false);
});

/** scriptedWorker has the outcome of each event: a function to call, which can return false for "stale". */
function scriptedWorker(script: Record<string, () => unknown>) {
  const events: string[] = [];
  const logged: string[] = [];
  const reach = async (event: string) => {
    events.push(event);
    const action = script[event];
    delete script[event];
    return (await action?.()) !== false;
  };
  class Thing extends Stored<object> {
    folder = new Folder({ sticky: 'HARD' });
    override load() {
      return reach('load');
    }
    override save() {}
    override close() {
      return reach('close');
    }
    work() {
      return reach('work');
    }
    peek() {
      return reach('peek');
    }
  }
  const definition = define(Thing, { state: {}, saves: 'onLeave', methods: { peek: { shared: true } } });
  const log = { warn() {}, error: (message: string) => logged.push(message) };
  const instances = new Instances(definition, log, async (keys) => [...keys]);
  let lose = () => {};
  const taskWith = (fence: number, controller = new AbortController()): Loose => ({
    key: 'k',
    fence,
    runId: 'run',
    signal: controller.signal,
    interrupt: (reason: Error) => controller.abort(reason),
    store: { version: '', cursor: 'c.0', attach: async () => {} },
    folders: {
      cancelAttempt: () => controller.abort(new Error('stale')),
      async open(opened: number, onLost: () => void) {
        const close = () => events.push('unlock');
        const folder = { path: '/disk/k', isNew: true, isLost: false, markLoaded: () => reach('mark'), close };
        lose = () => {
          folder.isLost = true;
          onLost();
        };
        return (await reach(`open ${opened}`)) ? folder : undefined;
      },
    },
  });
  const call = (name: string, fence = 1, controller = new AbortController()) =>
    instances
      .call(definition.methods.find((method) => method.name === name) ?? assert.fail(), {}, taskWith(fence, controller))
      .catch((error: Error) => error);
  return { events, logged, instances, call, free: () => instances.free(taskWith(1)), lose: () => lose() };
}

test('a load that ends early unlocks its folder', async () => {
  const fail = (error: Error) => () => Promise.reject(error);
  const all = ['load', 'mark', 'close', 'unlock'];
  for (const method of ['work', 'peek']) {
    for (const [script, expected, problem] of [
      [{ 'open 1': () => false }, [], /^Error: stale/],
      [{ 'open 1': fail(new Error('full')) }, [], /^Error: can't use the folder of Thing 'k': full/],
      [{ 'open 1': fail(new NonRetryableError('older')) }, [], /^NonRetryableError: .*older/],
      [{ load: fail(new Error('no')), close: fail(new Error('no')) }, ['load', 'close', 'unlock'], /load of/],
      [{ mark: () => false }, all, /^Error: stale/],
      [{ mark: fail(new Error('full')) }, all, /^Error: .*full/],
    ] as const) {
      const { events, instances, call } = scriptedWorker({ ...script });
      assert.match(String(await call(method)), problem);
      assert.deepEqual([events, instances.size], [['open 1', ...expected], 0]);
    }
  }
});

test('no method runs before the mark, and a deletion opens the folder again without an error', async () => {
  const marked = new Gate();
  const { events, logged, instances, call } = scriptedWorker({ mark: () => marked.opened });
  const calls = Promise.all([call('work'), call('peek')]);
  await settle();
  assert.deepEqual(events.splice(0), ['open 1', 'load', 'mark']);
  marked.open();
  await calls;
  assert.deepEqual(events.splice(0).sort(), ['peek', 'work']);
  await call('peek', 2);
  await instances.closeLeftoversQuietly();
  assert.deepEqual(events, ['close', 'unlock', 'open 2', 'load', 'mark', 'peek', 'close', 'unlock']);
  assert.deepEqual(logged, []);
});

for (const method of ['work', 'peek']) {
  test(`the abandoned method ${method} keeps the lock`, async (t) => {
    t.mock.timers.enable({ apis: ['setTimeout', 'setInterval', 'Date'] });
    const [ended, controller] = [new Gate(), new AbortController()];
    const { events, call, free } = scriptedWorker({ [method]: () => ended.opened });
    void call(method, 1, controller);
    await settle();
    controller.abort();
    void free();
    for (let second = 0; second < 30; second++) {
      await settle();
      t.mock.timers.tick(1000);
    }
    assert.deepEqual(events.slice(-2), [method, 'close']);
    ended.open();
    await settle();
    assert.equal(events.at(-1), 'unlock');
  });
}

test('a lost lock interrupts the running code, and closes the instance', async () => {
  for (const running of ['nothing', 'load', 'work', 'peek']) {
    const controller = new AbortController();
    const { events, instances, call, lose } = scriptedWorker({ [running]: () => once(controller.signal, 'abort') });
    const calling = call(running === 'peek' ? 'peek' : 'work', 1, controller);
    await settle();
    lose();
    assert.equal((await calling) instanceof Error, running !== 'nothing');
    await settle();
    assert.deepEqual([events.slice(-2), instances.size], [['close', 'unlock'], 0]);
  }
});

const jobs = { workerName: 'w', watchesWorker: false, disk: { path: '/disk', classes: [{ space: 's', hard: true }] } };

for (const [script, problem] of [
  ['exit 3', /folders need `limpet companion`, but .* status 3/],
  [`echo '{"name": "n", "disk_error": "permission denied"}'`, /the disk \/disk: permission denied/],
] as const) {
  test(`a worker without the ID of its disk says why: ${script}`, async (t) => {
    const [link] = startLink(t, jobs, () => `#!/bin/sh\n${script}\n`);
    await assert.rejects(keepAlive(link.checkCompanion()), problem);
  });
}

test('the next companion gets the locks and the unanswered lines', async (t) => {
  const { link, accept } = playCompanions(t, jobs);
  const lost = new Gate();
  const beginOpen = async (key: string, { signal } = new AbortController()) => {
    const opening = link.folders.open('s', { key, fence: 7 }, signal, lost.open);
    return [opening, (await companion.read()).open] as const;
  };

  let companion = await accept();
  const first = await companion.read();
  assert.deepEqual(first.disk, { path: '/disk', worker_name: 'w', classes: [{ space: 's', hard: true }] });
  companion.write({ name: 'n', disk: 'd1' });
  assert.deepEqual([await link.checkCompanion(), first.disk_only], ['d1', true]);
  for (const [answer, outcome] of [
    [{ is_stale: true }, undefined],
    [{ error: 'full' }, 'Error'],
    [{ error: 'older', is_final: true }, 'NonRetryableError'],
    [undefined, 'AbortError'],
  ] as const) {
    const controller = new AbortController();
    const [opening, { id }] = await beginOpen('failing', controller);
    if (answer) companion.write({ answer: { id, ...answer } });
    else controller.abort();
    assert.equal(await opening.catch((error) => error.name), outcome);
    assert.deepEqual(await companion.read(), { close: id });
  }
  const [opening, fresh] = await beginOpen('new');
  companion.write({ answer: { id: fresh.id, path: '/disk/new', is_new: true } });
  const folder = (await opening) ?? assert.fail();
  const marking = folder.markLoaded();
  assert.deepEqual(await companion.read(), { loaded: fresh.id });
  const [waiting, locked] = await beginOpen('locked');
  companion.end();

  companion = await accept();
  assert.deepEqual((await companion.read()).folders, [{ ...fresh, path: '/disk/new' }]);
  assert.deepEqual([await companion.read(), await companion.read()], [{ loaded: fresh.id }, { open: locked }]);
  companion.write({ answer: { id: fresh.id } });
  companion.write({ answer: { id: locked.id, path: '/disk/locked' } });
  companion.write({ lost: fresh.id });
  await lost.opened;
  assert.deepEqual([await marking, folder.isLost, folder.isNew, (await waiting)?.isNew], [true, true, true, false]);
  companion.end();

  companion = await accept();
  assert.deepEqual((await companion.read()).folders, [{ ...locked, path: '/disk/locked' }]);
  await link.close(); // takes effect when no folder is open
  folder.close();
  (await waiting)?.close();
  for (const line of [{ close: fresh.id }, { close: locked.id }, { stop: true }]) {
    assert.deepEqual(await companion.read(), line);
  }
  companion.end();
});
