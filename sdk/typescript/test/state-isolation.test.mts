// biome-ignore-all lint/suspicious/noAssignInExpressions: an expression is the body of an action
//
// A property of generated programs: each key stores the same as in a process of its own, unless its call is refused.
//
// The programs leave out exactly these cases, in which no state has the changed object when the library looks at it:
//
// - A program changes a global object, through a state or directly, and later copies the changed part. So each global
//   object here is either always assigned itself, always copied shallowly with changes only in its shared list, or always
//   copied deeply. Methods change only objects in their state.
// - A call puts a global object into its state, and removes it again. So a call assigns each field at most once.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Action, type Choose, chooser, fail, type Loose, scripted } from './scripted.mjs';
import { Gate } from './support.mjs';

const keys = ['ann', 'bob', 'cat'];
const fields = ['a', 'b', 'c'];
const defaultsOf = () => Object.fromEntries(fields.map((name) => [name, { list: [] }]));

/** createGlobals returns the expressions with which the methods of one process get a value from its global objects. */
function createGlobals() {
  const [plain, shallow, deep] = [{ list: [] }, { list: [] }, { list: ['d'], inner: { list: [] } }];
  const nested = { list: [], inner: { list: [] } };
  const frozen = Object.freeze({ list: Object.freeze([]) });
  let cached: object | undefined;
  return {
    plain: () => plain,
    outer: () => nested,
    inner: () => nested.inner,
    cached: () => (cached ??= { list: [] }),
    shallow: () => ({ ...shallow }),
    deep: () => structuredClone(deep),
    frozen: () => ({ list: [], frozen }),
  };
}

type Globals = ReturnType<typeof createGlobals>;
type Source = keyof Globals;
type Statement = (state: Loose, globals: Globals) => unknown;

/** Call has the statements of a method before and after it waits. */
interface Call {
  readonly before: Statement[];
  readonly after: Statement[];
  fails: boolean;
}

function generateCall(choose: Choose, key: string, sources: readonly Source[]): Call {
  const unassigned = new Set(fields);
  const generate = (): Statement => {
    const [field, source, isInner] = [choose(fields), choose(sources), choose([true, false])];
    if (choose([true, false]) && unassigned.delete(field))
      return (state, globals) => (state[field] = globals[source]());
    return (state) => ((isInner && state[field].inner) || state[field]).list.push(key);
  };
  const some = () => Array.from({ length: choose([0, 1, 2, 4]) }, generate);
  return { before: some(), after: some(), fails: choose([false, false, false, true]) };
}

function toAction(call: Call, globals: Globals, wait: () => unknown): Action {
  return async ({ state }) => {
    for (const statement of call.before) statement(state, globals);
    await wait();
    for (const statement of call.after) statement(state, globals);
    if (call.fails) fail();
  };
}

/** play checks one program, and returns the number of its refused calls. */
async function play(seed: number, sources: readonly Source[]): Promise<number> {
  const [choose, together, globals] = [chooser(seed), scripted(defaultsOf()), createGlobals()];
  const alone = new Map(keys.map((key) => [key, { ...scripted(defaultsOf()), globals: createGlobals() }]));
  const waiting = new Map<string, () => Promise<void>>();
  let refusals = 0;

  const begin = async (key: string, own: Loose) => {
    const [call, started, gate] = [generateCall(choose, key, sources), new Gate(), new Gate()];
    const wait = () => [started.open(), gate.opened][1];
    const outcome = together.run(key, toAction(call, globals, wait)).catch(({ code }) => code);
    await started.opened;
    waiting.set(key, async () => {
      waiting.delete(key);
      gate.open();
      if ((await outcome) === 'limpet.bad_state') [call.fails, refusals] = [true, refusals + 1];
      await own.run(key, toAction(call, own.globals, Object)).catch(() => assert.ok(call.fails, `seed ${seed}`));
      const stored = await together.read(key);
      assert.deepEqual({ seed, stored }, { seed, stored: await own.read(key) });
      for (const other of keys) assert.ok(other === key || !JSON.stringify(stored)?.includes(other), `seed ${seed}`);
    });
  };
  for (let step = 0; step < 16; step++) {
    const key = choose(keys);
    const own: Loose = alone.get(key);
    if (waiting.has(key)) await waiting.get(key)?.();
    else if (choose([0, 1, 2, 3, 4]) > 0) await begin(key, own);
    else for (const { cluster, carts } of [together, own]) await cluster.release(carts, key);
  }
  for (const end of [...waiting.values()]) await end();
  assert.deepEqual({ seed, errors: together.cluster.errors }, { seed, errors: [] });
  return refusals;
}

const [firstSeed, seeds] = [Number(process.env.SEED ?? 1), Number(process.env.SEEDS ?? 150)];

async function countRefusals(count: number, sources: readonly Source[]): Promise<number> {
  let refusals = 0;
  for (let seed = firstSeed; seed < firstSeed + count; seed++) refusals += await play(seed, sources);
  return refusals;
}

test(`each key stores the same as in a process of its own, or is refused; ${seeds} seeds from ${firstSeed}`, async (t) => {
  t.diagnostic(`refused calls: ${await countRefusals(seeds, Object.keys(createGlobals()) as Source[])}`);
});

test(`a program that assigns only deep copies and frozen objects is never refused; seeds from ${firstSeed}`, async () => {
  assert.equal(await countRefusals(seeds / 5, ['deep', 'frozen']), 0);
});
