import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';
import { z } from 'zod';
import { type Action, type Loose, scripted } from './scripted.mjs';

/** upgrade runs methods on the fields of older code, with a reload after each, and returns the stored fields. */
async function upgrade(option: unknown, fields: object, ...actions: Action[]): Promise<Loose> {
  const { run, stored, carts, cluster } = scripted(option);
  await cluster.setState(carts, 'k', fields);
  for (const action of actions) {
    await run('k', action);
    cluster.killWorker();
  }
  return stored('k');
}

const count = z.number().default(0);
const members = { total: count, other: count, id: z.string().default(randomUUID) };
const oldFirst = ({ old, ...rest }: Loose) => (old === undefined ? rest : { ...rest, total: old });
const renamings = {
  'a preprocessor that prefers the old name': z.preprocess(oldFirst, z.object(members)),
  'a preprocessor that prefers the new name': z.preprocess((x: Loose) => ({ total: x.old, ...x }), z.object(members)),
  'a preprocessor of a strict object': z.preprocess((x: Loose) => ({ total: x.old, ...x }), z.strictObject(members)),
  'a transform': z.object({ ...members, old: z.number().optional() }).transform(oldFirst),
};
const places: Record<string, [(inner: z.ZodType) => unknown, (value: object) => object, (state: Loose) => Loose]> = {
  'the state': [(inner) => inner, (value) => value, (state) => state],
  'an object': [(inner) => z.object({ a: inner.optional() }), (a) => ({ a }), (state) => state.a],
  'an item': [(inner) => z.object({ a: z.array(inner).default([]) }), (a) => ({ a: [{}, a] }), (state) => state.a[1]],
  'a large record': [
    (inner) => z.object({ a: z.record(z.string(), inner).default({}) }),
    (value) => ({ a: { ...Array(40).fill(value) } }),
    (state) => state.a[39],
  ],
};

for (const [way, inner] of Object.entries(renamings)) {
  for (const [place, [schemaOf, wrap, find]] of Object.entries(places)) {
    test(`${way} renames a member of ${place}, and unknown members stay`, async () => {
      for (const fields of [{ old: 5 }, { old: 0 }, { old: 5, total: 5 }]) {
        for (const name of ['total', 'other'] as const) {
          const stored = await upgrade(
            schemaOf(inner),
            wrap({ ...fields, unknown: 1 }),
            ({ state }) => find(state)[name]++,
          );
          const want = { total: fields.old, other: 0, unknown: 1, id: find(stored).id };
          want[name]++;
          assert.deepEqual(find(stored), want);
        }
      }
    });
  }
}

test('strict objects read removed members, but a method cannot add members', async () => {
  const Item = z.union([z.strictObject({ a: z.number() }), z.strictObject({ b: z.number() })]);
  const State = z.strictObject({ items: z.array(Item).default([]) });
  const stored = await upgrade(State, { gone: 1, items: [{ b: 1, gone: 2 }] }, ({ state }) => state.items[0].b++);
  assert.deepEqual(stored, { gone: 1, items: [{ b: 2, gone: 2 }] });
  await assert.rejects(
    upgrade(State, {}, ({ state }) => (state.typo = 1)),
    { reason: /state\.typo/ },
  );
});

test('a strict object reads removed members under a renamed field', async () => {
  const State = z.preprocess(oldFirst, z.object({ total: z.strictObject({ count }).optional() }));
  const stored = await upgrade(State, { old: { count: 1, gone: 1 }, unknown: 1 }, ({ state }) => state.total.count++);
  assert.deepEqual(stored, { total: { count: 2 }, unknown: 1 });
});

test('a changed item keeps its unknown members, and a new item gets none', async () => {
  const State = z.object({ items: z.array(z.object({ id: z.number().optional(), count })).default([]) });
  const items = [
    { count: 1, x: 'a' },
    { count: 1, x: 'b' },
    { id: 7, count: 1, x: 'c' },
  ];
  const stored = await upgrade(State, { items }, ({ state }) => {
    state.items[1].count++;
    state.items = [{ count: 9 }, { ...state.items[2], count: 3 }, state.items[1]];
  });
  assert.deepEqual(stored.items, [{ count: 9 }, { id: 7, count: 3, x: 'c' }, { count: 2, x: 'b' }]);
});

test('a schema fills in the defaults inside its defaults', async () => {
  const raise: Action = ({ state }) => state.a.b.count++;
  const Short = z.object({ a: z.object({ b: z.object({ count }).default({} as never) }).default({} as never) });
  assert.deepEqual(await upgrade(Short, {}, raise), { a: { b: { count: 1 } } });
});

test('a stored value is converted only if the schema asks for it, and then keeps its text until it changes', async () => {
  const raise: Action = ({ state }) => state.count++;
  for (const option of [{ zip: 0, count: 0 }, z.object({ zip: count, count })]) {
    await assert.rejects(upgrade(option, { zip: '00501' }, raise), { code: 'limpet.bad_state', reason: /state\.zip/ });
  }
  const Coercing = z.object({ zip: z.coerce.number().default(0), count });
  assert.deepEqual(await upgrade(Coercing, { zip: '00501' }, raise), { zip: '00501', count: 1 });
});

test('errors name the old field, and show where long values differ', async () => {
  const Renamed = z.preprocess(oldFirst, z.object(members));
  await assert.rejects(
    upgrade(Renamed, { a: 1, old: 'five' }, () => {}),
    { reason: /state\.total.*state\.old\. Nothing stored is lost/ },
  );
  const Copied = z.preprocess(
    (x: Loose) => ({ ...x, text: x.old ?? x.text }),
    z.looseObject({ text: z.string().default('') }),
  );
  const changing = upgrade(Copied, { old: `${'x'.repeat(500)}end` }, ({ state }) => (state.text += '!'));
  await assert.rejects(changing, { reason: /state\.text .*end!".*end".*state\.old$/ });
});

test('the error of a full key names a removed field, and its advice frees the room', async () => {
  const full = { text: '', old: { notes: ['x'.repeat(2 ** 20 - 100)] } };
  const write: Action = ({ state }) => (state.text = 'y'.repeat(200));
  const text = z.string().default('');
  const old = z.object({ notes: z.array(z.string()) }).default({ notes: [] });
  for (const [without, declared] of [
    [{ text: '' }, { text: '', old: { notes: [] } }],
    [z.object({ text }), z.object({ text, old })],
  ]) {
    await assert.rejects(upgrade(without, full, write), { reason: /doesn't declare state\.old,/ });
    const emptied = await upgrade(declared, full, ({ state }) => (state.old = { notes: [] }));
    assert.equal((await upgrade(without, emptied, write)).text.length, 200);
  }
});

test("the error of a full key doesn't call an optional field without a default removed", async () => {
  const writing = upgrade({ text: '' }, { text: '' }, ({ state }) => (state.draft = 'x'.repeat(2 ** 20)));
  await assert.rejects(writing, { reason: /largest fields: state\.draft [^;]*; keep larger data/ });
});

test("deleteKey deletes a key that can't be read, but not the caller's own key", async () => {
  const { run, carts, cluster } = scripted({ count: 0 });
  await cluster.setState(carts, 'k', { count: 'many' });
  assert.deepEqual([await carts.deleteKey('k'), await carts.deleteKey('k')], [true, false]);
  assert.equal(await run('k', ({ state }) => ++state.count), 1);
  await assert.rejects(
    run('k', () => carts.deleteKey('k')),
    { reason: /destroy/ },
  );
  await run('k', () => run('other', () => carts.deleteKey('k')));
  assert.deepEqual(await carts.listKeys(), []);
});

test('an unknown member stays beside a random default with few values', async () => {
  let seed = 1;
  const toss = () => {
    seed = (seed * 48271) % 0x7fffffff;
    return seed % 2 === 0;
  };
  const State = z.preprocess(oldFirst, z.object({ total: count, inTrial: z.boolean().default(toss) }));
  for (let round = 0; round < 20; round++) {
    const stored = await upgrade(State, { old: 1, inTrial: true, unknown: 1 }, ({ state }) => state.total++);
    assert.deepEqual(stored, { total: 2, inTrial: true, unknown: 1 });
  }
});

test('an unknown member stays if the schema would accept it in a value of another shape', async () => {
  const Either = z.union([z.object({ text: z.string() }), z.object({ url: z.string() })]);
  const Wrapped = z.preprocess((x: Loose) => ('text' in x ? x : { text: x }), z.object({ text: z.any() }));
  const items = [{ text: 'a', url: 'b' }];
  for (const Item of [Either, Wrapped]) {
    const State = z.object({ count, items: z.array(Item).default([]) });
    assert.deepEqual(await upgrade(State, { items }, ({ state }) => state.count++), { count: 1, items });
  }
});
