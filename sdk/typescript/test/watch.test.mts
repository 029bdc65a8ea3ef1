import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { App, currentCall, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import { outsideOfScopes as outside } from '../dist/scope.js';
import { Gate, take, takeValues } from './support.mjs';

// biome-ignore lint/suspicious/noExplicitAny: the tests make mistakes that the types prevent
type Loose = any;

function setUp(t: TestContext) {
  const during: Partial<Record<'load' | 'run' | 'peek', (room: Room) => unknown>> = {};

  class Room extends Stored<{ lines: string[] }> {
    override async load() {
      await during.load?.(this);
    }
    say(text: string) {
      this.state.lines.push(text);
      this.publish(text);
      return this.cursor;
    }
    async run(): Promise<unknown> {
      return during.run?.(this);
    }
    async peek(): Promise<unknown> {
      return during.peek?.(this);
    }
    tellUser() {
      this.publish(currentCall().user ?? null);
    }
  }

  const app = new App();
  const methods = { run: { retries: 1 }, peek: { shared: true } };
  const rooms = app.stateful(Room, { state: { lines: [] }, keep: '1d', methods });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  const room = rooms.key('k');
  const run = (action: (room: Room) => unknown) => {
    during.run = action;
    return room.run();
  };
  const publishMany = (count: number, event = '') =>
    run((self) => {
      for (let i = 0; i < count; i++) self.publish(event || i);
    });
  const firstAfter = async (after: string) => (await takeValues(await rooms.watch('k', { after }), 1))[0];
  return { app, during, rooms, room, cluster, run, publishMany, firstAfter };
}

function fail(): never {
  throw new Error('no');
}

test('watchers get the events of their key in order, and can continue after each cursor', async (t) => {
  const { rooms, room, cluster, run, firstAfter } = setUp(t);
  await room.say('early');
  const updates = await rooms.watch('k');
  const cursor = await room.say('a');
  await rooms.key('other').say('other');
  cluster.killWorker();
  const middle = await run((self) => {
    const changed = { n: 1, bytes: new Uint8Array([1]) };
    self.publish(changed);
    changed.n = 2;
    const { cursor } = self;
    self.publish(null);
    self.timer('t', { after: '1m' }).say('timer');
    return cursor;
  });
  await cluster.advance('1m');
  assert.deepEqual(await take(updates, 2), [
    { kind: 'event', value: 'a', cursor },
    { kind: 'event', value: { n: 1, bytes: new Uint8Array([1]) }, cursor: middle },
  ]);
  assert.deepEqual(await takeValues(updates, 2), [null, 'timer']);
  assert.equal(await firstAfter(middle as string), null);
  await assert.rejects(firstAfter('nonsense'), { name: 'ClusterError', status: 400 });
});

test('a shared call has the cursor of the state that it reads', async (t) => {
  const { during, room, run, firstAfter } = setUp(t);
  const read = (self: Loose) => ({ lines: self.state.lines, cursor: self.cursor });
  const [first, second] = [await room.say('a'), await room.say('b')];
  assert.notEqual(first, second);
  const [entered, committed] = [new Gate(), new Gate()];
  during.peek = (self) => {
    entered.open();
    return committed.opened.then(() => read(self));
  };
  const early = room.peek();
  await entered.opened;
  during.peek = read;
  const beside = await run((self) => {
    self.say('c');
    return outside(() => room.peek());
  });
  committed.open();
  for (const seen of [await early, beside]) assert.deepEqual(seen, { lines: ['a', 'b'], cursor: second });
  assert.equal(await firstAfter(second), 'c');
  const third = await room.say('d');
  assert.deepEqual(await room.peek(), { lines: ['a', 'b', 'c', 'd'], cursor: third });
});

test('a call can publish 250 events with 256 KiB, and only JSON', async (t) => {
  const { rooms, run, publishMany } = setUp(t);
  const updates = await rooms.watch('k');
  const half = 'é'.repeat((128 << 10) / 2 - 1); // its JSON has 128 KiB
  await assert.rejects(publishMany(251), { code: 'limpet.state_limit' });
  await assert.rejects(publishMany(2, `${half}x`), { code: 'limpet.state_limit' });
  for (const event of [undefined, Number.NaN, 1n, new Map([[1, 2]])]) {
    const publishing = run((self) => self.publish(event as Loose));
    await assert.rejects(publishing, { reason: /publish/ });
  }
  await run((self) => {
    assert.throws(() => self.publish([half, half]), { name: 'StateError' });
    self.publish('small');
  });
  await publishMany(2, half);
  await publishMany(250);
  assert.deepEqual(await takeValues(updates, 253), ['small', half, half, ...Array(250).keys()]);
});

test('hooks, shared methods and background work cannot publish', async (t) => {
  const { during, rooms, room, cluster } = setUp(t);
  during.load = (self) => self.publish(1);
  await assert.rejects(room.say('a'), { reason: /only a method of Room can publish/ });
  during.load = () => {};
  during.peek = (self) => self.publish(1);
  await assert.rejects(room.peek(), { code: 'limpet.bad_state' });
  assert.throws(() => cluster.instance(rooms, 'k')?.publish(1), /only a method of Room can publish/);
  assert.throws(() => cluster.instance(rooms, 'k')?.cursor, /only a method of Room can read the cursor/);
});

test('a call has the cursor of its assignment, unless it loads the state', async () => {
  class Bell extends Stored<object> {
    ring() {
      this.publish('ring');
      return this.cursor;
    }
  }
  const definition = define(Bell, { state: {} });
  const instances = new Instances(definition, { warn: fail, error: fail }, async () => []);
  const task = { fence: 1, runId: 'r', signal: new AbortController().signal, stream: async () => {} };
  const load = async () => ({ version: 'v', cursor: 'loaded.7', stored: new Map() });
  const ring = (cursor: string, version = '') =>
    instances.call(
      definition.methods[0] as Loose,
      {},
      { ...task, key: 'k', store: { version, cursor, load, attach: async () => {} } },
    );
  assert.deepEqual(await ring('first.0'), { output: 'first.1' });
  assert.deepEqual(await ring('second.0'), { output: 'second.1' });
  assert.deepEqual(await ring('second.1', 'v'), { output: 'loaded.8' });
  assert.deepEqual(await ring('outdated.3', 'older'), { output: 'loaded.8' }); // the instance has the loaded version
  await assert.rejects(ring('', 'v'), /no cursor/);
});

test('the stop of a fake cluster ends a loop after its last event', async (t) => {
  const { rooms, room, cluster } = setUp(t);
  const updates = await rooms.watch('k');
  await room.say.start('a');
  await cluster.stop();
  const kinds = [];
  for await (const { kind } of updates) kinds.push(kind);
  assert.deepEqual(kinds, ['event']);
});

test("only the user's own call has a user, and its idempotency key belongs to the user", async (t) => {
  const { during, rooms, room, cluster } = setUp(t);
  const updates = await rooms.watch('k');
  const ended = new Gate();
  let afterwards: Promise<unknown> | undefined;
  during.run = async (self) => {
    self.timer('t').tellUser();
    afterwards = ended.opened.then(() => assert.throws(currentCall, /only during a call/));
    return [currentCall().user, await rooms.key('child').peek()];
  };
  during.peek = () => currentCall().user ?? 'nobody';
  assert.deepEqual(await cluster.asUser('ada', rooms, 'k').run(), ['ada', 'nobody']);
  ended.open();
  await afterwards;
  assert.equal(await cluster.asUser('bob', rooms, 'k').peek(), 'bob');
  for (const user of ['ada', 'ada', 'bob']) await cluster.asUser(user, rooms, 'k', { idempotencyKey: 'i' }).tellUser();
  await room.tellUser();
  assert.deepEqual(await takeValues(updates, 4), [null, 'ada', 'bob', null]);
});

test('a ticket of a fake cluster has readable claims', async (t) => {
  const { rooms, cluster } = setUp(t);
  const ticket = await rooms.createTicket(7, { user: 'ada', methods: ['tellUser'], ttl: '90s' });
  const claims = JSON.parse(Buffer.from(ticket.split('.')[1] ?? '', 'base64url').toString());
  const iat = Math.floor(cluster.now.getTime() / 1000);
  const rights = { methods: ['telluser'], watch: false };
  assert.deepEqual(claims, { class: 'room', key: '7', user: 'ada', ...rights, iat, exp: iat + 90 });
});

test('wrong options of tickets and watchers are refused with their names', async (t) => {
  const { app, rooms } = setUp(t);
  for (const [options, message] of [
    [{ user: undefined }, /user is undefined/],
    [{ user: '' }, /user is ''/],
    [{ user: 'é'.repeat(129) }, /user is/],
    [{ watch: false }, /allows nothing/],
    [{ methods: 'say' }, /methods is 'say'/],
    [{ methods: ['load'] }, /methods is 'load'/],
    [{ ttl: '0s' }, /ttl is '0s'/],
    [{ ttl: '1h1s' }, /ttl is '1h1s'/],
    [{ requestsPerSecond: 1001 }, /requestsPerSecond is 1001/],
    [{ maxArgumentBytes: 0 }, /maxArgumentBytes is 0/],
    [{ method: 'say' }, /method\b/],
  ] as [Loose, RegExp][]) {
    const creating = rooms.createTicket('k', { user: 'ada', watch: true, ...options });
    await assert.rejects(creating, { name: 'TypeError', message });
  }
  await assert.rejects(rooms.createTicket('k', undefined as Loose), /createTicket of Room/);
  await assert.rejects(rooms.createTicket('..', { user: 'ada', watch: true }), /key is '\.\.'/);
  class Plain extends Stateful {
    ping() {}
  }
  await assert.rejects(app.stateful(Plain).createTicket('k', { user: 'ada', watch: true }), /isn't stored/);
  await assert.rejects(rooms.watch(''), /key is ''/);
  await assert.rejects(rooms.watch('k', { after: 1 as Loose }), /after is 1/);
  await assert.rejects(rooms.watch('k', { text: true } as Loose), /text/);
});
