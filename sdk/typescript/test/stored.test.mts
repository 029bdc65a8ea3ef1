import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { type TestContext, test } from 'node:test';
import { setImmediate as yieldToLoop } from 'node:timers/promises';
import { App, CallError, type ClassOptions, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import { operations } from '../dist/state/changes.js';
import { KeyState } from '../dist/state/key-state.js';
import { StateType } from '../dist/state/state-type.js';
import { captureWarnings, fail, type Loose } from './scripted.mjs';
import { Gate } from './support.mjs';

function setUp(t: TestContext, state: Loose = { lines: [], count: 0, loose: null }) {
  const events: string[] = [];
  const during: Record<string, (chat: Loose) => unknown> = {};

  class Chat extends Stored<{ lines: string[] }> {
    alias = this.state.lines;
    override async load() {
      events.push(`load ${this.state.lines}`);
      await during.load?.(this);
    }
    override rollback() {
      events.push(`rollback ${this.state.lines}`);
    }
    override close() {
      events.push('close');
    }
    say(text: string) {
      this.alias.push(text);
      return this.state.lines;
    }
    async run() {
      await during.run?.(this);
    }
    remind(text: string) {
      this.state.lines.push(text);
    }
  }

  const app = new App();
  const chats = app.stateful(Chat, { state, keep: '1d', methods: { remind: { input: z.string() } } });
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  const chat = chats.key('k');
  const run = (action: (chat: Loose) => unknown) => {
    during.run = action;
    return chat.run();
  };
  const failureOf = async (action: (chat: Loose) => unknown) => {
    const error = await run(action).catch((error: unknown) => error);
    assert.ok(error instanceof CallError);
    return error;
  };
  const lines = async () => (await chats.readState('k'))?.lines;
  return { events, during, chats, chat, cluster, run, failureOf, lines };
}

test('state survives a killed worker', async (t) => {
  const { events, chat, cluster, lines } = setUp(t);
  assert.equal(await lines(), undefined);
  assert.deepEqual(await cluster.repeat(await chat.say.start('a')), ['a']);
  assert.deepEqual(await chat.say('b'), ['a', 'b']);
  assert.deepEqual(events, ['load ', 'load a']);
  assert.deepEqual(Object.keys(chat), ['say', 'run', 'remind']);
});

test('failed, refused and cancelled calls leave nothing, and keep the instance and its references', async (t) => {
  const { events, during, chats, chat, cluster, failureOf } = setUp(t);
  await chat.say('a');
  await failureOf((c) => [c.say('x'), c.timer('t').remind('x'), c.destroy(), fail()]);
  const refused = await failureOf((c) => [c.say('x'), Array.from({ length: 17 }, (_, n) => c.timer(`${n}`).run())]);
  assert.equal(refused.code, 'limpet.state_limit');
  assert.equal((await failureOf((c) => c.say('é'.repeat(2 ** 19)))).code, 'limpet.state_limit');
  const [started, gate] = [new Gate(), new Gate()];
  during.run = (c) => Promise.all([c.say('x'), started.open(), gate.opened]);
  const call = await chat.run.start();
  await started.opened;
  await call.cancel();
  gate.open();
  assert.deepEqual(await chat.say('b'), ['a', 'b']);
  assert.deepEqual(events, ['load ', ...Array(4).fill('rollback a')]);
  assert.deepEqual([cluster.timers(chats, 'k'), cluster.errors], [{}, []]);
});

test('a value that would change fails the call with its path', async (t) => {
  const { failureOf, lines } = setUp(t);
  const circle: unknown[] = [];
  circle.push(circle);
  const values = [Number.NaN, new Map(), new Date(), new (class Point {})(), 1n, '\ud800', fail, new Int8Array(1)];
  const cases: [object, string][] = [
    ...values.map((a): [object, string] => [{ loose: [{ a }] }, 'loose.0.a']),
    [{ loose: [undefined] }, 'loose.0'],
    [{ loose: Array(1) }, 'loose.0'],
    [{ loose: circle }, 'loose.0'],
    [{ loose: /a/.exec('a') }, 'loose'],
    [{ loose: { '$limpet.bytes': '' } }, 'loose'],
    [{ count: '5' }, 'count'],
    [{ count: undefined }, 'count'],
  ];
  for (const [change, path] of cases) {
    const { code, reason } = await failureOf((c) => Object.assign(c.state, change));
    assert.deepEqual([code, reason.includes(`state.${path} `)], ['limpet.bad_state', true], reason);
  }
  assert.equal(await lines(), undefined);
});

test('exact values return, also after a rollback', async (t) => {
  const { chats, run, failureOf } = setUp(t);
  const want = () => ({
    ...JSON.parse('{"__proto__": {"__proto__": 1}}'),
    lines: ['<b>"\\ud800\n\0\u2028😀'],
    count: 2 ** 60,
    loose: [-0, 0.1 + 0.2, Buffer.from([255]), new Uint8Array([0])],
  });
  await run((c) => Object.assign(c, { state: want() }));
  await failureOf((c) => [c.state.loose[2].fill(1), c.state.loose.pop(), fail()]);
  await run((c) => assert.deepEqual(c.state, want()));
  assert.deepEqual(await chats.readState('k'), want());
});

for (const state of [{ lines: [] }, z.object({ lines: z.array(z.string()).default([]) })]) {
  test(`state that doesn't fit ${'lines' in state ? 'the defaults' : 'a schema'} stays untouched`, async (t) => {
    const { events, chats, cluster, failureOf, lines } = setUp(t, state);
    await cluster.setState(chats, 'k', { lines: 'many' });
    for (const { code, reason } of [await failureOf(fail), await failureOf(fail)]) {
      assert.deepEqual([code, reason.includes('state.lines')], ['limpet.bad_state', true]);
    }
    await assert.rejects(lines(), { name: 'StateError', message: /state\.lines/ });
    assert.deepEqual(events, []);
  });
}

test('changes outside of methods are noticed', async (t) => {
  const { during, chats, chat, cluster, run, failureOf, lines } = setUp(t);
  await chat.say('a');
  const instance: Loose = cluster.instance(chats, 'k');
  for (const list of [instance.state.lines, instance.alias]) {
    list.push('x');
    await run(() => {});
    assert.match(cluster.errors.splice(0).join(), /state\.lines/);
  }
  const kept = instance.state;
  await run((c) => c.state.lines.push('b'));
  await run((c) => c.state.lines.pop());
  kept.lines.push('x');
  await run(() => {});
  assert.match(cluster.errors.splice(0).join(), /state\.lines/);
  const gate = new Gate();
  const background = gate.opened.then(() => instance.state.lines.push('x'));
  assert.equal((await failureOf(() => Promise.all([gate.open(), background]))).code, 'limpet.bad_state');
  for (const name of ['destroy', 'timer', 'cancelTimer']) assert.throws(() => instance[name]('t'), /only a method/);
  instance.alias.push('x');
  await cluster.release(chats, 'k');
  assert.equal(cluster.errors.length, 1);
  during.load = (c) => c.say('x');
  assert.match((await failureOf(() => {})).reason, /load has changed state\.lines/);
  assert.deepEqual(await lines(), ['a']);
});

test('each instance warns once when its state is nearly full', async (t) => {
  const warnings = captureWarnings(t);
  const { cluster, run } = setUp(t);
  const grow = (length: number) => run((c) => c.say('x'.repeat(length)));
  await grow(838_000);
  assert.equal(warnings.length, 0);
  for (const length of [1000, 1]) await grow(length);
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /'k'.* 839\d{3} of 1048576 bytes.*state\.lines/);
  cluster.killWorker();
  await run((c) => Object.assign(c.state, Array(797).fill(0), { lines: [] }));
  assert.match(warnings.join(), /800 of 1000/);
});

test('a wrong timer fails the call', async (t) => {
  const { failureOf, lines } = setUp(t);
  const cases: [(chat: Loose) => unknown, RegExp][] = [
    [(c) => c.timer('t'), /has no method/],
    [(c) => c.timer('t').remind(5), /timer 't'.*input/],
    [(c) => c.timer(''), /name is ''/],
    [(c) => c.timer('t', { after: 60 }), /after is 60/],
    [(c) => c.timer('t', { after: '3651d' }), /after is '3651d'/],
    [(c) => c.timer('t', { at: new Date('') }), /at is Invalid Date/],
    [(c) => c.timer('t', { after: '1s', at: new Date() }), /only one/],
  ];
  for (const [action, want] of cases) assert.match((await failureOf(action)).reason, want);
  assert.equal(await lines(), undefined);
});

test('a call with an old version waits for the earlier report, and one without a version is refused', async () => {
  class Counter extends Stored<{ count: number }> {
    add() {
      return ++this.state.count;
    }
  }
  const definition = define(Counter, { state: { count: 0 } });
  const instances = new Instances(definition, { warn: fail, error: fail }, async () => []);
  const task = { key: 'k', fence: 1, runId: 'r', signal: new AbortController().signal, stream: async () => {} };
  const call = (store?: Loose) => instances.call(definition.methods[0] as Loose, {}, { ...task, store });
  await assert.rejects(call(), /has no version/);
  const report = new Gate();
  let version = '';
  const store = {
    version,
    cursor: 'c.0',
    load: async () => ({ version, cursor: 'c.0', stored: new Map() }), // a new instance would count from 0
    async attach(commit: Loose) {
      await report.opened;
      version = commit.version;
    },
  };
  await call(store);
  const second = call(store);
  await yieldToLoop();
  report.open();
  assert.deepEqual(await second, { output: 2 });
});

function changesOf(option: unknown, fields: Record<string, string>, change: (state: Loose) => unknown): string[] {
  const state = new KeyState(
    { type: new StateType('T', option), key: 'k', title: 'T' },
    {
      version: 'v',
      stored: new Map(Object.entries(fields)),
    },
  );
  change(state.value);
  const names = Object.fromEntries(Object.entries(operations).map(([name, number]) => [number, name]));
  return state.endCall(0).changes.map(({ name, operation, value }) => `${names[operation]} ${name} ${value}`);
}

test('a commit has only the changes, and keeps unknown members and their digits', () => {
  const Line = z.object({ text: z.string() });
  const Thread = z.object({ lines: z.array(Line).default([]), title: Line.default({ text: '' }) });
  const big = '18446744073709551616';
  const stored = { lines: '[{"text":"a,]","new":1},{"text":"b","new":2.0}]', title: `{"text":"t","new":${big}}`, big };
  const changes = (change: (state: Loose) => unknown) => changesOf(Thread, stored, change).join();
  const got = [() => {}, (s: Loose) => s.lines.push({ text: 'c' }), (s: Loose) => s.lines.shift()].map(changes);
  assert.deepEqual(got, ['', 'append lines [{"text":"c"}]', 'set lines [{"text":"b","new":2.0}]']);
  const retitled = changes((s) => Object.assign(s.title, { text: 'u' }));
  assert.equal(retitled, `set title {"new":${big},"text":"u"}`);
  assert.throws(() => changes((s) => Object.assign(s.title, { extra: 1 })), /state\.title\.extra /);
  const plain = changesOf({}, { gone: '1', list: '[1,2]', big }, (s) =>
    Object.assign(s, { gone: undefined, list: [1, 23] }),
  );
  assert.deepEqual(plain, ['set list [1,23]', 'remove gone ']);
  for (const option of [{}, { id: 0 }, z.object({ id: z.number().default(0) })]) {
    assert.throws(() => changesOf(option, { id: '9007199254740994' }, (s) => s.id++), /state\.id is 9007199254740994/);
  }
});

for (const option of [{}, z.object({ list: z.any().default([]) })]) {
  test(`each small change of a state with ${'parse' in option ? 'a schema' : 'defaults'} is noticed`, () => {
    const item = '{"a":0,"b":[],"c":{"$limpet.bytes":"AA=="},"__proto__":{}}';
    const changes = (change: (list: Loose) => unknown) =>
      changesOf(option, { list: `[${item}]` }, (s) => change(s.list)).join();
    const set = (old: string, now: string) => `set list [${item.replace(old, now)}]`;
    const accepted: [(list: Loose) => unknown, string][] = [
      [(list) => list.splice(0, 1, { ...list[0], d: undefined }), ''],
      [(list) => list.push([1], null), 'append list [[1],null]'],
      [(list) => list.pop(), 'set list []'],
      [([x]) => Object.assign(x, { a: -0 }), set('0', '-0')],
      [([x]) => Object.assign(x, { b: {} }), set('[]', '{}')],
      [([x]) => x.b.push(1), set('[]', '[1]')],
      [([x]) => x.c.fill(4), set('AA', 'BA')],
      [([x]) => Object.assign(x, { c: Buffer.from(x.c) }), set('=="', '==","type":"Buffer"')],
      [([x]) => Reflect.deleteProperty(x, '__proto__'), set(',"__proto__":{}', '')],
      [([x]) => [delete x.a, Object.assign(x, { a: 0 })], `set list [{${item.slice(7, -1)},"a":0}]`],
    ];
    for (const [change, want] of accepted) assert.equal(changes(change), want);
    const refused: [(list: Loose) => unknown, string][] = [
      [(list) => list.push(1, Number.NaN), 'list.2'],
      [(list) => list.push(list), 'list.1'],
      [(list) => Object.assign(list, { length: 2 }), 'list.1'],
      [(list) => Object.assign(list, { note: 1 }), 'list'],
      [(list) => Object.assign(list, { note: 1, length: 2 }), 'list.1'],
      [([x]) => Object.assign(x, { [Symbol()]: 1 }), 'list.0'],
      [([x]) => Object.setPrototypeOf(x, Map.prototype), 'list.0'],
    ];
    for (const [change, path] of refused) assert.throws(() => changes(change), new RegExp(`state\\.${path} `));
  });
}

for (const [kind, create] of Object.entries({
  Buffer: (byte: number) => Buffer.from([byte]),
  Uint8Array: (byte: number) => new Uint8Array([byte]),
  'plain array': (byte: number) => [byte],
  'plain object': (byte: number) => ({ 0: byte }),
})) {
  for (const [place, wrap, find] of [
    ['a field', (value: unknown) => value, (field: Loose) => field],
    ['a member', (value: unknown) => ({ a: { b: value } }), (field: Loose) => field.a.b],
    ['the first item', (value: unknown) => [value, 0], (field: Loose) => field[0]],
    ['an appended item', (value: unknown) => [0, value], (field: Loose) => field[1]],
  ] as const) {
    test(`each change of a ${kind} in ${place} is stored or rolled back`, async (t) => {
      const { chats, cluster, run, failureOf } = setUp(
        t,
        z.object({ lines: z.any().default([]), loose: z.any().default([0]) }),
      );
      const assertByte = async (byte: number) => {
        const want = wrap(create(byte));
        assert.deepEqual(((await chats.readState('k')) as Loose).loose, want);
        await run((c) => assert.deepEqual(c.state.loose, want));
      };
      await run((c) => c.say('stores the defaults'));
      await run((c) => Object.assign(c.state, { loose: wrap(create(0)) }));
      for (const byte of [1, 2, 3, 4]) {
        if (byte === 3) cluster.killWorker();
        await run((c) => find(c.state.loose)[0]++);
        await assertByte(byte);
        await failureOf((c) => [find(c.state.loose)[0]++, fail()]);
        await assertByte(byte);
      }
      assert.deepEqual(cluster.errors, []);
    });
  }
}

test('a call that appends to a list encodes and parses none of its old items', (t) => {
  const Line = z.object({ role: z.string(), text: z.string() });
  for (const option of [{ lines: [] }, z.object({ lines: z.array(Line).max(3).default([]) })]) {
    const stored = new Map([['lines', '[{"role":"r","text":"old"}]']]);
    const state = new KeyState({ type: new StateType('T', option), key: 'k', title: 'T' }, { version: 'v', stored });
    const append = (text: string) => {
      assert.equal(state.discardStrayChange('nobody'), undefined);
      (state.value as Loose).lines.push({ text, role: 'r' }); // the schema has another order
      const { version, changes } = state.endCall(0);
      assert.ok(state.adopt(version));
      return changes.map(({ value }) => value).join();
    };
    const spies = [t.mock.method(JSON, 'stringify'), t.mock.method(JSON, 'parse')];
    assert.deepEqual([append('a'), append('b')], ['[{"text":"a","role":"r"}]', '[{"text":"b","role":"r"}]']);
    assert.doesNotMatch(spies.flatMap(({ mock }) => mock.calls.map((call) => call.arguments[0])).join(), /old/);
    t.mock.restoreAll();
    if ('parse' in option) assert.throws(() => append('c'), /state\.lines: Too big/);
  }
});

test('a schema can change the shape, or have a default that differs each time', () => {
  assert.match(changesOf(z.object({ id: z.string().default(randomUUID) }), {}, () => {}).join(), /^set id "/);
  const list = z.array(z.string()).default([]);
  const moved = z
    .object({ old: list, lines: list })
    .transform(({ old, lines }) => ({ old: [], lines: [...old, ...lines] }));
  const changes = changesOf(moved, { old: '["a"]' }, (s) => s.lines.push('b'));
  assert.deepEqual(changes, ['set old []', 'set lines ["a","b"]']);
});

test('a new default or a converted field leaves the unknown members of other fields alone', () => {
  const Title = z.object({ text: z.string() });
  const title = '{"text":"t","new":1}';
  const identified = z.object({ id: z.string().default(randomUUID), title: Title.optional() });
  assert.match(changesOf(identified, { title }, () => {}).join(), /^set id "[^"]+"$/);
  const Total = z.object({ old: z.number().default(0), sum: z.number() }).transform((x) => ({ sum: x.old + x.sum }));
  const converted = z.object({ total: Total.optional(), title: Title.optional() });
  const changes = changesOf(converted, { total: '{"old":1,"sum":1}', title }, (s) => {
    s.total.sum++;
    s.title.text = 'u';
  });
  assert.deepEqual(changes, ['set total {"sum":3}', 'set title {"new":1,"text":"u"}']);
});

test('wrong declarations are refused', () => {
  const cases: [Loose, ClassOptions<Loose> | object, RegExp][] = [
    [Stored, {}, /the option state must be/],
    [Stored, { state: z.object({ text: z.string() }) }, /state\.text/],
    [Stored, { state: z.object({}).refine(async () => true) }, /synchronous/],
    [Stored, { state: {}, fenced: true }, /fenced is true/],
    [Stored, { state: {}, methods: { go: { save: true } } }, /save is true: remove it/],
    [Stateful, { keep: '1d' }, /stores nothing/],
    [Stateful, { record: 0 }, /record is 0/],
    [Stateful, { methods: { go: { backoff: '1m' } } }, /no retries/],
  ];
  for (const [base, options, want] of cases) {
    class Thing extends base {
      go() {}
    }
    assert.throws(() => new App().stateful(Thing as Loose, options), want);
  }
  class Odd extends Stored<object> {
    override destroy() {}
  }
  assert.throws(() => new App().stateful(Odd, { state: {} }), /Odd\.destroy.*reserved/);
});
