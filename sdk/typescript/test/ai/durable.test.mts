import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  APICallError,
  dynamicTool,
  generateObject,
  generateText,
  isStepCount,
  jsonSchema,
  type ModelMessage,
  Output,
  streamObject,
  streamText,
  ToolLoopAgent,
  tool,
} from 'ai';
import { currentCall } from 'limpet';
import { atMostOnce, durable, withoutStep } from 'limpet/ai';
import PQueue from 'p-queue';
import { z } from 'zod';
import { Gate, settle, waitFor } from '../support.mjs';
import {
  callOf,
  FakeModel,
  failedRequest,
  forever,
  type Host,
  modelsByName,
  once,
  overloaded,
  raise,
  Shop,
  serve,
  toolOf,
} from './support.mjs';

type Agent = Shop['agent'];
const prompt = 'refund';

async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

const textOf = ({ steps }: { steps: { text: string }[] }) => steps.map(({ text }) => text).join('');

/** Each way returns all the text of its run. */
const ways: Record<string, (agent: Agent, self: Host) => Promise<string>> = {
  generateText: async (agent) => textOf(await generateText({ ...durable(agent), prompt })),
  textStream: async (agent) => (await collect(streamText({ ...durable(agent), prompt }).textStream)).join(''),
  async stream(agent) {
    const parts = await collect(streamText({ ...durable(agent), prompt }).stream);
    return parts.map((part) => (part.type === 'text-delta' ? part.text : '')).join('');
  },
  async toUIMessageStream(agent) {
    const chunks = await collect(streamText({ ...durable(agent), prompt }).toUIMessageStream());
    return chunks.map((chunk) => (chunk.type === 'text-delta' ? chunk.delta : '')).join('');
  },
  async consumeStream(agent) {
    const result = streamText({ ...durable(agent), prompt });
    await result.consumeStream();
    return textOf({ steps: await result.steps });
  },
  'ToolLoopAgent.generate': async (agent) => textOf(await new ToolLoopAgent(durable(agent)).generate({ prompt })),
  async 'ToolLoopAgent.stream'(agent) {
    return (await collect((await new ToolLoopAgent(durable(agent)).stream({ prompt })).textStream)).join('');
  },
  async prepareCall({ model, tools }) {
    const prepareCall = <T,>(options: T) => ({ ...options, model, tools });
    return textOf(
      await new ToolLoopAgent(durable({ model: new FakeModel(() => ['unused']), prepareCall })).generate({ prompt }),
    );
  },
  async prepareStep(agent) {
    const settings = { ...agent, model: new FakeModel(() => ['unused']), prepareStep: () => ({ model: agent.model }) };
    return textOf(await generateText({ ...durable(settings), prompt }));
  },
  async 'a model by name'(agent) {
    modelsByName.fake = agent.model;
    return textOf(await generateText({ ...durable({ ...agent, model: 'fake' }), prompt }));
  },
  'history.run': async (agent, self) => textOf({ steps: await (await self.history.run(agent, prompt)).steps }),
};

for (const [way, runAgent] of Object.entries(ways)) {
  test(`${way} continues where its worker has died`, async (t) => {
    const kills = [
      { text: 'paying 1 done 2', amount: 1 },
      { step: 'model', text: 'paying 1 done 2', amount: 1 },
      { step: 'model', stored: false, text: 'paying 2 done 3', amount: 2 },
      { step: 'tool pay c1', text: 'paying 1 done 2', amount: 1 },
      { step: 'tool pay c1', stored: false, text: 'paying 1 done 2', amount: 1, isUnknown: true },
      { step: 'model', count: 2, text: 'paying 1 done 2', amount: 1 },
      { step: 'model', count: 2, stored: false, text: 'paying 1 done 3', amount: 1 },
      { inside: 'model', text: 'paying 2 done 3', amount: 2 },
      { inside: 'tool', text: 'paying 1 done 2', amount: 1, isUnknown: true },
    ];
    let shop: Shop;
    const { cluster, run, takeLog } = serve(t, (self) => runAgent(shop.agent, self));
    for (const { step, count, stored, inside, text, amount, isUnknown } of kills) {
      shop = new Shop();
      const { script } = shop.model;
      const die = once(() => cluster.killWorker());
      if (step) cluster.killWorkerAfterStep(step, { count, stored });
      if (inside === 'model') shop.model.script = (request) => [...script(request), settle, die];
      if (inside === 'tool') shop.afterPayment = (signal) => [die(), signal?.throwIfAborted()];
      assert.equal(await run(), text);
      assert.deepEqual(shop.amounts, [amount]);
      const result = shop.model.results.at(-1);
      if (isUnknown) {
        assert.match(JSON.stringify(result), new RegExp(`outcome is unknown.*Do not repeat.*${shop.payments[0]?.id}`));
        takeLog(/the outcome of the tool 'pay' is unknown/);
      } else {
        assert.deepEqual(result, { type: 'json', value: { paid: amount } });
      }
    }
  });
}

test('an ordinary tool runs again with the same ID, and its inner steps stay', async (t) => {
  const [ids, inner]: [string[], string[]] = [[], []];
  const model = new FakeModel(({ hasResults }) => (hasResults ? ['ok'] : [callOf('book', 'a')]));
  const book = toolOf(({ stepId }) => {
    ids.push(stepId as string);
    return currentCall().step('pay', () => inner.push('paid'), { atMostOnce: true });
  });
  const agent = { model, tools: { book }, stopWhen: isStepCount(2) };
  const { cluster, run } = serve(t, async () => (await generateText({ ...durable(agent), prompt })).text);
  cluster.killWorkerAfterStep('pay');
  assert.equal(await run(), 'ok');
  assert.deepEqual([ids, inner], [[ids[0], ids[0]], ['paid']]);
});

test('text is live, but a tool call appears only after the answer is stored', async (t) => {
  const gate = new Gate();
  const seen: string[] = [];
  const model = new FakeModel(() => ['before', callOf('look', 'a'), 'after', () => gate.opened]);
  const { run } = serve(t, async () => {
    const { stream } = streamText({ ...durable({ model, tools: { look: toolOf(() => 1) } }), prompt });
    for await (const part of stream) seen.push(part.type === 'text-delta' ? part.text : part.type);
  });
  const running = run();
  await settle();
  const early = [...seen];
  gate.open();
  await running;
  assert.ok(early.includes('before') && early.includes('after') && !early.includes('tool-call'));
  assert.ok(seen.includes('tool-result'));
});

test('a reader that leaves early stops the request when the method returns', async (t) => {
  const model = new FakeModel(({ n }) => [`first ${n}`, forever]);
  const { cluster, run } = serve(t, async () => {
    for await (const text of streamText({ ...durable({ model }), prompt }).textStream) return text;
    return '';
  });
  cluster.killWorkerAfterStep('model');
  assert.equal(await run(), 'first 1');
  assert.deepEqual(
    model.requests.map(({ abortSignal }) => abortSignal?.aborted),
    [true],
  );
});

test('a reader that leaves during a tool lets the tool finish', async (t) => {
  const shop = new Shop();
  let started: Gate;
  shop.afterPayment = () => Promise.all([started.open(), settle()]);
  const { cluster, run } = serve(t, async () => {
    started = new Gate();
    const result = streamText({ ...durable(shop.agent), prompt, onToolExecutionEnd: started.open });
    void result.consumeStream();
    await started.opened;
  });
  cluster.killWorkerAfterStep('tool pay c1');
  await run();
  assert.deepEqual([shop.amounts, shop.model.requests.length], [[1], 1]);
});

test("a tool that never ends doesn't block its key after the method has returned", async (t) => {
  t.mock.timers.enable({ apis: ['setInterval', 'Date'] });
  const shop = new Shop();
  const started = new Gate();
  shop.afterPayment = () => [started.open(), forever()][1];
  const { key, run } = serve(t, async (_, argument) => {
    if (argument === 'next') return 'served';
    void streamText({ ...durable(shop.agent), prompt }).consumeStream();
    return started.opened;
  });
  const call = await key.run.start('');
  await started.opened.then(settle);
  await call.cancel();
  let result: unknown;
  void run('next').then((value) => (result = value));
  for (const ms of [0, 1000, 3_600_000]) {
    assert.equal(result, undefined);
    t.mock.timers.tick(ms);
    await settle();
  }
  assert.equal(result, 'served');
});

const schema = z.object({ n: z.number() });
const objectWays: Record<string, (model: FakeModel) => Promise<unknown>> = {
  'Output.object': async (model) =>
    (await generateText({ ...durable({ model, output: Output.object({ schema }) }), prompt })).output,
  partialOutputStream: async (model) =>
    (
      await collect(
        streamText({ ...durable({ model }), output: Output.object({ schema }), prompt }).partialOutputStream,
      )
    ).at(-1),
  generateObject: async (model) => (await generateObject({ ...durable({ model }), schema, prompt })).object,
  streamObject: async (model) =>
    (await collect(streamObject({ ...durable({ model }), schema, prompt, onError() {} }).partialObjectStream)).at(-1),
};

for (const [way, ask] of Object.entries(objectWays)) {
  test(`${way} gets the stored object, also after a retry of the AI SDK`, async (t) => {
    const model = new FakeModel(({ n }) => (n === 1 ? raise(overloaded()) : ['{"n":', `${n}}`]));
    const { cluster, run, takeLog } = serve(t, () => ask(model));
    cluster.killWorkerAfterStep('model');
    assert.deepEqual(await run(), { n: 2 });
    assert.equal(model.requests.length, 2);
    takeLog(failedRequest);
  });
}

test('all attempts see the same Dates, bytes, undefined and errors', async (t) => {
  const value = {
    at: new Date(5),
    bytes: new Uint8Array([1, 2]),
    list: [undefined, Number.NaN, 2 ** 60, new Map([[1, new Set(['a'])]])],
    half: '\ud83d',
    odd: { $ai: 'Date', '$limpet.bytes': 1 },
  };
  class BankError extends Error {
    override name = 'BankError';
    status = 402;
    request = { key: 'secret' };
  }
  const tools = {
    rich: {
      ...toolOf(() => value),
      toModelOutput: ({ output }: { output: unknown }) => ({
        type: 'text' as const,
        value: (output as typeof value).at.toISOString(),
      }),
    },
    empty: toolOf(() => undefined),
    failing: toolOf(() => raise(new BankError(`declined ${Math.random()}`))),
    throwing: toolOf(() => raise({ code: 7 })),
    mcp: dynamicTool({
      inputSchema: jsonSchema({ type: 'object' }),
      execute: async () => ({ content: [Math.random()] }),
    }),
  };
  const search = { providerExecuted: true, dynamic: true };
  const model = new FakeModel(({ hasResults }) =>
    hasResults
      ? ['\ud83d', '\ude00']
      : [
          { type: 'file', mediaType: 'image/png', data: { type: 'data', data: new Uint8Array([9]) } },
          callOf('search', 's', {}, search),
          { type: 'tool-result', toolCallId: 's', toolName: 'search', result: { hits: 1 }, dynamic: true },
          ...Object.keys(tools).map((name) =>
            callOf(name, name, {}, { providerMetadata: { fake: { signature: name } } }),
          ),
        ],
  );
  const seen: { outputs: unknown[]; messages: ModelMessage[]; timestamp: Date }[] = [];
  const { cluster, run } = serve(t, async (_, way) => {
    const settings = { ...durable({ model, tools, stopWhen: isStepCount(2) }), prompt };
    const result = way === 'stream' ? streamText(settings) : await generateText(settings);
    const [first] = await result.steps;
    const outputs = (first?.content ?? []).flatMap((part) =>
      part.type === 'tool-result' ? [part.output] : part.type === 'tool-error' ? [part.error] : [],
    );
    seen.push({ outputs, messages: await result.responseMessages, timestamp: first?.response.timestamp as Date });
    await currentCall().step('end', () => {});
    return result.text;
  });
  for (const way of ['stream', 'generate']) {
    cluster.killWorkerAfterStep('end');
    assert.equal(await run(way), '😀');
    const [first, second] = seen.splice(0);
    assert.deepEqual(second, first);
    assert.deepEqual(first?.timestamp, new Date(7));
    assert.deepEqual(
      first?.outputs.find((output) => Object(output).at),
      value,
    );
    assert.ok(first?.outputs.includes(undefined));
    const error = first?.outputs.find((output) => output instanceof Error);
    assert.deepEqual({ ...error }, { name: 'BankError', status: 402 });
    assert.deepEqual(model.results[0], { type: 'text', value: new Date(5).toISOString() });
    assert.deepEqual(model.results[3], { type: 'error-text', value: '{"code":7}' });
    assert.match(JSON.stringify(model.requests.at(-1)?.prompt), /"signature":"rich"/);
  }
});

test('preliminary results are live, and only the last result is stored', async (t) => {
  let runs = 0;
  const gate = new Gate();
  const slow = tool({
    inputSchema: z.object({}),
    async *execute() {
      runs++;
      yield 'begun';
      await gate.opened;
      yield 'ended';
    },
  });
  const model = new FakeModel(() => [callOf('slow', 'a')]);
  const attempts: string[][] = [];
  const { cluster, run } = serve(t, async () => {
    const outputs: string[] = [];
    attempts.push(outputs);
    for await (const part of streamText({ ...durable({ model, tools: { slow } }), prompt }).stream) {
      if (part.type !== 'tool-result') continue;
      outputs.push(`${part.output}${part.preliminary ? '?' : ''}`);
      gate.open();
    }
    await currentCall().step('end', () => {});
  });
  cluster.killWorkerAfterStep('end');
  await run();
  assert.deepEqual(attempts, [
    ['begun?', 'ended?', 'ended'],
    ['ended?', 'ended'],
  ]);
  assert.equal(runs, 1);
});

test('a tool without a step changes the state, and sets a timer', async (t) => {
  const model = new FakeModel(({ hasResults }) => (hasResults ? ['ok'] : [callOf('slow', 'a'), callOf('rename', 'b')]));
  const { cluster, run, runners } = serve(t, async (self) => {
    const rename = toolOf(() => {
      self.state.title += 'new';
      self.timer('later', { after: '1d' });
      self.cancelTimer('later');
      return currentCall().step('note', () => 1);
    });
    const tools = { slow: toolOf(settle), rename: withoutStep(rename) };
    return streamText({ ...durable({ model, tools, stopWhen: isStepCount(2) }), prompt }).text;
  });
  cluster.killWorkerAfterStep('model', { count: 2 });
  assert.equal(await run(), 'ok');
  assert.deepEqual(await runners.readState('ann'), { title: 'new' });
});

test("Limpet's error about a tool ends the run, and doesn't reach the model", async (t) => {
  const model = new FakeModel(() => [callOf('broken', 'a')]);
  const cycle: unknown[] = [];
  cycle.push(cycle);
  const { run, takeLog } = serve(t, async (self, mistake) => {
    const broken = toolOf(() => (mistake === 'state' ? Object.assign(self.state, { title: 'new' }) : cycle));
    const settings = { ...durable({ model, tools: { broken }, stopWhen: isStepCount(5) }), prompt };
    await (mistake === 'state' ? generateText(settings) : collect(streamText(settings).textStream));
  });
  await assert.rejects(run('state'), { code: 'limpet.bad_state', reason: /state.title/ });
  await assert.rejects(run('cycle'), { code: 'limpet.bad_state', reason: /contains itself/ });
  assert.equal(model.requests.length, 2);
  takeLog(/the run ends at the tool 'broken'/, /the run ends at the tool 'broken'/);
});

test('many parallel tools keep their own results', async (t) => {
  const ids = [...Array(20).keys()];
  const model = new FakeModel(({ hasResults }) =>
    hasResults ? ['ok'] : ids.map((i) => callOf('pay', `c${i}`, { amount: i })),
  );
  const shop = new Shop();
  const all = new Gate();
  shop.afterPayment = () => (shop.payments.length === ids.length ? all.open() : all.opened);
  const { cluster, run } = serve(t, async () => streamText({ ...durable({ ...shop.agent, model }), prompt }).text);
  cluster.killWorkerAfterStep('model', { count: 2, stored: false });
  await run();
  assert.deepEqual(shop.amounts, ids);
  assert.deepEqual(
    model.results,
    ids.map((paid) => ({ type: 'json', value: { paid } })),
  );
});

for (const order of ['in sequence', 'in parallel', 'in parallel with one agent']) {
  test(`two runs ${order} keep their answers, although their tool calls have the same ID`, async (t) => {
    const shop = new Shop();
    shop.model.script = ({ n, hasResults, question, prompt }) =>
      hasResults
        ? [`${question} ${JSON.stringify(prompt.at(-1)).match(/"paid":(\d+)/)?.[1]}`]
        : [question === 'a' && n < 3 ? settle : () => {}, callOf('pay', 'same', { amount: question.charCodeAt(0) })];
    const { cluster, run } = serve(t, async () => {
      const shared = order.endsWith('agent') && new ToolLoopAgent(durable(shop.agent));
      const ask = async (prompt: string) =>
        (await (shared || new ToolLoopAgent(durable(shop.agent))).stream({ prompt })).text;
      const texts =
        order === 'in sequence' ? [await ask('a'), await ask('b')] : await Promise.all([ask('a'), ask('b')]);
      return currentCall().step('end', () => texts);
    });
    cluster.killWorkerAfterStep('end', { stored: false });
    assert.deepEqual(await run(), ['a 97', 'b 98']);
    assert.deepEqual([shop.amounts.sort(), shop.model.requests.length], [[97, 98], 4]);
  });
}

for (const [way, runAgent] of Object.entries({
  generateText: (agent: Agent, messages: ModelMessage[]) => generateText({ ...durable(agent), messages }),
  streamText: (agent: Agent, messages: ModelMessage[]) => streamText({ ...durable(agent), messages }).text,
})) {
  for (const first of ['answered', 'still running', 'a file']) {
    test(`runs of ${way} that begin in another order fail, if the first question was ${first}`, async (t) => {
      const shop = new Shop();
      const { script } = shop.model;
      shop.model.script = (request) => (first === 'still running' && request.n === 1 ? [forever] : script(request));
      const questions = ['a', 'b'].map((text): ModelMessage => {
        const file = { type: 'file' as const, mediaType: 'text/plain', data: Buffer.from(text) };
        return { role: 'user', content: first === 'a file' ? [file] : text };
      });
      const { cluster, run } = serve(t, async () => {
        const runs = questions.reverse().map((question) => runAgent(shop.agent, [question]));
        for (const ended of await Promise.allSettled(runs)) if (ended.status === 'rejected') throw ended.reason;
      });
      cluster.killWorkerAfterStep('tool pay c2 (run 2)');
      await assert.rejects(run(), { reason: /another question/ });
      assert.ok(
        shop.amounts.every((amount) => amount <= 2),
        shop.amounts.join(),
      );
    });
  }
}

test("a sub-agent's other question ends the run, so that the model can't call its tool again", async (t) => {
  const shop = new Shop();
  let attempts = 0;
  const model = new FakeModel(({ n }) => [callOf('delegate', `d${n}`)]);
  const delegate = toolOf(async () => {
    for (const prompt of ++attempts === 1 ? 'ab' : 'ba') await streamText({ ...durable(shop.agent), prompt }).text;
  });
  const agent = { model, tools: { delegate }, stopWhen: isStepCount(2) };
  const { cluster, run, takeLog } = serve(t, async () => (await generateText({ ...durable(agent), prompt })).text);
  cluster.killWorkerAfterStep('tool pay c1');
  await assert.rejects(run(), { reason: /another question/ });
  assert.deepEqual(shop.amounts, [1]);
  takeLog(/the step 'tool delegate d1' has thrown/, /the run ends/);
});

test('a tool with atMostOnce refuses to run in a method without durable', async (t) => {
  const shop = new Shop();
  const { run, takeLog } = serve(t, async () => (await generateText({ ...shop.agent, prompt })).text);
  await run();
  assert.deepEqual(shop.amounts, []);
  takeLog(/use durable/);
});

test('a copy of a tool with atMostOnce can call the original function', async (t) => {
  const shop = new Shop();
  const { pay } = shop.agent.tools;
  const logged: typeof pay = { ...pay, execute: (input, options) => pay.execute(input, options) };
  const { run } = serve(
    t,
    async () => (await generateText({ ...durable({ ...shop.agent, tools: { pay: logged } }), prompt })).text,
  );
  assert.deepEqual([await run(), shop.amounts], ['done 2', [1]]);
});

test('a tool that changes the state learns the remedy', async (t) => {
  const { run, takeLog } = serve(t, async (self) => {
    const pay = toolOf(async () => {
      self.state.title = 'paid';
    });
    return (await generateText({ ...durable({ ...new Shop().agent, tools: { pay } }), prompt })).text;
  });
  await assert.rejects(run(), { reason: /needs withoutStep/ });
  takeLog(/the run ends/);
});

test('the only run of a call can have the time in its prompt', async (t) => {
  const shop = new Shop();
  let time = 0;
  const { cluster, run } = serve(
    t,
    async () => (await generateText({ ...durable(shop.agent), prompt: `at ${++time}` })).text,
  );
  cluster.killWorkerAfterStep('tool pay c1');
  assert.deepEqual([await run(), shop.amounts, time], ['done 2', [1], 2]);
});

test('instructions and prepareStep can add the time to a question', async (t) => {
  const shop = new Shop();
  let time = 0;
  const { cluster, run } = serve(t, async () => {
    const prepareStep = ({ messages }: { messages: ModelMessage[] }) => ({
      messages: messages.length > 1 ? messages : [{ role: 'user' as const, content: `at ${time}` }],
    });
    const agent = { ...shop.agent, instructions: `at ${++time}`, prepareStep };
    return (await generateText({ ...durable(agent), prompt })).text;
  });
  cluster.killWorkerAfterStep('tool pay c1');
  assert.deepEqual([await run(), shop.amounts], ['done 2', [1]]);
});

for (const way of ['generateText', 'history.run']) {
  test(`${way} runs no tool of an answer that has one ID twice`, async (t) => {
    const shop = new Shop();
    shop.model.script = () => [callOf('pay', 'call_0', { amount: 1 }), callOf('pay', 'call_0', { amount: 2 })];
    const { run, takeLog } = serve(t, async (self) => ways[way]?.(shop.agent, self));
    await assert.rejects(run(), { reason: /the ID 'call_0' for two tool calls/ });
    takeLog(failedRequest);
    assert.deepEqual(shop.amounts, []);
  });

  test(`a retry of ${way} keeps the payment, and asks the failed model again`, async (t) => {
    const shop = new Shop();
    const { script } = shop.model;
    shop.model.script = (request) => (request.n === 2 ? ['so', () => raise(new Error('down'))] : script(request));
    const { key, takeLog } = serve(t, async (self) => ways[way]?.(shop.agent, self));
    assert.deepEqual([await key.retried(), shop.amounts], ['paying 1 done 3', [1]]);
    takeLog(failedRequest);
  });
}

test('a sub-agent takes inner steps', async (t) => {
  const shop = new Shop();
  const model = new FakeModel(({ hasResults }) => (hasResults ? ['ok'] : [callOf('delegate', 'a')]));
  const delegate = toolOf(async () => streamText({ ...durable(shop.agent), prompt }).text);
  const agent = { model, tools: { delegate }, stopWhen: isStepCount(2) };
  const { cluster, run } = serve(t, async () => (await generateText({ ...durable(agent), prompt })).text);
  cluster.killWorkerAfterStep('tool pay c1');
  assert.equal(await run(), 'ok');
  assert.deepEqual([shop.amounts, model.results], [[1], [{ type: 'text', value: 'done 2' }]]);
});

test("a model's error keeps its type, and a retry of the call asks again", async (t) => {
  const error = overloaded();
  const model = new FakeModel(({ n }) => (n === 1 ? raise(error) : ['ok']));
  const caught: unknown[] = [];
  const { key, takeLog } = serve(t, async () => {
    const asking = generateText({ ...durable({ model, maxRetries: 0 }), prompt });
    return (await asking.catch((thrown: unknown) => raise(caught[caught.push(thrown) - 1]))).text;
  });
  assert.equal(await key.retried(), 'ok');
  assert.ok(caught.length === 1 && caught[0] instanceof APICallError && caught[0] !== error);
  takeLog(failedRequest);
});

for (const failure of ['request', 'part', 'broken stream', 'timeout']) {
  test(`after a failed ${failure}, a later attempt takes the same fallback`, async (t) => {
    if (failure === 'timeout') t.mock.timers.enable({ apis: ['setTimeout'] });
    const scripts = {
      request: () => raise(overloaded()),
      part: () => ['so', { type: 'error' as const, error: overloaded() }, callOf('pay', 'x', { amount: 9 })],
      'broken stream': () => ['so', () => raise(overloaded())],
      timeout: () => [() => t.mock.timers.tick(10), forever],
    };
    const model = new FakeModel(scripts[failure as keyof typeof scripts]);
    const shop = new Shop();
    const errors: unknown[] = [];
    const { cluster, run, takeLog } = serve(t, async () => {
      const settings = { ...durable({ ...shop.agent, model, maxRetries: 0 }), prompt };
      try {
        if (failure === 'timeout') await generateText({ ...settings, timeout: { stepMs: 10 } });
        await collect(streamText({ ...settings, onError: ({ error }) => void errors.push(error) }).textStream);
      } catch (error) {
        errors.push(error);
      }
      return (await generateText({ ...durable(shop.agent), prompt })).text;
    });
    cluster.killWorkerAfterStep('tool pay c1 (run 2)');
    assert.equal(await run(), 'done 2');
    assert.deepEqual([model.requests.length, shop.amounts, errors.length], [1, [1], 2]);
    takeLog(failedRequest);
    for (const error of errors) {
      if (failure === 'timeout') assert.equal((error as Error).name, 'TimeoutError');
      else assert.ok(APICallError.isInstance(error) && error.statusCode === 529);
    }
  });
}

test("the AI SDK's retries of a stream take the place of the failed request", async (t) => {
  const shop = new Shop();
  const { script } = shop.model;
  const part = { type: 'error' as const, error: overloaded() };
  shop.model.script = (request) =>
    [() => raise(overloaded()), () => [part], () => ['so', part]][request.n - 1]?.() ?? script(request);
  const settings = { ...shop.agent, streamRetries: 1, onError() {} };
  const { cluster, run, takeLog } = serve(t, async () =>
    textOf({ steps: await streamText({ ...durable(settings), prompt }).steps }),
  );
  cluster.killWorkerAfterStep('tool pay c4');
  assert.equal(await run(), 'paying 4 done 5');
  assert.deepEqual(shop.amounts, [4]);
  takeLog(failedRequest, failedRequest, failedRequest);
});

test('a retry of the call asks the model again, also if a step has followed its error', async (t) => {
  const model = new FakeModel(({ n }) => (n === 1 ? raise(overloaded()) : ['ok']));
  const { key, takeLog } = serve(t, async () => {
    try {
      return (await generateText({ ...durable({ model, maxRetries: 0 }), prompt })).text;
    } finally {
      await currentCall().step('report', () => {});
    }
  });
  assert.equal(await key.retried(), 'ok');
  takeLog(failedRequest);
});

test("each attempt gets the same copy of a model's error, without its request and its cookies", async (t) => {
  const data = { error: { code: 'rate_limit' } };
  const responseHeaders = { 'retry-after': '1', 'set-cookie': 'private' };
  const details = { message: 'slow down', url: 'fake:', statusCode: 429, responseHeaders, data };
  const model = new FakeModel(() => raise(new APICallError({ ...details, requestBodyValues: { key: 'private' } })));
  const caught: unknown[] = [];
  const { cluster, run, takeLog } = serve(t, async () => {
    await generateText({ ...durable({ model, maxRetries: 0 }), prompt }).catch((error) => caught.push(error));
    await currentCall().step('end', () => {});
  });
  cluster.killWorkerAfterStep('end');
  await run();
  assert.deepEqual([caught.length, caught[1], model.requests.length], [2, caught[0], 1]);
  const [copy] = caught;
  assert.ok(copy instanceof APICallError && APICallError.isInstance(copy));
  assert.deepEqual([copy.isRetryable, copy.responseHeaders, copy.data], [true, { 'retry-after': '1' }, data]);
  assert.doesNotMatch(JSON.stringify(copy), /private/);
  takeLog(failedRequest);
});

test('the AI SDK retries a request whose error is very large', async (t) => {
  const texts = Object.fromEntries(Array.from({ length: 8 }, (_, i) => [`text${i}`, '\x01'.repeat(2000)]));
  const error = Object.assign(overloaded(), texts, { message: '\x01'.repeat(100_000) });
  const model = new FakeModel(({ n }) => (n === 1 ? raise(error) : ['ok']));
  const { run, takeLog } = serve(t, async () => (await generateText({ ...durable({ model }), prompt })).text);
  assert.equal(await run(), 'ok');
  takeLog(failedRequest);
});

test('a model can use the ID of a call with an unknown outcome again', async (t) => {
  const shop = new Shop();
  shop.model.script = ({ n }) => (n < 3 ? [callOf('pay', 'call_0', { amount: n })] : ['ok']);
  const { cluster, run, takeLog } = serve(t, async () => (await generateText({ ...durable(shop.agent), prompt })).text);
  cluster.killWorkerAfterStep('tool pay call_0', { stored: false });
  assert.deepEqual([await run(), shop.amounts], ['ok', [1, 2]]);
  assert.notEqual(shop.payments[0]?.id, shop.payments[1]?.id);
  takeLog(/is unknown/);
});

test('a tool without a step has no stepId', async (t) => {
  const model = new FakeModel(() => [callOf('pay', 'a')]);
  const tools = { pay: withoutStep(toolOf(({ stepId }) => stepId)) };
  const { run, takeLog } = serve(t, (self) => self.history.run({ model, tools }, prompt));
  await assert.rejects(run(), { reason: /'pay' has withoutStep, so it has no stepId/ });
  takeLog(/the run ends/);
});

test("a tool's timeout is stored as its error", async (t) => {
  const shop = new Shop();
  shop.afterPayment = (signal) => waitFor('the timeout', () => signal?.throwIfAborted());
  const settings = { ...shop.agent, timeout: { toolMs: 20 } };
  const { cluster, run } = serve(t, async () => (await generateText({ ...durable(settings), prompt })).text);
  cluster.killWorkerAfterStep('tool pay c1');
  await run();
  assert.match(JSON.stringify(shop.model.results), /TimeoutError/);
});

test('the end of an attempt is neither a stop nor the error of a tool', async (t) => {
  const shop = new Shop();
  const types: string[] = [];
  const settings = { ...shop.agent, tools: { pay: shop.pay } };
  const { cluster, run } = serve(t, async () => {
    for await (const { type } of streamText({ ...durable(settings), prompt }).stream) types.push(type);
  });
  const die = once(() => cluster.killWorker());
  shop.afterPayment = (signal) => [die(), signal?.throwIfAborted()];
  await run();
  assert.ok(!types.includes('tool-error') && !types.includes('error'));
  assert.deepEqual(shop.model.results, [{ type: 'json', value: { paid: 1 } }]);
});

test('a cancelled call ends a silent request', async (t) => {
  const model = new FakeModel(() => ['so', forever]);
  const ended = new Gate();
  const { key } = serve(t, () => collect(streamText({ ...durable({ model }), prompt }).textStream).finally(ended.open));
  const call = await key.run.start('');
  await settle();
  await call.cancel();
  await ended.opened;
  assert.equal(model.requests[0]?.abortSignal?.aborted, true);
});

for (const way of ['stream', 'generate']) {
  test(`a later attempt of ${way} ends where the signal has stopped the answer`, async (t) => {
    const shop = new Shop();
    let stop: AbortController;
    shop.model.script = () => ['so ', 'far', callOf('pay', 'x', { amount: 1 }), () => stop.abort(), forever];
    const { cluster, run } = serve(t, async () => {
      stop = new AbortController();
      const settings = { ...durable({ ...shop.agent, abortSignal: stop.signal }), prompt };
      const result = way === 'stream' ? streamText(settings) : await generateText(settings);
      return [await result.text, await result.finishReason];
    });
    cluster.killWorkerAfterStep('model');
    assert.deepEqual(await run(), [way === 'stream' ? 'so far' : '', 'interrupted']);
    assert.deepEqual([shop.amounts, shop.model.requests.length], [[], 1]);
  });
}

test("the signal of a ToolLoopAgent's call also stores the text so far", async (t) => {
  let stop: AbortController;
  const model = new FakeModel(() => ['so far', settle, () => stop.abort(), forever]);
  const { cluster, run } = serve(t, async () => {
    stop = new AbortController();
    const result = await new ToolLoopAgent(durable({ model })).stream({ prompt, abortSignal: stop.signal });
    return (await collect(result.textStream)).join('');
  });
  cluster.killWorkerAfterStep('model');
  assert.deepEqual([await run(), model.requests.length], ['so far', 1]);
});

test('an answer with many tokens and raw chunks fits into its step', async (t) => {
  const providerMetadata = { fake: { itemId: 'x'.repeat(1000) } };
  const token = { type: 'reasoning-delta' as const, id: 'r', delta: 'word ', providerMetadata };
  const raw = { type: 'raw' as const, rawValue: 'x'.repeat(1 << 20) };
  const model = new FakeModel(() => [raw, raw, raw, raw, ...Array(5000).fill(token)]);
  const { cluster, run } = serve(t, async () => {
    let [count, last]: [number, unknown] = [0, undefined];
    for await (const part of (await durable({ model }).model.doStream({ prompt: [] })).stream) {
      if (part.type === 'reasoning-delta') [count, last] = [count + 1, part];
    }
    return [count, last];
  });
  cluster.killWorkerAfterStep('model');
  assert.deepEqual([await run(), model.requests.length], [[5000, token], 1]);
});

test('outside of a method and in a shared method, an agent takes no steps', async (t) => {
  const model = new FakeModel(({ hasResults }) => (hasResults ? ['ok'] : [callOf('look', 'a')]));
  const agent = { model, tools: { look: atMostOnce(toolOf(() => 1)) }, stopWhen: isStepCount(2) };
  const ask = async () => streamText({ ...durable(agent), prompt }).text;
  assert.equal(await ask(), 'ok');
  assert.equal(await serve(t, ask).key.look(), 'ok');
  await assert.rejects(generateText({ ...durable({ ...agent, abortSignal: AbortSignal.abort() }), prompt }), {
    name: 'AbortError',
  });
});

test('settings from outside of a method refuse to run in one', async (t) => {
  const shop = new Shop();
  const settings = { ...durable(shop.agent), prompt };
  const { run } = serve(t, async (self, way) => {
    if (way === 'history') await self.history.run(settings, prompt);
    else await (way === 'stream' ? collect(streamText(settings).textStream) : generateText(settings));
  });
  for (const way of ['stream', 'generate'])
    await assert.rejects(run(way), { reason: /durable was called outside of a method/ });
  assert.equal(shop.model.requests.length, 0);
  await run('history');
  assert.deepEqual(shop.amounts, [1]);
});

test('two keys behind one queue keep their own steps', async (t) => {
  const queue = new PQueue({ concurrency: 1 });
  const shop = new Shop();
  const { cluster, runners } = serve(t, async (self, way) => {
    const settings = durable(shop.agent);
    const job = async () =>
      way === 'history' ? self.history.run(shop.agent, self.key) : streamText({ ...settings, prompt });
    const text = await queue.add(async () => (await job()).text);
    await currentCall().step(`end ${self.key}`, () => {});
    return text;
  });
  for (const way of ['durable', 'history']) {
    const first = shop.model.requests.length;
    cluster.killWorkerAfterStep('end bob');
    const texts = await Promise.all(['ann', 'bob'].map((key) => runners.key(key).run(way)));
    assert.deepEqual(texts.sort(), [`done ${first + 2}`, `done ${first + 4}`]);
  }
  assert.equal(new Set(shop.payments.map(({ id }) => id)).size, 4);
  assert.deepEqual(shop.amounts, [1, 3, 5, 7]);
});

test('wrong arguments are refused', () => {
  const look = toolOf(() => 1);
  assert.throws(() => atMostOnce(tool({ inputSchema: z.object({}) })), /must be a tool with the function execute/);
  assert.throws(() => withoutStep(atMostOnce(look)), /already has atMostOnce/);
  assert.throws(() => durable(new ToolLoopAgent({ model: new FakeModel(() => []) }) as never), /pass its settings/);
});
