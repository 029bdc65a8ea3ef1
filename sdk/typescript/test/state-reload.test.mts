import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { test } from 'node:test';
import { inspect } from 'node:util';
import { z } from 'zod';
import { type Action, type Choose, captureWarnings, chooser, fail, type Loose, scripted } from './scripted.mjs';
import { Gate } from './support.mjs';

function generateJson(choose: Choose, depth = 2): unknown {
  const next = () => generateJson(choose, depth - 1);
  const leaf = () => choose([0, -0, 1.5, 2 ** 60, '', 'é', null, true, new Uint8Array([1])]);
  return depth === 0 ? leaf() : choose([leaf, () => [], () => [next(), next()], () => ({ z: next(), a: next() })])();
}

/** pickObject returns a list or an object inside the field `any`. */
function pickObject(choose: Choose, parent: Loose): Loose {
  const isObject = (value: unknown) => Object(value) === value && !ArrayBuffer.isView(value);
  const chosen = choose([parent, ...Object.values(parent).filter(isObject)]);
  return chosen === parent ? parent : pickObject(choose, chosen);
}

function put(choose: Choose, self: Loose, value: unknown): void {
  const target = pickObject(choose, self.state.any);
  if (Array.isArray(target)) target[choose(['push', 'unshift'] as const)](value);
  else target[choose(['z', 'a', '7', 'm'])] = value;
}

const defaultsOf = () => ({ any: {}, items: [], nested: { z: 0, a: 0 } });

const changes: Record<string, (choose: Choose, self: Loose) => unknown> = {
  'JSON values': (choose, self) => put(choose, self, generateJson(choose)),
  'one object in two places': (choose, self) => put(choose, self, pickObject(choose, self.state.any)),
  'undefined members': (choose, self) => put(choose, self, { a: undefined }),
  'frozen objects': (choose, self) =>
    put(choose, self, choose<Loose>([Object.freeze, Object.seal])(choose([[], { a: [] }]))),
  'objects without a prototype': (choose, self) => put(choose, self, Object.create(null)),
  getters: (choose, self) =>
    put(choose, self, {
      get size() {
        return Object.keys(this).length;
      },
    }),
  'hidden members': (choose, self) => put(choose, self, Object.defineProperty({}, 'a', { value: 1 })),
  'the order of fields': (choose, self) => Object.assign(self.state, { [choose(['y', 'b', '3'])]: 1 }),
  'the order of members': (choose, self) =>
    self.state.items.push(
      choose([
        { a: 1, z: 2 },
        { z: 1, a: 2 },
      ]),
    ),
  deletions: (choose, self) => delete choose([self.state.nested, self.state.any, self.state])[choose(['z', 'a', 'y'])],
  'a reset': (_, self) => Object.assign(self, { state: defaultsOf() }),
  destroy: (_, self) => self.destroy(),
};

const Pair = z.object({ z: z.number().optional(), a: z.number().optional() });
const Schema = z.looseObject({
  any: z.any().default(() => ({})),
  items: z.array(Pair).default([]),
  nested: Pair.default({ z: 0, a: 0 }),
});

/** play makes generated calls of two keys, and returns all that the calls and readers have seen. */
async function play(seed: number, kinds: string[], reloads: boolean): Promise<string[]> {
  const choose = chooser(seed);
  const { run, peek, read, carts, cluster } = scripted(seed % 2 ? defaultsOf() : Schema);
  const history: string[] = [];
  const show = (value: unknown) => inspect(value, { depth: null, showHidden: true, breakLength: Infinity });
  await cluster.setState(carts, 'ann', { any: { a: generateJson(choose) } });
  for (let step = 0; step < 16; step++) {
    const key = choose(['ann', 'ann', 'bob']);
    const change: Action = (self) => changes[choose([...kinds, 'JSON values'])]?.(choose, self);
    const actions = choose([[], [change], [change], [change, change], [change, fail]]);
    const call = choose([run, run, run, run, peek])(key, (self) => {
      history.push(show(self.state));
      for (const action of actions) action(self);
    });
    history.push(await call.catch(({ code }) => code), show(await read(key)));
    if (reloads) await cluster.release(carts, key);
  }
  return [...history, ...cluster.errors];
}

for (const kinds of [...Object.keys(changes).map((kind) => [kind]), Object.keys(changes)]) {
  test(`a key behaves the same with and without reloads: ${kinds[1] ? 'all changes' : kinds}`, async (t) => {
    captureWarnings(t);
    const seeds = Number(process.env.SEEDS ?? (kinds[1] ? 20 : 4));
    for (let seed = 1; seed <= seeds; seed++) {
      assert.deepEqual([seed, ...(await play(seed, kinds, false))], [seed, ...(await play(seed, kinds, true))]);
    }
  });
}

test('an object in two places is refused', async () => {
  const { run, read } = scripted({ backup: [], lines: [] });
  await assert.rejects(
    run('k', ({ state }) => (state.backup = state.lines)),
    { code: 'limpet.bad_state', reason: /state\.backup and state\.lines are one object.*structuredClone/ },
  );
  await run('k', ({ state }) => state.lines.push('a'));
  assert.deepEqual(await read('k'), { backup: [], lines: ['a'] });
});

test('the getters and missing prototypes of the defaults survive a reload and a spread', async (t) => {
  const warnings = captureWarnings(t);
  const { run, peek, stored, carts, cluster } = scripted({
    counts: Object.create(null),
    get total() {
      return Object.values<number>(this.counts).reduce((sum, count) => sum + count, 0);
    },
  });
  const count =
    (word: string): Action =>
    ({ state }) => {
      state.counts[word] = (state.counts[word] ?? 0) + 1;
      return state.total;
    };
  await cluster.setState(carts, 'k', { counts: { a: 1 }, total: 0 });
  assert.deepEqual([await peek('k', ({ state }) => state.total), await run('k', count('constructor'))], [1, 2]);
  await run('k', (self) => (self.state = { ...self.state, counts: { ...self.state.counts } }));
  assert.equal(await run('k', count('toString')), 3);
  cluster.killWorker();
  assert.equal(await run('k', count('valueOf')), 4);
  assert.deepEqual([(await stored('k')).total, warnings, cluster.errors], [4, [], []]);
});

test('Object.assign resets a state whose defaults have a getter', async () => {
  const initial = {
    count: 0,
    get twice() {
      return this.count * 2;
    },
  };
  const { run } = scripted(initial);
  const reset: Action = ({ state }) => [Object.assign(state, initial), state.count++, state.twice][2];
  assert.equal(await run('k', reset), 2);
  await run('k', (self) => (self.state = { ...initial }));
  assert.equal(await run('k', reset), 2);
});

test("a getter in the defaults that doesn't read its object is the default of an ordinary field", async () => {
  const { run, carts, cluster } = scripted({
    get limit() {
      return 'this'.length;
    },
  });
  await run('k', ({ state }) => state.limit++);
  await cluster.release(carts, 'k');
  assert.equal(await run('k', ({ state }) => state.limit), 5);
});

test("a trait that JSON can't hold, and the defaults don't declare, is refused", async () => {
  const { run, read } = scripted({});
  for (const [item, problem] of [
    [Object.create(null), 'lacks a prototype'],
    [Object.defineProperty({}, 'total', { get: () => 1, enumerable: true, configurable: true }), 'total is a getter'],
    [Object.defineProperty({}, 'a', { value: 1 }), 'hidden'],
    [new Proxy([], {}), 'Proxy'],
    [Object.seal({ a: 1 }), 'sealed'],
  ]) {
    await assert.rejects(
      run('k', ({ state }) => void Object.assign(state, { item })),
      { code: 'limpet.bad_state', reason: new RegExp(`state\\.item.*${problem}.*\`this\\.state\\.item = `) },
    );
  }
  assert.equal(await read('k'), undefined);
});

test('a generated default of a stored item stays the same', async () => {
  let day = 1;
  for (const generate of [randomUUID, () => `day ${day}`]) {
    const items = z.array(z.object({ id: z.string().default(generate) })).default([]);
    const { run, peek, stored, carts, cluster } = scripted(z.object({ items, count: z.number().default(0) }));
    await cluster.setState(carts, 'k', { items: [{ unknown: 1 }] });
    const idOf: Action = ({ state }) => state.items[0].id;
    const id = await run('k', idOf);
    assert.deepEqual([await peek('k', idOf), await run('k', idOf)], [id, id]);
    await run('k', ({ state }) => state.count++);
    day++;
    cluster.killWorker();
    assert.deepEqual([await peek('k', idOf), (await stored('k')).items], [id, [{ unknown: 1, id }]]);
  }
});

test("a shared call can't read a generated default that is not stored yet", async () => {
  const { run, peek, carts, cluster } = scripted(
    z.object({ id: z.string().default(randomUUID), n: z.number().default(0) }),
  );
  for (const key of ['called', 'old']) await cluster.setState(carts, key, { n: 1 });
  await run('called', () => {});
  await cluster.release(carts, 'called');
  for (const key of ['new', 'called']) await peek(key, ({ state }) => state.id);
  assert.equal(await peek('old', ({ state }) => state.n), 1);
  for (const read of [({ state }) => state.id, ({ state }) => ({ ...state })] as Action[]) {
    await assert.rejects(peek('old', read), { code: 'limpet.bad_state', reason: /state\.id of Cart .old./ });
  }
  assert.equal(await run('old', ({ state }) => state.id), await peek('old', ({ state }) => state.id));
});

test("a listener that load has added sees the running method's changes, but can't make any", async () => {
  const source = new EventEmitter();
  const listen: Action = async (self) => {
    for (;;) {
      const [action, answer] = await once(source, 'ask');
      answer(action(self));
    }
  };
  const ask = (action: Action) => new Promise((resolve) => source.emit('ask', action, resolve));
  const { run } = scripted({ count: 0 }, listen);
  const countOf: Action = (self) => self.state.count;
  await run('k', async ({ state }) => {
    for (state.count of [1, 2]) assert.equal(await ask(countOf), state.count);
  });
  const change = run('k', (self) => Promise.all([self.state.count++, ask((same) => same.state.count++)]));
  await assert.rejects(change, { code: 'limpet.bad_state', reason: /state\.count/ });
  assert.equal(await ask(countOf), 2);
});

test("work that has outlived its method doesn't see the changes of a running method", async () => {
  const { run } = scripted({ count: 0 });
  const gate = new Gate();
  await run('k', (self) => void Object.assign(self, { late: gate.opened.then(() => self.state.count) }));
  assert.equal(await run('k', (self) => [self.state.count++, gate.open(), self.late][2]), 0);
});

test('a stored text is no number, and stays stored', async () => {
  for (const option of [{ zip: 0 }, z.object({ zip: z.number().default(0) })]) {
    const { run, stored, carts, cluster } = scripted(option);
    await cluster.setState(carts, 'k', { zip: '00501' });
    await assert.rejects(run('k', fail), { code: 'limpet.bad_state', reason: /state\.zip.*add one with a new name/ });
    assert.deepEqual(await stored('k'), { zip: '00501' });
  }
});

test('an infinite default is refused when the class is declared', () => {
  for (const state of [{ best: Infinity }, z.object({ best: z.number().default(Infinity) })]) {
    assert.throws(() => scripted(state), /state\.best is Infinity/);
  }
});
