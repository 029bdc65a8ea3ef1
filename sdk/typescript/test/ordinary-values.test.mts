// Checks the table of programs/values.mjs with a fake cluster, and the rules for values that the table can't show.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { App, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { define } from '../dist/definition.js';
import { parseArgument, parseJson } from '../dist/values.js';

interface Row {
  readonly name: string;
  readonly want: string;
  readonly warns?: boolean;
  readonly needsCluster?: boolean;
}

const table: { app: App; cases: Row[]; outcomeOf(row: Row): Promise<{ got: string; error: string }> } = await import(
  new URL('programs/values.mjs', import.meta.url).href
);

/** setUp starts a fake cluster, and returns a function that lists the warnings about values. */
function setUp(t: TestContext, app: App): () => string[] {
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  const { mock } = t.mock.method(console, 'error', () => {});
  return () =>
    mock.calls.map((call) => String(call.arguments[0])).filter((line) => line.includes('changes on its way'));
}

for (const row of table.cases.filter(({ needsCluster }) => !needsCluster)) {
  test(`outcome and warning: ${row.name}`, async (t) => {
    const warnings = setUp(t, table.app);
    const { got, error } = await table.outcomeOf(row);
    assert.equal(got, row.want, error || undefined);
    await table.outcomeOf(row);
    assert.equal(warnings().length, row.warns ? 1 : 0);
  });
}

test('a streamed value is converted, but an event and the argument of a timer are refused', async (t) => {
  class Meter extends Stored<object> {
    async report() {
      await this.stream('\ud83d');
      await this.stream([Number.NaN]);
    }
    announce() {
      this.publish([Number.NaN]);
    }
    plan(_mean?: number) {
      this.timer('later', { after: '1h' }).plan(Number.NaN);
    }
  }
  const app = new App();
  const meter = app.stateful(Meter, { state: {} }).key('k');
  const warnings = setUp(t, app);
  const chunks = [];
  for await (const { text, value } of await meter.report.start()) chunks.push(value ?? text);
  assert.deepEqual([chunks, warnings().length], [['\ufffd', [null]], 1]);
  await assert.rejects(meter.announce(), { reason: /event\.0 is NaN/ });
  await assert.rejects(meter.plan(), { reason: /input is NaN/ });
});

test('a large whole number is refused unless the schema ignores it, or reads it as a string', async () => {
  class Hook extends Stateful {
    take(_event: unknown) {}
  }
  const parse = (input?: z.ZodType) => {
    const [method = assert.fail()] = define(Hook, { methods: { take: input ? { input } : {} } }).methods;
    return parseArgument(method, parseJson('{"input": {"name": "ann", "ids": [9007199254740993]}}'));
  };
  assert.deepEqual(await parse(z.object({ name: z.string() })), { name: 'ann' });
  assert.deepEqual(await parse(z.object({ ids: z.array(z.coerce.string()) })), { ids: ['9007199254740993'] });
  const asSet = z.array(z.unknown()).transform((ids) => new Set(ids));
  for (const schema of [undefined, z.any(), z.object({ ids: z.array(z.number()) }), z.object({ ids: asSet })]) {
    await assert.rejects(parse(schema), /input\.ids\.0 is 9007199254740993/);
  }
});
