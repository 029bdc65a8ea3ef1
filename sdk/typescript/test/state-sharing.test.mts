// biome-ignore-all lint/suspicious/noAssignInExpressions: a list of expressions is the body of a method
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { App, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { z as zod3 } from 'zod/v3';
import { addRunning, runningStates } from '../dist/state/running-states.js';
import { type Action, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

const refusal = { code: 'limpet.bad_state', reason: /state\.lines.* is an object that another key has had/ };
const add =
  (line: string): Action =>
  (self) =>
    self.state.lines.push(line);
const take =
  (list: unknown[], ...lines: string[]): Action =>
  (self) =>
    (self.state.lines = list).push(...lines);
const linesOf: Action = (self) => self.state.lines;

/** begin starts a call that runs an action and waits. The result lets the call end with a second action. */
async function begin(run: (key: string, action: Action) => Promise<unknown>, key: string, first: Action) {
  const [started, gate] = [new Gate(), new Gate()];
  let second: Action | undefined;
  const call = run(key, async (self) => {
    first(self);
    started.open();
    await gate.opened;
    return second?.(self);
  });
  await started.opened;
  return (action?: Action) => {
    second = action;
    gate.open();
    return call;
  };
}

test('the error names the field and shows the copy, but not the other key', async () => {
  const { run } = scripted({ lines: [] });
  const lamp = { price: 1 };
  await run('ann', (self) => self.state.lines.push(lamp));
  await assert.rejects(
    run('bob', (self) => self.state.lines.push(lamp)),
    {
      reason:
        "state.lines.0 of Cart 'bob' is an object that another key has had too; nothing is stored. " +
        'Copy the global object before you change it, as in `this.state.lines[0] = structuredClone(ORIGINAL)`. ' +
        "A copy after the change would contain other keys' data",
    },
  );
});

const resets: Record<string, (self: Loose, initial: Loose) => unknown> = {
  'a spread': (self, initial) => (self.state = { ...initial }),
  'the object itself': (self, initial) => (self.state = initial),
  'a field': (self, initial) => (self.state.lines = initial.lines),
  'Object.assign': (self, initial) => Object.assign(self.state, initial),
};
for (const [name, reset] of Object.entries(resets)) {
  test(`a reset to the defaults by ${name} is refused, and changes no key's defaults`, async () => {
    const initial = { lines: [] };
    const { run, read } = scripted(initial);
    await assert.rejects(
      run('ann', (self) => [reset(self, initial), add('a')(self)]),
      { code: 'limpet.bad_state', reason: /a class's defaults have.*structuredClone/ },
    );
    await run('bob', add('b'));
    assert.deepEqual([await read('ann'), await read('bob')], [undefined, { lines: ['b'] }]);
  });

  test(`a reset to another constant by ${name} is refused for the second key`, async () => {
    const initial = { lines: [] };
    const { run } = scripted({ lines: [] });
    await run('ann', (self) => reset(self, initial));
    await assert.rejects(
      run('bob', (self) => reset(self, initial)),
      { code: 'limpet.bad_state' },
    );
  });
}

const schemas: Record<string, (empty: string[]) => unknown> = {
  'Zod 4': (empty) => z.object({ lines: z.array(z.string()).default(empty) }),
  'Zod 3': (empty) => zod3.object({ lines: zod3.array(zod3.string()).default(empty) }),
  'a function': (empty) => z.object({ lines: z.array(z.string()).default(() => [...empty]) }),
};
for (const [name, schemaOf] of Object.entries(schemas)) {
  test(`a list from which ${name} copies a default counts as a default`, async () => {
    const empty: string[] = [];
    const { run, carts, cluster } = scripted(schemaOf(empty));
    await assert.rejects(run('ann', take(empty)), { reason: /a class's defaults have/ });
    await run('bob', take([], 'b'));
    await assert.rejects(run('ann', take(empty, 'a')), { reason: /a class's defaults have/ });
    await assert.rejects(run('cat', linesOf), {
      code: 'limpet.bad_state',
      reason: /default of state\.lines has changed/,
    });
    await cluster.release(carts, 'bob');
    assert.deepEqual([await run('bob', linesOf), empty], [['b'], ['a']]);
  });
}

const withDefault = (empty: string[]) =>
  z.object({ lines: z.array(z.string()).default(empty), other: z.any().optional() });
const misuses: Record<string, (keys: ReturnType<typeof scripted>, empty: string[]) => Promise<unknown>> = {
  'a field without a default': ({ run }, empty) => run('ann', (self) => (self.state.other ??= empty).push('a')),
  'an item': ({ run }, empty) => run('ann', (self) => (self.state.other = [{ empty }])[0]?.empty.push('a')),
  'a class with the same default': (_, empty) => scripted(withDefault(empty)).run('ann', take(empty, 'a')),
  'a class without a schema': (_, empty) => scripted({ lines: [] }).run('ann', take(empty, 'a')),
};
for (const [name, misuse] of Object.entries(misuses)) {
  test(`a schema's default carries no data of ${name} to a new key`, async () => {
    const empty: string[] = [];
    const keys = scripted(withDefault(empty));
    await assert.rejects(misuse(keys, empty), { reason: /a class's defaults have/ });
    await assert.rejects(keys.run('bob', linesOf), { reason: /default of state\.lines has changed/ });
  });
}

test('generated defaults stop no new key after a refusal, and a call uses up no generated number', async () => {
  const empty: string[] = [];
  let [count, now] = [0, 0];
  const meta = z.object({ at: z.number() }).default(() => ({ at: now }));
  const { run } = scripted(withDefault(empty).extend({ meta, number: z.number().default(() => ++count) }));
  await assert.rejects(run('ann', take(empty)), { reason: /a class's defaults have/ });
  now++;
  assert.deepEqual(await run('bob', (self) => self.state.meta), { at: 1 });
  const before = count;
  for (let call = 0; call < 3; call++) await run('bob', take([], 'b'));
  assert.equal(count, before);
});

test('an object stays with its key when it is frozen later', async () => {
  const [{ run }, list] = [scripted({ lines: [] }), []];
  await run('ann', take(list, 'a'));
  await run('ann', (self) => Object.freeze(self.state.lines));
  await assert.rejects(
    run('bob', (self) => (self.state.lines = list)),
    refusal,
  );
});

const pasts: Record<string, (keys: ReturnType<typeof scripted>, list: string[]) => Promise<unknown>> = {
  'has it': ({ run }, list) => run('ann', take(list, 'a')),
  'has assigned it with equal content': ({ run }, list) => run('ann', take(list)),
  'has failed': ({ run }, list) => assert.rejects(run('ann', (self) => [take(list, 'a')(self), fail()])),
  'has left a state that JSON cannot hold': ({ run }, list) =>
    assert.rejects(run('ann', (self) => [take(list, 'a')(self), (self.state.loop = self.state)])),
  'has been cancelled': async ({ carts, register }, list) => {
    const started = new Gate();
    const call = await carts.key('ann').run.start(
      register((self) => {
        take(list, 'a')(self);
        return new Promise((resolve) => [self.signal.addEventListener('abort', resolve), started.open()]);
      }),
    );
    await started.opened;
    await call.cancel();
    await settle();
  },
  'has removed it': async ({ run }, list) => [await run('ann', take(list, 'a')), await run('ann', take([]))],
  'has left': async ({ run, carts, cluster }, list) => [
    await run('ann', take(list)),
    await cluster.release(carts, 'ann'),
  ],
  'has destroyed itself': ({ run }, list) => run('ann', (self) => [take(list, 'a')(self), self.destroy(), 0][2]),
  'has assigned it in a shared method': ({ peek }, list) => assert.rejects(peek('ann', take(list, 'a'))),
  'belongs to another class': (_, list) => scripted({ lines: [] }).run('bob', take(list, 'a')),
};
for (const [past, prepare] of Object.entries(pasts)) {
  test(`an object can't be taken after a key that ${past}`, async () => {
    const [keys, list] = [scripted({ lines: [] }), []];
    await prepare(keys, list);
    await assert.rejects(keys.run('bob', take(list, 'b')), refusal);
    assert.deepEqual([await keys.read('bob'), await keys.run('bob', linesOf)], [undefined, []]);
  });
}

test('long keys with the same beginning are different keys', async () => {
  const [{ run }, list] = [scripted({ lines: [] }), []];
  await run(`${'k'.repeat(250)}1`, take(list));
  await assert.rejects(run(`${'k'.repeat(250)}2`, take(list)), refusal);
});

test('the same key takes its own object again, also after it has left', async () => {
  const [{ run, read, carts, cluster }, list] = [scripted({ lines: [] }), []];
  await run('ann', take(list, 'a'));
  await cluster.release(carts, 'ann');
  await run('ann', take(list, 'b'));
  assert.deepEqual(await read('ann'), { lines: ['a', 'b'] });
});

test('an assignment in load counts', async () => {
  const list: string[] = [];
  const { run, peek, read } = scripted({ lines: [] }, take(list));
  await peek('ann', linesOf);
  await assert.rejects(run('bob', linesOf), refusal);
  await run('ann', add('a'));
  assert.deepEqual([await read('ann'), list], [{ lines: ['a'] }, []]);
});

test('a decoded object that has escaped belongs to its key', async () => {
  const { run, peek, read, cluster } = scripted({ lines: [] });
  const escaped: string[][] = [];
  const leak: Action = (self) => escaped.push(self.state.lines);
  await run('ann', (self) => [add('a')(self), leak(self)]);
  await peek('ann', leak);
  await run('ann', (self) => void settle().then(() => leak(self)));
  await settle().then(settle);
  assert.equal(escaped.length, 3);
  for (const list of escaped) await assert.rejects(run('bob', take(list)), refusal);
  await assert.rejects(run('bob', take(escaped[0] as string[], 'b')), refusal);
  await run('ann', add('a2'));
  assert.deepEqual([await read('ann'), escaped[0], cluster.errors], [{ lines: ['a', 'a2'] }, ['a', 'b'], []]);
});

test('the first key continues with a copy, and its hook rollback runs before its next call', async () => {
  const list: string[] = [];
  class Cart extends Stored<{ lines: string[] }> {
    #lines = this.state.lines;
    override rollback() {
      this.#lines = this.state.lines;
    }
    begin() {
      this.#lines = this.state.lines = list;
      this.add();
    }
    add() {
      this.#lines.push(this.key);
    }
  }
  const app = new App();
  const carts = app.stateful(Cart, { state: { lines: [] } });
  const cluster = new FakeCluster(app);
  await carts.key('ann').begin();
  await assert.rejects(carts.key('bob').begin(), refusal);
  await carts.key('ann').add();
  assert.deepEqual(
    [await carts.readState('ann'), list, cluster.errors],
    [{ lines: ['ann', 'ann'] }, ['ann', 'bob'], []],
  );
  await assert.rejects(carts.key('ann').begin(), refusal);
});

test("a key that returns first doesn't store the item of a waiting key", async () => {
  const [{ run, read }, list] = [scripted({ lines: [] }), []];
  const endBob = await begin(run, 'bob', take(list, 'b'));
  await assert.rejects(run('ann', take(list, 'a')), refusal);
  await assert.rejects(
    endBob((self) => (self.state.lines = [...self.state.lines])),
    refusal,
  );
  assert.deepEqual([await read('ann'), await read('bob')], [undefined, undefined]);
});

const lateChanges: Record<string, (state: Loose, list: string[]) => unknown> = {
  'replaces an object': (state, list) => (state.lines = list),
  'replaces a text': (state, list) => (state.items[0].text = list),
  'becomes a new member': (state, list) => (state.items[1].extra = { list }),
  'becomes the first item': (state, list) => state.items.unshift(list),
  'goes into an object of this call': (state, list) => state.items[2].push(list),
  'goes beside a getter': (state, list) => (state.sums.list = list),
  'goes behind a new getter that throws': (state, list) => {
    Object.defineProperty(state.items[1], 'total', { enumerable: true, get: () => assert.fail() }).list = list;
  },
};
for (const [name, change] of Object.entries(lateChanges)) {
  // The listener runs in the context of the test, and doesn't read `this.state`. So nothing shows that an earlier scan is outdated.
  test(`a second scan finds an object that ${name} in a listener of a waiting call`, async () => {
    const sums = {
      get total() {
        return Object.keys(this).length;
      },
    };
    const [{ run }, list] = [scripted({ lines: [], items: [{ text: '' }, {}], sums }), ['b']];
    let listener = () => {};
    const endBob = await begin(run, 'bob', ({ state }) => {
      state.items.push([]);
      listener = () => void change(state, list);
    });
    await run('ann', take([], 'a'));
    listener();
    await assert.rejects(run('ann', take(list, 'a')), refusal);
    await assert.rejects(endBob(), { code: 'limpet.bad_state' });
  });
}

for (const isBobWaiting of [true, false]) {
  test(`a running call doesn't store what a ${isBobWaiting ? 'waiting' : 'refused'} key has written`, async () => {
    const { run, read } = scripted({ lines: [] });
    let escaped: string[] = [];
    const endAnn = await begin(run, 'ann', (self) => (escaped = self.state.lines));
    const endBob = await begin(run, 'bob', take(escaped, 'b'));
    if (!isBobWaiting) await assert.rejects(endBob(), refusal);
    await assert.rejects(
      endAnn((self) => (self.state.lines = [...self.state.lines, 'a'])),
      refusal,
    );
    await run('ann', add('a2'));
    await assert.rejects(endBob(), refusal);
    assert.deepEqual(await read('ann'), { lines: ['a2'] });
  });
}

test("the first key's next call works while the second key is still waiting", async () => {
  const [{ run, read, cluster }, list] = [scripted({ lines: [] }), []];
  await run('ann', take(list, 'a'));
  const endBob = await begin(run, 'bob', take(list, 'b'));
  await run('ann', add('a2'));
  await assert.rejects(endBob(), refusal);
  assert.deepEqual([await read('ann'), cluster.errors], [{ lines: ['a', 'a2'] }, []]);
});

/** addSlowStates adds running states whose scans take 1 ms each of a mocked clock, and counts these scans. */
function addSlowStates(t: TestContext, count: number) {
  const [now, counts] = [performance.now(), { scans: 0 }];
  t.mock.method(performance, 'now', () => now + counts.scans);
  const states = Array.from({ length: count }, () => ({ claimNewObjects: () => void counts.scans++ }));
  states.forEach(addRunning);
  t.after(() => states.map((state) => runningStates.delete(state)));
  return counts;
}

test('commits share a scan, which blocks the loop only for its budget, and no call stays in it', async (t) => {
  const [{ run }, gate] = [scripted({ lines: [] }), new Gate()];
  const calls = Array.from({ length: 50 }, (_, key) =>
    run(`k${key}`, (self) => gate.opened.then(() => (key % 2 ? take([], 'a')(self) : fail()))),
  );
  await settle();
  const counts = addSlowStates(t, 100);
  let [isDone, longest] = [false, 0];
  void Promise.allSettled(calls).then(() => (isDone = true));
  gate.open();
  while (!isDone) {
    const before = counts.scans;
    await new Promise(setImmediate);
    longest = Math.max(longest, counts.scans - before);
  }
  assert.ok(counts.scans >= 100 && counts.scans <= 110 && longest <= 10, `${counts.scans} scans, ${longest} at once`);
  assert.equal(runningStates.size, 100);
});

test('a commit that waits for a scan is refused too', async (t) => {
  const [{ run }, list] = [scripted({ lines: [] }), []];
  addSlowStates(t, 30);
  const endBob = await begin(run, 'bob', take(list, 'b'));
  await assert.rejects(run('ann', take(list, 'a')), refusal);
  await assert.rejects(endBob(), refusal);
});

test('only a call that adds an object, or changes an assigned object, needs a scan', async (t) => {
  const { run } = scripted({ lines: [], count: 0 });
  const counts = addSlowStates(t, 1);
  const count: Action = (self) => self.state.count++;
  const scans = [];
  for (const action of [count, add('a'), take([]), count, add('b')])
    scans.push(await run('k', action).then(() => counts.scans));
  await run('k', (self) => (self.state.extra = []));
  await run('k', ({ state }) => [state.extra.push('c'), (state.text = state.extra.join()), delete state.extra]);
  assert.deepEqual([scans, counts.scans], [[0, 0, 1, 1, 2], 4]);
});

test('keys share a deeply frozen object, and each can change its own part of the state later', async () => {
  const { run, read } = scripted({ lines: [] });
  const plan = Object.freeze({ tags: Object.freeze(['new']) });
  for (const key of ['ann', 'bob']) await run(key, (self) => self.state.lines.push(plan, plan));
  await run('ann', (self) => self.state.lines[0].tags.push('a'));
  assert.deepEqual(await read('ann'), { lines: [{ tags: ['new', 'a'] }, plan] });
  assert.deepEqual(await read('bob'), { lines: [plan, plan] });
});

test('the mutable parts of a frozen object belong to one key', async () => {
  for (const part of [['new'], Buffer.from([1]), Uint8Array.of(1)]) {
    const { run } = scripted({ lines: [] });
    const template = Object.freeze({ inner: Object.freeze([part]) });
    await run('ann', (self) => self.state.lines.push(template));
    await assert.rejects(
      run('bob', (self) => self.state.lines.push(template)),
      refusal,
    );
  }
});

test('binary data counts by its memory', async () => {
  const { run, read } = scripted({ lines: [] });
  const bytes = Buffer.from([1, 2, 3, 4]);
  await run('ann', (self) => self.state.lines.push(bytes.subarray(0, 2)));
  await run('bob', (self) => self.state.lines.push(bytes.subarray(2)));
  await assert.rejects(
    run('cat', (self) => self.state.lines.push(bytes.subarray(1, 2).fill(9))),
    refusal,
  );
  await run('ann', add('a'));
  assert.deepEqual(await read('ann'), { lines: [Buffer.from([1, 2]), 'a'] });
});

test('a rollback and the discarding of a stray change never write into an assigned object', async () => {
  const { run, cluster } = scripted({ lines: [] });
  const [prices, names] = [[1], ['a']];
  await run('ann', take(prices));
  prices.push(2);
  assert.deepEqual([await run('ann', linesOf), prices, cluster.errors.length], [[1], [1, 2], 1]);
  await run('ann', take(names));
  await assert.rejects(run('ann', (self) => [add('b')(self), fail()]));
  assert.deepEqual([await run('ann', linesOf), names], [['a'], ['a', 'b']]);
});

test('references to decoded objects, and to unchanged assigned objects, survive a rollback', async () => {
  const { run, read } = scripted({ lines: [] }, (self) => (self.lines = self.state.lines));
  await run('k', (self) => self.lines.push((self.note = { text: '' })));
  await assert.rejects(run('k', (self) => [self.lines.push('x'), (self.state = {}), fail()]));
  await run('k', (self) => [self.lines.push('a'), (self.note.text = 'n')]);
  assert.deepEqual(await read('k'), { lines: [{ text: 'n' }, 'a'] });
});

test('a private field keeps reaching a new object in later calls', async () => {
  class Queue extends Stored<{ lines: string[] }> {
    #lines: string[] = [];
    reset() {
      this.#lines = [];
      this.state = { lines: this.#lines };
    }
    add(line: string) {
      this.#lines.push(line);
      this.state.lines.unshift(line);
    }
  }
  const app = new App();
  const queues = app.stateful(Queue, { state: { lines: [] } });
  new FakeCluster(app);
  await queues.key('k').reset();
  for (const line of ['a', 'b']) await queues.key('k').add(line);
  assert.deepEqual(await queues.readState('k'), { lines: ['b', 'a', 'a', 'b'] });
});

test("the record doesn't keep an object alive", async () => {
  setFlagsFromString('--expose-gc');
  const { run } = scripted({ lines: [] });
  let reference: WeakRef<object> | undefined;
  await run('ann', (self) => void (reference = new WeakRef((self.state.lines = ['a']))));
  for (const line of ['b', 'c']) await run('ann', take([line]));
  await settle();
  runInNewContext('gc')();
  assert.equal(reference?.deref(), undefined);
});

test("a Proxy that wraps its members doesn't hide a global in them", async () => {
  const reactive = (target: Loose): Loose =>
    new Proxy(target, { get: (one, name) => (typeof one[name] === 'object' ? reactive(one[name]) : one[name]) });
  const [{ run }, list] = [scripted({ lines: [] }), ['b']];
  await assert.rejects(
    run('bob', ({ state }) => void (state.cart = reactive({ list }))),
    { code: 'limpet.bad_state' },
  );
  await assert.rejects(run('ann', take(list, 'a')), refusal);
});
