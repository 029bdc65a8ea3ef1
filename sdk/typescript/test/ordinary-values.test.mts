// Checks the table of programs/values.mjs with a fake cluster, and the rules for values that the table can't show.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { DurableContext } from '@hatchet-dev/typescript-sdk/v1/index.js';
import { App, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { z as zod3 } from 'zod/v3';
import { spawnInEarlierForm } from '../dist/adapter/older-steps.js';
import { encodeValue, parseJson } from '../dist/base/values.js';
import { define } from '../dist/declare.js';
import { parseArgument } from '../dist/validation.js';
import { captureWarnings } from './scripted.mjs';

interface Row {
  readonly name: string;
  readonly want: string;
  readonly needsCluster?: boolean;
}

const table: { app: App; cases: Row[]; outcomeOf(row: Row): Promise<{ got: string; error: string }> } = await import(
  new URL('programs/values.mjs', import.meta.url).href
);

function setUp(t: TestContext, app: App): void {
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  captureWarnings(t);
}

for (const row of table.cases.filter(({ needsCluster }) => !needsCluster)) {
  test(`outcome: ${row.name}`, async (t) => {
    setUp(t, table.app);
    const { got, error } = await table.outcomeOf(row);
    assert.equal(got, row.want, error || undefined);
  });
}

test('a streamed value, an event and the argument of a timer are refused if they would change', async (t) => {
  class Meter extends Stored<object> {
    async report() {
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
  setUp(t, app);
  await assert.rejects(meter.report(), { reason: /value\.0 is NaN.*Number\.isFinite/ });
  await assert.rejects(meter.announce(), { reason: /event\.0 is NaN/ });
  await assert.rejects(meter.plan(), { reason: /input is NaN/ });
});

test('an async schema runs once, and its exception fails only the call', async () => {
  class Hook extends Stateful {
    take(_name: unknown) {}
  }
  const outage = new Error('the directory of users is down');
  for (const name of ['ann', null]) {
    let lookups = 0;
    const input = z
      .string()
      .optional()
      .transform(async () => {
        lookups++;
        throw outage;
      });
    const [method = assert.fail()] = define(Hook, { methods: { take: { input } } }).methods;
    await assert.rejects(parseArgument(method, { input: name }), outage);
    assert.equal(lookups, 1);
  }
});

test('a union of Zod 3 or Zod 4 stops at the first option that matches', async () => {
  class Hook extends Stateful {
    take(_link: unknown) {}
  }
  const toUrl = (text: string) => new URL(text);
  const schemas = [zod3.literal('').or(zod3.string().transform(toUrl)), z.literal('').or(z.string().transform(toUrl))];
  for (const input of schemas) {
    const [method = assert.fail()] = define(Hook, { methods: { take: { input } } }).methods;
    assert.equal(await parseArgument(method, { input: '' }), '');
  }
});

test('a large whole number is refused unless the schema ignores it, or reads it as a string', async () => {
  class Hook extends Stateful {
    take(_event: unknown) {}
  }
  const parse = (input?: z.ZodType, id = '9007199254740993') => {
    const [method = assert.fail()] = define(Hook, { methods: { take: input ? { input } : {} } }).methods;
    return parseArgument(method, parseJson(`{"input": {"name": "ann", "ids": [${id}]}}`));
  };
  assert.deepEqual(await parse(z.object({ name: z.string() })), { name: 'ann' });
  assert.deepEqual(await parse(z.object({ ids: z.array(z.coerce.string()) })), { ids: ['9007199254740993'] });
  const long = String(2n ** 103n);
  assert.deepEqual(await parse(z.object({ ids: z.array(z.coerce.string()) }), long), { ids: [long] });
  const asBigInt = z.coerce.string().transform((id) => BigInt(id));
  await assert.rejects(parse(z.object({ ids: z.array(asBigInt) }), long), /invalid argument.*input\.ids\.0/);
  const asName = z.coerce.string().transform((id) => `user.${id}`);
  for (const id of ['9007199254740993', long]) {
    assert.deepEqual(await parse(z.object({ ids: z.array(asName) }), id), { ids: [`user.${id}`] });
  }
  for (const item of [z.any().transform((id) => BigInt(id)), z.coerce.string().transform(async (id) => BigInt(id))]) {
    await assert.rejects(parse(z.object({ ids: z.array(item) }), long), /invalid argument.*input\.ids\.0/);
  }
  const outage = new Error('the directory of users is down');
  for (const failing of [[1], [2], [3], [2, 3, 4], [1, 2, 3, 4]]) {
    let lookups = 0;
    const lookedUp = z
      .string()
      .transform(async (name) => (failing.includes(++lookups) ? Promise.reject(outage) : name));
    await assert.rejects(parse(z.object({ name: lookedUp })), outage);
  }
  const asSet = z.array(z.unknown()).transform((ids) => new Set(ids));
  for (const schema of [undefined, z.any(), z.object({ ids: z.array(z.number()) }), z.object({ ids: asSet })]) {
    await assert.rejects(parse(schema), /input\.ids\.0 is 9007199254740993/);
  }
  for (const id of [
    z.number().catch(0),
    z.any().transform((id) => id + 1),
    z.any().transform((id) => JSON.stringify(id)),
    z.any().transform((id) => new Date(id / 1e6)),
    z.union([z.number(), z.object({ a: z.string().optional() })]),
    z.looseObject({}),
  ]) {
    await assert.rejects(parse(z.object({ ids: z.array(id) })), /input\.ids\.0 is 9007199254740993/);
  }
  // Values that differ with each validation don't come from the number.
  const generated = z.object({
    serial: z.number().default(Math.random),
    at: z.date().default(() => new Date(Math.random() * 1e12)),
  });
  assert.deepEqual(Object.keys((await parse(generated)) as object), ['serial', 'at']);
});

const buffer = Buffer.from([0, 255]);
const [marked, unmarked] = [encodeValue({ input: buffer }, 'input', 'a step'), { input: buffer.toJSON() }] as const;
const text = { input: 'text' };

/** resume starts steps at once in the SDK's context of a second attempt. Without `earlier`, HTTP never answers. */
async function resume(inputs: unknown[], earlier?: unknown[]) {
  const outcome = { sent: [] as unknown[], requests: 0, warnings: 0 };
  const answer = async (data: unknown, { signal }: { signal: AbortSignal }) => {
    outcome.requests++;
    if (!earlier) await sleep(60_000, undefined, { signal });
    return { data };
  };
  const steps = earlier?.map((_, nodeId) => ({
    nodeId,
    childWorkflowRunId: String(nodeId),
    waitData: [{ workflowName: 'take' }],
  }));
  const api = {
    v1DurableTaskEventLogList: (_tenant: string, _id: string, _page: object, options: never) => answer(steps, options),
    v1WorkflowRunGet: (id: string, _query: never, options: never) =>
      answer({ run: { input: earlier?.[+id] } }, options),
  };
  const sendEvent = async (_id: string, _count: number, { triggerOpts }: { triggerOpts: [{ input: string }] }) => {
    outcome.sent.push(JSON.parse(triggerOpts[0].input));
    return { runEntries: [] };
  };
  const members = {
    v1: { api },
    action: { durableTaskInvocationCount: 2 },
    runtime: {},
    supportsEviction: true,
    throwIfCancelled: () => {},
    nextChildIndex: () => 0,
    _sendEventLock: Promise.resolve(),
    _durableListener: { sendEvent },
  };
  const durable = Object.create(DurableContext.prototype, Object.getOwnPropertyDescriptors(members));
  const log = { warn: () => outcome.warnings++ } as never;
  await Promise.all(
    inputs.map((input) =>
      spawnInEarlierForm(durable, 'take', input as object, log, () => durable.spawnChild('take', input)),
    ),
  );
  return outcome;
}

test('a resumed durable task repeats stored steps with unmarked binary data in their form and order', async () => {
  const { sent } = await resume([marked, text, marked, marked], [unmarked, text, unmarked]);
  assert.deepEqual(sent, [unmarked, text, unmarked, marked]);
});

test('a resumed durable task of a later release reads only up to its first step with binary data', async () => {
  const inputs = [marked, text, marked, marked];
  assert.deepEqual(await resume(inputs, inputs), { sent: inputs, requests: 2, warnings: 0 });
  assert.equal((await resume([text], [text])).requests, 0);
});

test('a silent HTTP port delays a resumed durable task only once, and keeps its steps in order', async () => {
  const inputs = [marked, text, marked, marked];
  assert.deepEqual(await resume(inputs), { sent: inputs, requests: 1, warnings: 1 });
});
