// A program that combines classes with Hatchet's SDK: its context, its errors, its client and its workflows.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { Context, HatchetClient, NonRetryableError } from '@hatchet-dev/typescript-sdk/v1/index.js';
import { App, ClusterError, Stateful, type Worker } from 'limpet';
import { DevCluster, FakeCluster } from 'limpet/testing';
import { z } from 'zod';

const hooks: string[] = [];
const store = new Map<string, { lines: string[]; lastCall: string | null }>();

class Chat extends Stateful {
  lines: string[] = [];

  override load() {
    hooks.push('load');
    Object.assign(this, structuredClone(store.get(this.key)));
  }
  override save() {
    hooks.push('save');
    store.set(this.key, { lines: [...this.lines], lastCall: this.lastCall });
  }
  override close() {
    hooks.push('close');
  }
  async say(text: string) {
    await this.stream(text);
    return this.lines.push(text);
  }
  refuse() {
    throw new NonRetryableError(`refused after ${this.context.retryCount()} retries`);
  }
  async hang() {
    if (!this.signal.aborted) await once(this.signal, 'abort');
  }
  describe() {
    const metadata = this.context.additionalMetadata();
    assert.ok(this.context instanceof Context);
    assert.equal(this.context.workflowRunId(), this.runId);
    assert.equal(metadata['limpet.pin.fence'], String(this.fence));
    return { user: metadata.user, worker: this.context.worker.id() };
  }
}

function declareChat(app: App) {
  return app.stateful(Chat, {
    name: 'sdk-chat',
    saves: 'onLeave',
    maxKeys: 5,
    idle: '1h',
    age: '1d',
    methods: { say: { retries: 2, timeout: '90s', save: true, input: z.string() }, refuse: { retries: 2 } },
  });
}

test('the program works with a FakeCluster', async () => {
  const app = new App();
  const chats = declareChat(app);
  const cluster = new FakeCluster(app, { context: { retryCount: () => 7 } });
  const call = await chats.key(17).say.start('hello');
  const chunks = [];
  for await (const { text, restart } of call) chunks.push([text, restart]);
  assert.deepEqual(chunks, [['hello', false]]);
  assert.equal(await cluster.repeat(call), 1);
  assert.deepEqual(cluster.instance(chats, '17')?.lines, ['hello']);
  hooks.length = 0;
  await cluster.release(chats, 17);
  assert.equal(await chats.key(17, { release: true }).say('bye'), 2);
  assert.deepEqual(hooks, ['save', 'close', 'load', 'save', 'save', 'close']);

  await assert.rejects(chats.key(17).refuse(), { name: 'CallError', status: 'FAILED', reason: /after 7 retries/ });
  await assert.rejects(chats.key(17, { signal: AbortSignal.abort() }).hang(), { name: 'AbortError' });
  const hanging = await chats.key(17).hang.start();
  await hanging.cancel();
  await assert.rejects(hanging.result(), { name: 'CallError', status: 'CANCELLED', runId: hanging.runId });
  cluster.killWorker();
  await cluster.stop();
  assert.deepEqual(cluster.errors, []);
});

describe('the program works with a DevCluster', { timeout: 200_000 }, () => {
  class Relay extends Stateful {
    forward(text: string) {
      return chats.key('relayed').say(text);
    }
  }
  const app = new App();
  const chats = declareChat(app);
  const relays = app.stateful(Relay);
  let cluster: DevCluster;
  let worker: Worker;
  const ask = async (...args: string[]) => JSON.parse(await cluster.run(...args, '-o', 'json'));
  // The SDK's own way to wait for a run would keep this process alive.
  const callOverHttp = async (path: string, body: string) => {
    const request = { method: 'POST', headers: { authorization: `Bearer ${cluster.token}` }, body };
    return JSON.parse(await (await fetch(`${cluster.url}/api/v1/call/${path}`, request)).text());
  };

  before(async () => {
    cluster = await DevCluster.start();
    cluster.connect(app);
    const task = app.hatchet.task({
      name: 'sdk-task',
      fn: async (_, context) => ({ count: await chats.key('task').say('hello'), worker: context.worker.id() }),
    });
    const durable = app.hatchet.durableTask({
      name: 'sdk-durable',
      fn: async (_, context) => ({ count: await chats.key('durable').say('hello'), worker: context.worker.id() }),
    });
    worker = await cluster.startWorker(app, {
      name: 'sdk-worker',
      classes: [chats, relays],
      workflows: [task, durable],
      slots: 7,
      durableSlots: 3,
      labels: { zone: 'north' },
      drainTimeout: '1m',
    });
  });
  after(() => cluster.stop());

  test('members of the cluster', async () => {
    assert.ok(existsSync(cluster.dataDir));
    assert.equal(cluster.env.HATCHET_CLIENT_TOKEN, cluster.token);
    assert.equal((await ask('cluster', 'status')).nodes.length, 1);
  });

  test('options and their defaults reach the cluster', async () => {
    const info = (await ask('worker', 'get', worker.id ?? '')).worker;
    const column = (rows: Record<string, unknown>[], key: string, value: string) =>
      Object.fromEntries(rows.map((row) => [row[key], row[value]]));
    assert.equal(info.name, 'sdk-worker');
    assert.deepEqual(column(info.slots, 'type', 'total'), { default: 7, durable: 3 });
    assert.ok(info.labels.includes('zone=north'));
    assert.deepEqual(column(info.key_spaces, 'space', 'max'), { 'sdk-chat': 5, relay: 0 });
    for (const [name, want] of Object.entries({ 'sdk-chat.say': [2, '1m30s'], 'relay.forward': [0, '1m0s'] })) {
      const [{ retries, timeout }] = (await ask('workflow', 'get', name)).definition;
      assert.deepEqual([retries, timeout], want);
    }
  });

  test('the context and the errors of the SDK', async () => {
    const described = await chats.key('context', { metadata: { user: '17' } }).describe();
    assert.deepEqual(described, { user: '17', worker: worker.id });
    await assert.rejects(chats.key('error').refuse(), { name: 'CallError', reason: /after 0 retries/ });
  });

  test('workflows of the SDK run on the same worker', async () => {
    assert.ok(app.hatchet instanceof HatchetClient);
    for (const name of ['sdk-task', 'sdk-durable']) {
      assert.deepEqual((await callOverHttp(name, '{}')).output, { count: 1, worker: worker.id });
    }
  });

  test('the call of a method is a child', async () => {
    const answer = await callOverHttp('relay/k/forward', '"hello"');
    assert.equal(answer.output, 1);
    const [child] = await ask('run', 'list', '--parent', answer.run_id);
    assert.equal(child.workflow, 'sdk-chat.say');
  });

  test('an app with a client, and a worker that handles signals by default', async () => {
    const other = new App(cluster.hatchet);
    assert.equal(other.hatchet, cluster.hatchet);
    const copies = other.stateful(Chat, { saves: 'onLeave' });
    assert.equal(copies.name, 'chat');
    await assert.rejects(copies.key('k').say('hello'), ClusterError);

    const listeners = process.listenerCount('SIGTERM');
    const second = other.worker('second');
    const running = second.start();
    try {
      await second.waitUntilReady();
      assert.ok(process.listenerCount('SIGTERM') > listeners);
      assert.equal(await copies.key('k').say('hello'), 1);
    } finally {
      await second.stop();
      await running;
    }
  });
});
