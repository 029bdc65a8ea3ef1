// These tests send tasks in orders that only faults produce, so they use Instances directly.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import { currentCall, Stateful } from 'limpet';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import type { FindStale } from '../dist/instances/leftovers.js';
import { Gate } from './support.mjs';

function setUp(findStale: FindStale = async () => []) {
  const steps: string[] = [];
  const logged: string[] = [];
  const gate = new Gate();
  const store: { isDown: boolean; answered?: Promise<void> } = { isDown: false };
  class Room extends Stateful {
    override load() {
      steps.push(`load ${this.key}${this.fence}`);
    }
    override save() {
      steps.push(`save ${this.key}${this.fence}`);
      if (store.isDown) throw new Error('down');
      return store.answered;
    }
    override close() {
      steps.push(`close ${this.key}${this.fence}`);
    }
    async visit(wait: boolean) {
      if (wait) await gate.opened;
    }
    commit() {}
  }
  const definition = define(Room, { saves: 'onLeave', maxKeys: 2, fenced: true, methods: { commit: { save: true } } });
  const log = (message: string) => logged.push(message);
  const instances = new Instances(definition, { warn: log, error: log }, findStale);
  const task = (key: string, fence: number, signal = new AbortController().signal) => {
    return { key, fence, runId: 'run', signal, stream: async () => {}, renewFence: async (old: number) => old + 10 };
  };
  const call = (
    key: string,
    fence: number,
    { wait = false, runId = 'run', signal = new AbortController().signal } = {},
  ) => instances.call(definition.methods[0] ?? assert.fail(), { input: wait }, { ...task(key, fence, signal), runId });
  const free = (key: string, fence: number) => instances.free(task(key, fence));
  const commit = (key: string, fence: number) =>
    instances.call(definition.methods[1] ?? assert.fail(), {}, task(key, fence));
  return { steps, logged, gate, store, instances, call, commit, free };
}

test('a higher fence replaces the instance without a save', async () => {
  const { steps, call } = setUp();
  await call('a', 1);
  await call('a', 2);
  assert.deepEqual(steps, ['load a1', 'close a1', 'load a2']);
});

test('late tasks with a lower fence leave the instance alone', async () => {
  const { steps, call, free } = setUp();
  await call('a', 2);
  await assert.rejects(call('a', 1), /outdated/);
  await free('a', 1);
  assert.deepEqual(steps, ['load a2']);
});

test('a free run accepts an unknown key, and does not save a stale instance', async () => {
  const { steps, call, free } = setUp();
  await free('b', 1);
  await call('a', 1);
  await free('a', 2);
  assert.deepEqual(steps, ['load a1', 'close a1']);
});

test('a task that is cancelled while it waits does nothing', async () => {
  const { steps, gate, call } = setUp();
  const controller = new AbortController();
  const first = call('a', 1, { wait: true });
  const second = call('a', 2, { signal: controller.signal });
  controller.abort();
  gate.open();
  await Promise.all([first, assert.rejects(second, { name: 'AbortError' })]);
  assert.deepEqual(steps, ['load a1']);
});

test('leftovers are closed before a load that would exceed maxKeys', async () => {
  const { steps, call } = setUp(async (keys) => keys.filter(({ key }) => key === 'a'));
  for (const key of ['a', 'b', 'c']) await call(key, 1);
  assert.deepEqual(steps, ['load a1', 'load b1', 'close a1', 'load c1']);
});

test('a load neither waits for a busy leftover, nor fails if the cluster does not answer', async () => {
  let findStale: FindStale = async (keys) => keys.filter(({ key }) => key === 'a');
  const { steps, logged, gate, call } = setUp((keys) => findStale(keys));
  const busy = call('a', 1, { wait: true });
  await call('b', 1);
  await call('c', 1);
  findStale = () => Promise.reject(new Error('no node'));
  await call('d', 1);
  assert.deepEqual(steps, ['load a1', 'load b1', 'load c1', 'load d1']);
  assert.match(logged.join(), /no node/);
  gate.open();
  await busy;
});

test('the periodic check closes only unused leftovers, and no instance that was loaded during the check', async (t) => {
  t.mock.timers.enable({ apis: ['Date'] });
  const answered = new Gate();
  const { steps, instances, call } = setUp((keys) => answered.opened.then(() => [...keys]));
  await call('a', 1);
  await call('b', 1);
  t.mock.timers.tick(1000);
  const check = instances.closeLeftovers(500);
  await call('b', 2);
  answered.open();
  await check;
  await instances.closeLeftovers(500);
  assert.deepEqual(steps, ['load a1', 'load b1', 'close b1', 'load b2', 'close a1']);
});

test('closeAll waits for a running method, and closes each instance once', async () => {
  const { steps, gate, instances, call, free } = setUp();
  const pending = [call('a', 1, { wait: true }), free('a', 1)];
  await settle();
  pending.push(instances.closeAll());
  gate.open();
  await Promise.all(pending);
  assert.deepEqual(steps, ['load a1', 'save a1', 'close a1']);
});

test('stale instances are logged and counted if they have changes', async () => {
  const { logged, instances, call, commit } = setUp(async (keys) => [...keys]);
  await call('a', 1);
  await commit('a', 2);
  await call('a', 3); // replaces an instance without changes
  instances.beginStop();
  await instances.closeLeftovers();
  assert.deepEqual([instances.unsaved, instances.unsavedInStop], [2, 1]);
  assert.match(logged.join('\n'), /^Room 'a' .*higher fence.*\nRoom 'a' .*without a free run.*$/);
});

test('tasks with the fence before a renewal use the new one, and a key that has left is forgotten', async () => {
  const asked: string[] = [];
  const { steps, store, instances, call, commit, free } = setUp(async (keys) => {
    asked.push(keys.map(({ key }) => key).join());
    return [...keys];
  });
  store.isDown = true;
  await assert.rejects(commit('a', 1), /down/);
  await assert.rejects(commit('b', 1), /down/);
  store.isDown = false;
  steps.length = 0;
  for (const fence of [1, 1, 11]) await call('a', fence);
  await free('a', 11);
  assert.deepEqual(steps, ['load a11', 'save a11', 'close a11']);
  await instances.closeLeftovers();
  await instances.closeLeftovers();
  assert.deepEqual(asked, ['b', '']);
});

test('a rescued instance stays, and is saved again after a call', async () => {
  const { steps, instances, call } = setUp();
  for (const runId of ['first', 'second']) {
    await call('a', 1, { runId });
    assert.equal(instances.hasNothingToLose, false);
    await Promise.all(instances.startRescues());
    await call('a', 1, { runId }); // a repeated call doesn't run again
    assert.deepEqual([instances.hasNothingToLose, instances.startRescues()], [true, []]);
  }
  await instances.closeAll();
  assert.deepEqual([steps, instances.unsaved], [['load a1', 'save a1', 'save a1', 'close a1'], 0]);
});

test('a rescue saves the result of a cancelled attempt, unless a step has thrown the cancellation', async () => {
  const saved: unknown[] = [];
  class Shop extends Stateful {
    override save() {
      saved.push(JSON.parse(this.lastCall ?? '{}').output);
    }
    async order(takesStep: boolean) {
      controller.abort();
      return takesStep
        ? currentCall()
            .step('pay', () => 'paid')
            .catch(() => 'declined')
        : 'complete';
    }
  }
  const definition = define(Shop, { saves: 'onLeave', fenced: true });
  let controller: AbortController;
  for (const input of [false, true]) {
    controller = new AbortController();
    const instances = new Instances(definition, console, async () => []);
    const task = { key: 'k', fence: 1, runId: 'run', signal: controller.signal, stream: async () => {} };
    await instances.call(definition.methods[0] ?? assert.fail(), { input }, task);
    await Promise.all(instances.startRescues());
  }
  assert.deepEqual(saved, ['complete', undefined]);
});

test('each failed save renews the fence', async () => {
  const { steps, store, call, commit } = setUp();
  store.isDown = true;
  for (const fence of [1, 1, 11]) await assert.rejects(commit('a', fence), /down/);
  for (const fence of [1, 11, 21, 31]) await call('a', fence);
  const failures = [1, 11, 21].flatMap((fence) => ['load', 'save', 'close'].map((hook) => `${hook} a${fence}`));
  assert.deepEqual(steps, [...failures, 'load a31']);
});

test('all instances are rescued, although only 100 are saved at once', async () => {
  const { steps, gate, store, instances, call } = setUp();
  const keys = Array.from({ length: 250 }, (_, number) => `${number}-`);
  for (const key of keys) await call(key, 1);
  steps.length = 0;
  store.answered = gate.opened;
  const rescues = instances.startRescues();
  await settle();
  assert.deepEqual([steps.length, instances.startRescues()], [100, rescues]);
  gate.open();
  await Promise.all(rescues);
  assert.deepEqual([steps.sort(), instances.hasNothingToLose], [keys.map((key) => `save ${key}1`).sort(), true]);
});
