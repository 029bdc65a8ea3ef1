// Ordinary values and habits of TypeScript programs, with their outcomes. ordinary-values.test.mts checks the rows with a
// fake cluster. tests/libraries/contract/test_value_tables.py runs this file as a program with real nodes: it serves the
// classes, and writes the outcome and the expected outcome of each row to the file in its argument.
import { writeFileSync } from 'node:fs';
import { PassThrough } from 'node:stream';
import { fileURLToPath } from 'node:url';
import { inspect } from 'node:util';
import * as limpet from 'limpet';
import { z } from 'zod';

const error = 'an error';
const show = (value) => inspect(value, { depth: 5, breakLength: Number.POSITIVE_INFINITY });

class Point {
  x = 1;
  #secret = 2;
  get sum() {
    return this.x + this.#secret;
  }
}

class Private {
  #id = 1;
  get id() {
    return this.#id;
  }
}

const circle = {};
circle.self = circle;

const same = (name, value) => ({ name, value, want: value });
const converted = (name, value, want) => ({ name, value, want });
const refused = (name, value) => ({ name, value, want: error });

// Each value is sent as an argument, and returned as a result.
const values = [
  same('null', null),
  same('fraction', 0.1 + 0.2),
  same('large number', 2 ** 60),
  same('text', 'é😀\n'),
  same('half of a character', 'a😀'.slice(0, 2)),
  same('nested values', { a: [1, { b: [] }], '': false }),
  converted('negative zero', [-0], [0]),
  converted('undefined in a field', { a: undefined, b: 1 }, { b: 1 }),
  converted('Date', { at: new Date(0) }, { at: '1970-01-01T00:00:00.000Z' }),
  converted('URL', new URL('http://localhost/a'), 'http://localhost/a'),
  converted('toJSON that masks', { card: '4111', toJSON: () => ({ card: '****' }) }, { card: '****' }),
  converted('toJSON of a Map', Object.assign(new Map([[1, 2]]), { toJSON: () => [[1, 2]] }), [[1, 2]]),
  converted('instance of a class', new Point(), { x: 1 }),
  converted('object without a prototype', Object.assign(Object.create(null), { a: 1 }), { a: 1 }),
  converted('boxed number', [Object(1)], [1]),
  converted('symbol as a key', { [Symbol('a')]: 1 }, {}),
  converted('match of a pattern', 'ab'.match(/a(b)/), ['ab', 'b']),
  refused('NaN', Number.NaN),
  refused('NaN in a field', { mean: Number.NaN }),
  refused('infinity', [Number.POSITIVE_INFINITY, Number.NEGATIVE_INFINITY]),
  refused('undefined in an array', [1, undefined]),
  refused('array with gaps', new Array(2)),
  refused('invalid Date', { at: new Date('never') }),
  refused('Error', new Error('no')),
  refused('Error in a field', { ok: false, error: new Error('no') }),
  refused('Error with a code', [Object.assign(new Error('no'), { code: 7 })]),
  refused('function in a field', { id: 1, close() {} }),
  refused('function in an array', [() => {}]),
  refused('symbol in a field', { id: 1, tag: Symbol('a') }),
  refused('pattern in a field', { pattern: /a/ }),
  refused('Promise in a field', { id: 1, done: Promise.resolve() }),
  refused('URLSearchParams in a field', { query: new URLSearchParams('a=1') }),
  refused('instance with only private fields', new Private()),
  refused('Float32Array', Float32Array.of(0.5)),
  same('Buffer', Buffer.from([0, 255])),
  same('Uint8Array', Uint8Array.of(0, 255)),
  refused('Map', new Map([[1, 2]])),
  refused('Set in a field', { tags: new Set([1]) }),
  refused('URLSearchParams', new URLSearchParams('a=1')),
  refused('ArrayBuffer', new ArrayBuffer(1)),
  refused('BigInt', { id: 1n }),
  refused('circle', circle),
];

class Values extends limpet.Stateful {}
for (const [number, { value }] of values.entries()) {
  Values.prototype[`take${number}`] = (argument) => show(argument);
  Values.prototype[`give${number}`] = () => value;
}

class Habits extends limpet.Stateful {
  #output;
  #onRead;

  load() {
    this.restartReader();
  }
  restartReader() {
    this.#output = new PassThrough({ objectMode: true });
    void this.#read(this.#output);
  }
  async #read(output) {
    for await (const text of output) {
      await this.stream(text);
      this.#onRead();
    }
  }
  run(command = 'default') {
    return new Promise((resolve) => {
      this.#onRead = resolve;
      this.#output.write(command);
    });
  }
  async say(chunks) {
    for (const codes of chunks) await this.stream(String.fromCharCode(...codes));
  }
  fail(type) {
    throw new globalThis[type]('declined');
  }
  nothing() {}
  ignoring(argument) {
    return argument;
  }
  reading(argument) {
    return argument;
  }
  passing(argument) {
    return argument;
  }
  unchecked(argument) {
    return argument;
  }
}

const schemasOfId = {
  catching: z.number().catch(0),
  adding: z.any().transform((id) => id + 1),
  choosing: z.union([z.number(), z.object({ a: z.string().optional() })]),
  spreading: z.looseObject({}),
  coercing: z.coerce.string(),
};
for (const name of Object.keys(schemasOfId)) Habits.prototype[name] = (argument) => argument;

export const app = new limpet.App();
const declaredValues = app.stateful(Values, { name: 'values' });
const habits = app.stateful(Habits, {
  name: 'habits',
  methods: {
    ignoring: { input: z.object({ name: z.string() }) },
    reading: { input: z.object({ id: z.number() }) },
    passing: { input: z.looseObject({ name: z.string() }) },
    ...Object.fromEntries(Object.entries(schemasOfId).map(([name, id]) => [name, { input: z.object({ id }) }])),
  },
});

async function textOf(starting) {
  let text = '';
  for await (const chunk of await starting) text += chunk.text;
  return text;
}

const say =
  (...chunks) =>
  (key) =>
    textOf(key.say.start(chunks));
const reasonOf = (type) => (key) => key.fail(type).catch(({ reason }) => reason);
const [a, high, low] = [0x61, 0xd83d, 0xde00];

/** post sends a number that JavaScript can't write. */
const post = (method) => async () => {
  const { api_url: url, token } = app.hatchet.config;
  const answer = await fetch(`${url}/api/v1/call/${habits.name}/k/${method}`, {
    method: 'POST',
    headers: { Authorization: `Bearer ${token}` },
    body: '{"name": "ann", "id": 9007199254740993}',
  });
  const { output, error } = await answer.json();
  if (answer.status === 422) throw new TypeError(error);
  return output;
};

const habitRows = [
  {
    name: 'reader that load starts',
    run: async (key) => [await textOf(key.run.start('a')), await textOf(key.run.start())],
    want: ['a', 'default'],
  },
  {
    name: 'reader that a method starts',
    run: (key) => key.restartReader().then(() => textOf(key.run.start('a'))),
    want: '',
  },
  { name: 'character in two chunks', run: say([a, high], [low]), want: 'a😀' },
  { name: 'stream that ends inside a character', run: say([a, high]), want: error },
  { name: 'first half inside a stream', run: say([high], [a]), want: error },
  { name: 'second half inside a stream', run: say([a, low, a]), want: error },
  { name: 'reason of an Error', run: reasonOf('Error'), want: 'declined' },
  { name: 'reason of a RangeError', run: reasonOf('RangeError'), want: 'RangeError: declined' },
  { name: 'no result', run: (key) => key.nothing(), want: null },
  { name: 'field that the schema ignores', run: (key) => key.ignoring({ name: 'a', id: 1 }), want: { name: 'a' } },
  { name: 'large number that the schema ignores', run: post('ignoring'), want: { name: 'ann' }, needsCluster: true },
  { name: 'large number that the schema reads', run: post('reading'), want: error, needsCluster: true },
  { name: 'large number that the schema passes on', run: post('passing'), want: error, needsCluster: true },
  { name: 'large number that the schema catches', run: post('catching'), want: error, needsCluster: true },
  { name: 'large number that the schema adds to', run: post('adding'), want: error, needsCluster: true },
  { name: 'large number in a union', run: post('choosing'), want: error, needsCluster: true },
  { name: 'large number as an object', run: post('spreading'), want: error, needsCluster: true },
  {
    name: 'large number that the schema coerces',
    run: post('coercing'),
    want: { id: '9007199254740993' },
    needsCluster: true,
  },
  { name: 'large number without a schema', run: post('unchecked'), want: error, needsCluster: true },
];

const expect = (want) => (want === error ? want : show(want));

export const cases = [
  ...values.flatMap(({ name, value, want }, number) => {
    const [key, row] = [declaredValues.key(number % 4), { want: expect(want) }];
    return [
      { ...row, name: `${name}: argument`, run: () => key[`take${number}`](value) },
      { ...row, name: `${name}: result`, run: () => key[`give${number}`]().then(show) },
    ];
  }),
  ...habitRows.map((row) => ({ ...row, run: () => row.run(habits.key(row.name)).then(show), want: expect(row.want) })),
];

export function outcomeOf({ run, want }) {
  return run().then(
    (got) => ({ got, want, error: '' }),
    ({ message }) => ({ got: error, want, error: message }),
  );
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const worker = app.worker('values');
  void worker.start();
  await worker.waitUntilReady();
  const outcomes = await Promise.all(cases.map(async (row) => [row.name, await outcomeOf(row)]));
  writeFileSync(process.argv[2], JSON.stringify(Object.fromEntries(outcomes)));
  process.exit(0);
}
