// tests/libraries/contract/test_lists.py has the behaviour that all libraries share.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { inspect } from 'node:util';
import { App, JsonItem, type Schema, Stateful, Stored, StoredList } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { ClusterItemStore } from '../dist/cluster/item-store.js';
import { readListPage } from '../dist/list-page.js';
import { ItemCodec } from '../dist/state/item-codec.js';
import { ListChanges } from '../dist/state/list-changes.js';
import { createLists } from '../dist/state/list-version.js';
import { FakeStore } from '../dist/testing/fake-store.js';
import { RpcError } from '../dist/wire/connection.js';
import { fail, type Loose } from './scripted.mjs';

type Action = (list: Loose, self: Loose) => unknown;

const badState = (reason: RegExp) => ({ code: 'limpet.bad_state', reason });
const numbers = (length: number) => Array.from({ length }, (_, index) => index);

async function collect(list: AsyncIterable<unknown>): Promise<unknown[]> {
  const items = [];
  for await (const item of list) items.push(item);
  return items;
}

/** setUp starts a class with one list. `loads` records each request for items as START+LIMIT. */
function setUp(t: TestContext, schema?: Schema) {
  const during: Record<string, Action> = {};
  class Chat extends Stored<object> {
    lines = new StoredList<unknown>();
    override rollback() {
      return during.rollback?.(this.lines, this);
    }
    override close() {
      return during.close?.(this.lines, this);
    }
    run() {
      return during.run?.(this.lines, this);
    }
    peek() {
      return this.lines.last(50);
    }
  }
  const loads: string[] = [];
  const { itemStoreFor } = FakeStore.prototype;
  t.mock.method(
    FakeStore.prototype,
    'itemStoreFor',
    function (this: FakeStore, ...args: Parameters<typeof itemStoreFor>) {
      const store = itemStoreFor.apply(this, args);
      const load: typeof store.load = (request) => {
        loads.push(`${request.start}+${request.limit}`);
        return store.load(request);
      };
      return { ...store, load };
    },
  );
  const app = new App();
  const lists = schema ? { lines: schema } : {};
  const chats = app.stateful(Chat, { state: {}, lists, methods: { peek: { shared: true } } });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  const run = (action: Action) => {
    during.run = action;
    return chats.key('k').run();
  };
  const stored = async () => (await chats.readList('k', 'lines')).items;
  return { chats, cluster, during, loads, run, stored, release: () => cluster.release(chats, 'k') };
}

test('items are exact copies', async (t) => {
  const { run, stored } = setUp(t);
  const values = () => [{ tags: ['a'] }, null, -0, 2 ** 60, '', Uint8Array.of(255), Buffer.from('b')];
  await run(async (list) => {
    const given: Loose[] = values();
    list.extend(given);
    given[0].tags.push('later');
    (await list.read(0, 1))[0].tags.push('read');
    assert.deepEqual(await collect(list), values());
  });
  assert.deepEqual(await stored(), values());
});

test('a value that would change is refused with its place, and extend adds nothing', async (t) => {
  const { run, stored } = setUp(t);
  await run((list) => {
    list.append('kept');
    for (const value of [new Date(), new Map(), Number.NaN, 1n, undefined, '\ud800', Promise.resolve(), list]) {
      assert.throws(() => list.extend([1, { at: [value] }]), { code: 'limpet.bad_state', message: /lines\.2\.at\.0 / });
    }
    function* endless() {
      for (;;) yield 'x'.repeat(1000);
    }
    assert.throws(() => list.extend(endless()), { code: 'limpet.state_limit', message: /several calls/ });
    assert.throws(() => list.append('x'.repeat(3 << 20)), { code: 'limpet.state_limit', message: /split the item/ });
  });
  assert.deepEqual(await stored(), ['kept']);
  assert.throws(() => new ItemCodec('ids', 'T', undefined).decode('9007199254740993', 4), /ids\.4 is 9007199254740993/);
});

test('a schema checks new items, and completes old items', async (t) => {
  let schema: Schema = z.unknown();
  const { chats, run, stored } = setUp(t, {
    '~standard': { validate: (value) => schema['~standard'].validate(value) },
  });
  await run((list) => list.extend([{ text: 7 }, { text: 'old', gone: 1 }]));
  schema = z.strictObject({ text: z.string().trim(), seen: z.object({ by: z.array(z.string()) }).default({ by: [] }) });
  const seen = { by: [] };
  await run(async (list) => (await list.last(1))[0].seen.by.push('in a copy'));
  await run((list) => list.append({ seen, text: 'new' }));
  const want = ['old', 'new'].map((text) => ({ text, seen }));
  assert.deepEqual(await run((list) => list.last(2)), want);
  assert.deepEqual((await chats.readList('k', 'lines', { start: 1 })).items, want);
  await assert.rejects(run(collect), badState(/lines\.0\.text/));
  await assert.rejects(stored(), { name: 'StateError', message: /lines\.0\.text/ });
  for (const item of [{ text: 1 }, { text: ' padded' }, { text: '', extra: 1 }]) {
    await assert.rejects(
      run((list) => list.append({ ...item, seen })),
      badState(/lines\.3\.(text|extra)/),
    );
  }
});

test('a reader can get the items that do not fit as JSON, and pop leaves them', async (t) => {
  let schema: Schema = z.unknown();
  const { chats, run, stored } = setUp(t, {
    '~standard': { validate: (value) => schema['~standard'].validate(value) },
  });
  await run((list) => list.extend(['a', { old: true }]));
  schema = z.string();
  const describe = (item: unknown) => (item instanceof JsonItem ? [item.value, item.position, item.error.code] : item);
  const want = ['a', [{ old: true }, 1, 'limpet.bad_state']];
  await run(async (list) => {
    await assert.rejects(list.pop(), /lines\.orJson\(\).*lines\.truncate\(1\)/);
    const view = list.orJson();
    for (const items of [view.last(5), view.read(0, 5), collect(view)])
      assert.deepEqual((await items).map(describe), want);
  });
  assert.deepEqual((await chats.readList('k', 'lines', { orJson: true })).items.map(describe), want);
  await run((list) => list.truncate(1));
  assert.deepEqual(await stored(), ['a']);
});

test('a cut changes the generation only if it removes committed items, and keeps the cache', async (t) => {
  const { chats, run, stored, loads } = setUp(t);
  const generation = async () => (await chats.readList('k', 'lines')).generation;
  await run((list) => list.extend(numbers(5)));
  const first = await generation();
  await run(async (list) => {
    for (const length of [-1, 1.5, undefined]) assert.throws(() => list.truncate(length), TypeError);
    for (let i = 0; i < 3; i++) {
      list.append('x'.repeat(2 << 20));
      await list.pop();
    }
    list.truncate(9);
  });
  assert.equal(await generation(), first);
  await run(async (list) => {
    list.append('cut');
    const before = collect(list);
    list.truncate(3);
    list.append('new');
    assert.deepEqual(await before, [...numbers(5), 'cut']);
  });
  assert.notEqual(await generation(), first);
  assert.deepEqual([await run(collect), await stored(), loads], [[0, 1, 2, 'new'], [0, 1, 2, 'new'], []]);
});

test('parallel pops return different items, and lose no append', async (t) => {
  const { run, stored, release, loads } = setUp(t);
  await run((list) => list.extend(numbers(5)));
  await release();
  await run(async (list) => {
    assert.deepEqual(await Promise.all([list.pop(), list.pop()]), [4, 3]);
    const popping = list.pop();
    list.append('new');
    assert.deepEqual([await popping, await list.last(9)], [2, [0, 1, 'new']]);
  });
  assert.deepEqual(
    [await run(collect), loads],
    [
      [0, 1, 'new'],
      ['4+1', '3+1', '2+1', '0+2'],
    ],
  );
  await run(async (list) => {
    const popping = list.pop();
    list.clear();
    assert.equal(await popping, undefined);
  });
  assert.deepEqual(await stored(), []);
});

test('a read after a cut does not put the new items into the cache of the committed list', async (t) => {
  const { run, release } = setUp(t);
  await run((list) => list.extend(numbers(3)));
  await release();
  await assert.rejects(
    run(async (list) => {
      list.truncate(1);
      list.extend(['a', 'b']);
      await list.last(3);
      fail();
    }),
  );
  assert.deepEqual(await run(collect), numbers(3));
});

test('the habits of arrays fail, and lose nothing', async (t) => {
  const { run, stored } = setUp(t);
  await run((list) => list.append(inspect(list)));
  const cases: [Action, RegExp][] = [
    [(list) => list[list.length - 1], /no index \[0\]/],
    [(list) => Reflect.set(list, 1, 'x'), /no index \[1\]/],
    [(list) => Object.assign(list, { length: 0 }), /use clear/],
    [(list) => [...list], /for await/],
    [(list) => list.push('x'), /use append/],
    [(list) => list.append('x', 'y'), /extend/],
    [(list) => list.extend('xy'), /append/],
    [(list) => list.extend({ text: 'x' }), /append/],
    [(list) => list.last(1.5), /lines\.last: n is 1\.5/],
    [(list) => list.read(0), /limit is undefined/],
    [(list) => ({ list }), /last\(n\)/],
    [(list, self) => void Object.assign(self.state, { list }), /state\.list is an instance of StoredList/],
    [(_, self) => Reflect.set(self, 'lines', []), /can't be replaced/],
  ];
  for (const [action, reason] of cases) await assert.rejects(run(action), { reason });
  assert.deepEqual(await stored(), ['StoredList {}']);
});

test('commits and reads of the tail fill the cache, up to its limits', async (t) => {
  const { chats, loads, run, release } = setUp(t);
  const loadsOf = async (action: Action) => {
    await run(action);
    return loads.splice(0).join();
  };
  await run((list) => list.extend(numbers(1200)));
  assert.equal(await loadsOf((list) => list.last(1001)), '199+1');
  await release();
  assert.equal(await loadsOf((list) => list.append(list.length)), '');
  assert.equal(await loadsOf(collect), '0+1000,1000+200');
  assert.equal(await loadsOf((list) => list.read(5, 5)), '5+5');
  assert.equal(await loadsOf((list) => Promise.all([list.last(20), list.last(50)])), '1181+19,1151+49');
  await assert.rejects(run(fail));
  assert.deepEqual(await chats.key('k').peek(), numbers(1201).slice(-50));
  assert.equal(await loadsOf((list) => list.last(50)), '');
  await run((list) => list.extend(Array(3).fill('é'.repeat(50_000))));
  assert.equal(await loadsOf((list) => list.last(3)), '1201+1');
});

test('rollback and close read only items that have counted', async (t) => {
  const { chats, cluster, during, run, release } = setUp(t);
  const seen: unknown[] = [];
  during.rollback = during.close = async (list) => {
    assert.throws(() => list.clear(), /no hook/);
    seen.push(await list.last(5).catch((error: Error) => error.name));
  };
  await run((list) => list.append(1));
  await release();
  await assert.rejects(run((list) => [list.append(2), fail()]));
  const overLimit = run((list, self) => {
    list.append(3);
    for (const number of numbers(17)) self.timer(`t${number}`).run(); // only the cluster counts timers
  });
  await assert.rejects(overLimit, { code: 'limpet.state_limit' });
  await release();
  await run(() => {});
  await cluster.delete(chats, 'k');
  assert.deepEqual([seen, cluster.errors], [[[1], [1], [1], 'NonRetryableError'], []]);
});

test('an append after destroy stores random defaults', async (t) => {
  class Thing extends Stored<{ id: number }> {
    ids = new StoredList<number>();
    reset(appends: boolean) {
      this.destroy();
      if (appends) this.ids.append(this.state.id);
      return this.state;
    }
  }
  const app = new App();
  const things = app.stateful(Thing, { state: z.object({ id: z.number().default(Math.random) }) });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  assert.deepEqual(await things.key('k').reset(true), await things.readState('k'));
  await things.key('k').reset(false);
  assert.equal(await things.readState('k'), undefined);
});

test('an iterator ends with its method', async (t) => {
  const { chats, cluster, run } = setUp(t);
  let iterator: Loose;
  await run((list) => {
    list.extend([1, 2]);
    iterator = list[Symbol.asyncIterator]();
    return iterator.next();
  });
  await assert.rejects(
    run(() => iterator.next()),
    /readList/,
  );
  assert.throws(() => cluster.instance(chats, 'k')?.lines.length, /readList/);
});

test('a subclass inherits lists and their schemas', async (t) => {
  class Base extends Stored<object> {
    lines = new StoredList<string>();
    protected notes = new StoredList<string>();
    say(text: string) {
      for (const list of [this.lines, this.notes]) list.append(text);
      return this.notes.last(5);
    }
  }
  class Child extends Base {
    override notes = new StoredList<string>();
  }
  const app = new App();
  app.stateful(Base, { state: {}, lists: { lines: z.string().max(1) } });
  const children = app.stateful(Child, { state: {} });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  await children.key('k').say('a');
  assert.deepEqual(await children.key('k').say('b'), ['a', 'b']);
  assert.deepEqual(await children.key('other').say('c'), ['c']);
  await assert.rejects(children.key('k').say('long'), badState(/lines\.2/));
});

test('wrong declarations fail the first call', async () => {
  const twice = new StoredList();
  const many = Object.fromEntries(numbers(17).map((number) => [`list${number}`, new StoredList()]));
  const cases: [base: Loose, fields: object, options: object, RegExp][] = [
    [Stored, {}, { state: {} }, /can't begin with #/],
    [Stored, many, { state: {} }, /17 stored lists/],
    [Stored, { a: twice, b: twice }, { state: {} }, /Thing\.b is also in another field/],
    [Stored, { ['é'.repeat(129)]: new StoredList() }, { state: {} }, /256 bytes/],
    [Stored, {}, { state: {}, lists: { typo: z.string() } }, /'typo'/],
    [Stateful, { lines: new StoredList() }, {}, /extend Stored/],
  ];
  for (const [base, fields, options, reason] of cases) {
    class Thing extends base {
      #hidden = new StoredList();
      constructor() {
        super();
        Object.assign(this, fields);
      }
      go() {
        this.#hidden.append(1);
      }
    }
    const app = new App();
    assert.throws(() => app.stateful(Thing as Loose, { lists: { lines: [] } }), /Standard Schema/);
    const things: Loose = app.stateful(Thing as Loose, options);
    const cluster = new FakeCluster(app);
    await assert.rejects(things.key('k').go(), { reason });
    await cluster.stop();
  }
  assert.throws(() => Reflect.construct(StoredList, [z.string()]), /option lists/);
});

test('stored lists that the class lacks stay, and count towards the limit', () => {
  const heads = numbers(16).map((number) => ({ name: `old${number}`, generation: 'g', length: 1 }));
  const changes = new ListChanges('T', createLists(heads));
  assert.throws(() => changes.add('new', ['1'], 1), { code: 'limpet.state_limit' });
  changes.truncate('old0', 0);
  changes.add('new', ['1'], 1);
  assert.deepEqual([changes.encode().map(({ name }) => name), changes.apply('v').size], [['old0', 'new'], 16]);
});

test('readList begins again if the generation changes between short pages', async () => {
  const generations = [...'abbb'];
  const page = await readListPage(
    { listSchemas: new Map() } as Loose,
    'k',
    'lines',
    { start: 1 },
    async ({ start }) => {
      const generation = generations.shift() ?? assert.fail();
      return { items: [`"${generation}${start}"`], length: 3, generation };
    },
  );
  assert.deepEqual(page, { items: ['b1', 'b2'], length: 3, generation: 'b' });
});

test('the refusal of a node becomes a public error', async () => {
  const nodes: Loose = { call: () => Promise.reject(new RpcError('FAILED_PRECONDITION', 'no')) };
  const store = new ClusterItemStore(nodes, {} as Loose, new AbortController().signal, fail);
  const want = { name: 'ClusterError', status: 409, message: /'lines'/ };
  await assert.rejects(store.load({ list: 'lines', generation: 'g', start: 0, limit: 1 }), want);
});
