import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { APICallError, generateText, isStepCount, type ModelMessage, streamText, tool, type UIMessage } from 'ai';
import { App, AppError, currentCall } from 'limpet';
import { Chat, durable, History, withoutStep } from 'limpet/ai';
import { z } from 'zod';
import { Gate, settle, takeValues, textsOf } from '../support.mjs';
import { approve, approvingShop, attemptsOf, say, serveChat, summarize, typesOf } from './served-chat.mjs';
import {
  callOf,
  FakeModel,
  failedRequest,
  forever,
  once,
  overloaded,
  raise,
  Shop,
  serve,
  startCluster,
  toolOf,
} from './support.mjs';

test('chat streams the turn and the chunks, and publishes the turn', async (t) => {
  const shop = new Shop();
  const { send, key, chats } = serveChat(t, { ...shop.agent, instructions: 'hidden' });
  const updates = await chats.watch('ann', { after: (await key.messages()).cursor });
  const file = { type: 'file' as const, mediaType: 'image/png', url: 'data:image/png;base64,AAEC', filename: 'a.png' };
  const text = { type: 'text' as const, text: 'hi' };
  const message = { id: 'u1', role: 'user' as const, parts: [file, text], metadata: { $ai: 'Date' } };
  const forged = { ...text, providerMetadata: { fake: { forged: true } } };
  const { chunks, messages } = await send({
    message: { ...message, parts: [file, forged] },
    approvals: [],
    outputs: [],
  });
  assert.equal(
    typesOf(chunks),
    "turn start start-step text-start 'paying ' '1 ' text-end tool-input-available tool-output-available finish-step " +
      "start-step text-start 'done ' '2' text-end finish-step finish",
  );
  assert.deepEqual(messages[0], message);
  assert.doesNotMatch(JSON.stringify(messages), /hidden/);
  assert.doesNotMatch(JSON.stringify(shop.model.requests), /forged/);
  assert.deepEqual(await takeValues(updates, 1), [{ type: 'turn', position: 0 }]);
});

test('each attempt streams the same chunks, and the model gets exact messages in later turns', async (t) => {
  const signed = { providerMetadata: { fake: { signature: 's' } } };
  const model = new FakeModel(({ n, question, hasResults }) => {
    const thought = [
      { type: 'reasoning-start' as const, id: '0' },
      { type: 'reasoning-delta' as const, id: '0', delta: `hm ${n}` },
      { type: 'reasoning-end' as const, id: '0', ...signed },
    ];
    if (question === 'u2') return ['later'];
    const calls = hasResults ? [callOf('ask', 'b')] : [callOf('look', 'a', {}, signed), callOf('missing', 'm')];
    return [...thought, `text ${n}`, ...calls];
  });
  const look = {
    ...toolOf(() => ({ at: new Date(0) })),
    toModelOutput: () => ({ type: 'text' as const, value: 'short' }),
  };
  const agent = { model, tools: { look, ask: { ...toolOf(() => 1), needsApproval: true } }, stopWhen: isStepCount(5) };
  const { send, cluster } = serveChat(t, { ...agent, onEnd: once(() => cluster.killWorker()) as () => void });
  const { attempts, messages } = await send(say('u1'));
  const [first = [], second = []] = attempts;
  assert.ok(typesOf(first).includes('tool-approval-request'));
  assert.deepEqual(second.slice(0, first.length), first);
  assert.match(JSON.stringify(messages), /"output":\{"at":"1970/);
  await send(say('u2'));
  const [, inRun, later] = model.requests.map(({ prompt }) => JSON.parse(JSON.stringify(prompt.slice(0, 3))));
  assert.deepEqual(later, inRun);
  assert.match(JSON.stringify(later), /"signature":"s".*"signature":"s".*"short"/);
});

test('chat survives a kill after and inside each step', async (t) => {
  const shop = new Shop();
  const { send, cluster, takeLog } = serveChat(t, shop.agent);
  for (const stored of [true, false]) {
    for (const step of ['first', 'tool', 'second']) {
      const n = shop.model.requests.length + 1;
      cluster.killWorkerAfterStep(step === 'tool' ? `tool pay c${n}` : 'model', {
        stored,
        count: step === 'second' ? 2 : 1,
      });
      const { shown, attempts } = await send(say('u'));
      const [amount, ...more] = shop.payments.splice(0).map((payment) => payment.amount);
      const isUnknown = step === 'tool' && !stored;
      const state = isUnknown ? 'output-error' : 'output-available';
      assert.deepEqual(shown, ['u', `paying ${amount} `, `c${amount} ${state}`, `done ${shop.model.requests.length}`]);
      assert.deepEqual([more, attempts.length], [[], 2]);
      assert.doesNotMatch(typesOf(attempts[0] ?? []), /error/);
      if (isUnknown) takeLog(/is unknown/);
    }
  }
});

test('bad requests are refused before anything is streamed', async (t) => {
  const shop = new Shop();
  const { key } = serveChat(t, shop.agent);
  const { message } = say('u');
  const withPart = (part: unknown) => ({ message: { ...message, parts: [part] } });
  const file = { type: 'file', mediaType: 'image/png' };
  const requests: [unknown, string][] = [
    [null, 'request is'],
    ['hi', 'request is'],
    [{}, 'message is undefined'],
    [{ message: { ...message, id: '' } }, 'message.id'],
    [{ message: { ...message, role: 'system' } }, 'message.role'],
    [{ message: { ...message, parts: [] } }, 'message.parts'],
    [withPart(null), 'message.parts.0'],
    [withPart({ type: 'tool-pay' }), 'message.parts.0.type'],
    [withPart({ type: 'text', text: 1 }), 'message.parts.0.text'],
    [withPart({ ...file, url: 'fake://files/a.png' }), 'message.parts.0.url'],
    [withPart({ ...file, url: 'data:image/png;base64,%' }), 'message.parts.0.url'],
    [withPart({ ...file, url: 'data:image/png;base64,A' }), 'message.parts.0.url'],
    [{ message, replace: 'true' }, 'replace'],
    [{ message, last: 1 }, 'last'],
    [{ approvals: [{ id: 'a', approved: 'false' }] }, 'approvals.0.approved'],
    [{ approvals: {} }, 'approvals'],
    [{ outputs: [{ toolCallId: 'a', errorText: 1 }] }, 'outputs.0.errorText'],
    [{ message, outputs: [{ toolCallId: 'a' }] }, 'message is'],
    [{ replace: true, outputs: [{ toolCallId: 'a' }] }, 'replace'],
  ];
  for (const [request, field] of requests) {
    const call = await key.chat.start(request as never);
    await assert.rejects(call.result(), { code: 'bad_message', reason: new RegExp(field) });
    assert.deepEqual(await attemptsOf(call).catch(() => [[]]), [[]]);
  }
  await assert.rejects(key.chat({ approvals: [{ id: 'a', approved: true }] }), { code: 'not_waiting' });
  await assert.rejects(key.messages({ before: -1 }), { code: 'bad_message' });
  await assert.rejects(key.stop({} as never), { code: 'bad_message' });
  assert.deepEqual([shop.model.requests, (await key.messages()).turns], [[], []]);
});

test('a Chat without chatMethods says so', async (t) => {
  class Plain extends Chat {
    agent = new Shop().agent;
  }
  const app = new App();
  const chats = app.stateful(Plain, { state: {} });
  startCluster(t, app);
  await assert.rejects(chats.key('ann').chat(say('u')), { reason: /methods: chatMethods/ });
});

const stops = {
  'a silent model': { script: [], shown: ['u1'] },
  'the text': { script: ['so ', 'far'], shown: ['u1', 'so far'] },
  'a tool call': {
    script: ['so', { type: 'tool-input-start' as const, id: 'x', toolName: 'pay' }, callOf('pay', 'x', { amount: 1 })],
    shown: ['u1', 'so', 'x output-error'],
  },
  "a provider's tool": {
    script: [callOf('search', 'x', {}, { providerExecuted: true, dynamic: true })],
    shown: ['u1', 'x output-error'],
  },
};

for (const [what, { script, shown }] of Object.entries(stops)) {
  test(`stop ends ${what}, also for a later attempt`, async (t) => {
    const shop = new Shop();
    const waiting = new Gate();
    shop.model.script = ({ n }) => (n === 1 ? [...script, waiting.open, forever] : ['next']);
    const { key, finish, send, cluster } = serveChat(t, shop.agent);
    const call = await key.chat.start(say('u1'));
    await waiting.opened;
    await key.stop('another call');
    assert.equal(shop.model.requests[0]?.abortSignal?.aborted, false);
    cluster.killWorkerAfterStep('model');
    await key.stop(call.runId);
    const stopped = await finish(call);
    assert.deepEqual([stopped.shown, stopped.chunks.at(-1)], [shown, { type: 'finish', finishReason: 'interrupted' }]);
    assert.deepEqual((await send(say('u2'))).shown, ['u2', 'next']);
    assert.doesNotMatch(JSON.stringify(shop.model.requests[1]?.prompt), /tool-call/);
    assert.deepEqual(shop.amounts, []);
  });
}

test('stop lets a running tool finish, and sends no further request', async (t) => {
  const shop = new Shop();
  const { key, finish, send, cluster } = serveChat(t, shop.agent);
  const [paying, stopped] = [new Gate(), new Gate()];
  shop.afterPayment = async (signal) => [paying.open(), await stopped.opened, signal?.throwIfAborted()];
  const call = await key.chat.start(say('u1'));
  await paying.opened;
  await key.stop(call.runId);
  cluster.killWorkerAfterStep('model', { count: 2 });
  stopped.open();
  assert.deepEqual((await finish(call)).shown, ['u1', 'paying 1 ', 'c1 output-available']);
  assert.equal(shop.model.requests.length, 1);
  shop.model.script = () => ['next'];
  await send(say('u2'));
  assert.deepEqual(shop.model.results, [{ type: 'json', value: { paid: 1 } }]);
});

test('stop works before its call has begun', async (t) => {
  const gate = new Gate();
  const model = new FakeModel(() => [() => gate.opened, 'ok']);
  const { key, finish, reload } = serveChat(t, { model });
  await key.chat.start(say('u1'));
  const second = await key.chat.start(say('u2'));
  await key.stop(second.runId);
  gate.open();
  await finish(second);
  assert.deepEqual([await reload(), model.requests.length], [[['u1', 'ok'], ['u2']], 1]);
});

test('regenerate and edit cut the history, unless the page is stale', async (t) => {
  const model = new FakeModel(({ n }) => [`answer ${n}`]);
  const { send, key, reload } = serveChat(t, { model });
  const first = await send(say('u1'));
  const second = await send(say('u2'));
  await assert.rejects(key.chat({ ...say('u1'), replace: true, last: first.last }), { code: 'stale' });
  const again = await send({ ...say('u2'), replace: true, last: second.last });
  assert.notEqual(again.last, second.last);
  assert.deepEqual(await reload(), [
    ['u1', 'answer 1'],
    ['u2', 'answer 3'],
  ]);
  await send({ ...say('u1', 'edited'), replace: true });
  assert.equal(model.requests.at(-1)?.prompt.length, 1);
  await send({ ...say('unknown'), replace: true, last: 'old' });
  assert.deepEqual(await reload(), [
    ['edited', 'answer 4'],
    ['unknown', 'answer 5'],
  ]);
});

test("a turn with a payment can't be undone, also if a sub-agent has paid in an earlier attempt", async (t) => {
  const shop = new Shop();
  const model = new FakeModel(({ question, hasResults }) =>
    question === 'u2' && !hasResults ? [callOf('delegate', 'a')] : ['ok'],
  );
  const delegate = toolOf(async () => (await generateText({ ...durable(shop.agent), prompt: 'pay' })).text);
  const { send, key, cluster } = serveChat(t, { model, tools: { delegate }, stopWhen: isStepCount(2) });
  await send(say('u1'));
  cluster.killWorkerAfterStep('tool delegate a');
  await send(say('u2'));
  await send(say('u3'));
  for (const id of ['u1', 'u2']) {
    await assert.rejects(key.chat({ ...say(id), replace: true }), { code: 'cannot_undo', reason: /tool pay/ });
  }
  await send({ ...say('u3'), replace: true });
  assert.deepEqual(shop.amounts, [1]);
});

test('an approval continues the turn, once', async (t) => {
  const [shop, agent] = approvingShop();
  const { send, key, cluster, reload } = serveChat(t, agent);
  const asked = await send(say('u1'));
  const approval = { id: asked.approvals[0] as string, approved: true };
  for (const wrong of [
    { approvals: [{ ...approval, id: 'other' }] },
    { approvals: [approval, approval] },
    { outputs: [{ toolCallId: 'c1', output: 1 }] },
  ]) {
    await assert.rejects(key.chat(wrong), { code: 'not_waiting' });
  }
  cluster.killWorkerAfterStep('tool pay c1');
  const { last, chunks } = await send({ approvals: [approval] });
  assert.deepEqual(summarize((chunks[0] as { messages: UIMessage[] }).messages), [
    'u1',
    'paying 1 ',
    'c1 approval-responded',
  ]);
  assert.deepEqual(await reload(), [['u1', 'paying 1 ', 'c1 output-available', 'done 2']]);
  await assert.rejects(key.chat({ approvals: [approval] }), { code: 'not_waiting' });
  await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
  assert.deepEqual([last, shop.amounts], [asked.last, [1]]);
});

test('a denial and a new message decline a call', async (t) => {
  const [shop, agent] = approvingShop();
  const { send, key, reload } = serveChat(t, agent);
  const [id = ''] = (await send(say('u1'))).approvals;
  await send({ approvals: [{ id, approved: false, reason: 'too much' }] });
  assert.deepEqual(shop.model.results, [{ type: 'execution-denied', reason: 'too much' }]);
  const [old = ''] = (await send(say('u2'))).approvals;
  await send(say('u3'));
  assert.match(JSON.stringify(shop.model.results[1]), /execution-denied.*new message/);
  await assert.rejects(key.chat({ approvals: [{ id: old, approved: true }] }), { code: 'not_waiting' });
  assert.deepEqual(
    (await reload()).map((turn) => turn[2]),
    ['c1 output-denied', 'c3 output-denied', 'c4 approval-requested'],
  );
  await send({ ...say('u1'), replace: true });
  assert.deepEqual(shop.amounts, []);
});

test('the page provides the outputs of its own tools, all together', async (t) => {
  const model = new FakeModel(({ hasResults }) =>
    hasResults ? ['ok'] : [callOf('locate', 'a'), callOf('locate', 'b'), callOf('look', 'c')],
  );
  const locate = tool({
    inputSchema: z.object({}),
    outputSchema: z.object({ city: z.string() }),
    toModelOutput: ({ output }) => ({ type: 'text', value: output.city }),
  });
  const { send, key, reload } = serveChat(t, {
    model,
    tools: { locate, look: toolOf(() => 'seen') },
    stopWhen: isStepCount(5),
  });
  assert.deepEqual((await send(say('u1'))).shown, [
    'u1',
    'a input-available',
    'b input-available',
    'c output-available',
  ]);
  const [a, b] = [
    { toolCallId: 'a', output: { city: 'Oslo' } },
    { toolCallId: 'b', errorText: 'no GPS' },
  ];
  await assert.rejects(key.chat({ outputs: [a] }), { code: 'not_waiting' });
  await assert.rejects(key.chat({ outputs: [a, b, { toolCallId: 'c' }] }), { code: 'not_waiting' });
  await assert.rejects(key.chat({ outputs: [{ ...a, output: 1 }, b] }), { code: 'bad_message' });
  const { messages } = await send({ outputs: [a, b] });
  assert.match(JSON.stringify(messages), /"output":\{"city":"Oslo"\}.*"errorText":"no GPS"/);
  assert.deepEqual(
    model.results.map((result) => Object(result).value),
    ['seen', 'Oslo', 'no GPS'],
  );
  await send(say('u2'));
  await send(say('u3'));
  assert.deepEqual((await reload())[1], ['u2', 'a output-error', 'b output-error', 'c output-available']);
});

const failures = {
  request: { script: () => raise(overloaded()), text: [] },
  'error part': { script: () => ['so', { type: 'error' as const, error: new Error('secret') }], text: ['so'] },
  'broken stream': {
    script: () => ['so', callOf('pay', 'x', { amount: 9 }), () => raise(new Error('secret'))],
    text: ['so'],
  },
  timeout: { script: (t: TestContext) => ['so', settle, () => t.mock.timers.tick(100), forever], text: ['so'] },
};

for (const [failure, { script, text }] of Object.entries(failures)) {
  for (const isApproved of [false, true]) {
    test(`a failed ${failure} keeps the ${isApproved ? 'approved ' : ''}payment before it`, async (t) => {
      const [shop, approving] = approvingShop();
      const paying = shop.model.script;
      shop.model.script = (request) => (request.hasResults ? script(t) : request.n === 1 ? paying(request) : ['next']);
      if (failure === 'timeout') t.mock.timers.enable({ apis: ['setTimeout'] });
      const timeout = failure === 'timeout' ? { chunkMs: 100 } : {};
      const { send, key, takeLog } = serveChat(t, { ...(isApproved ? approving : shop.agent), timeout });
      let sent = await send(say('u1'));
      if (isApproved) sent = await send({ approvals: [{ id: sent.approvals[0] as string, approved: true }] });
      assert.deepEqual(sent.shown, ['u1', 'paying 1 ', 'c1 output-available', ...text]);
      assert.equal(sent.error, 'The answer has failed.');
      takeLog(...Array(failure === 'request' ? 3 : 1).fill(failedRequest), /secret|timeout/);
      await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
      await send(say('u2'));
      assert.deepEqual([shop.model.results, shop.amounts], [[{ type: 'json', value: { paid: 1 } }], [1]]);
      assert.equal(JSON.stringify(shop.model.requests.at(-1)?.prompt).includes('"so"'), text.length > 0);
    });
  }
}

test("the AI SDK's timeout during a payment keeps its result", async (t) => {
  const shop = new Shop();
  t.mock.timers.enable({ apis: ['setTimeout'] });
  shop.afterPayment = () => Promise.all([t.mock.timers.tick(200), settle()]);
  const { send, takeLog } = serveChat(t, { ...shop.agent, timeout: { stepMs: 200 } });
  assert.deepEqual((await send(say('u1'))).shown, ['u1', 'paying 1 ', 'c1 output-available']);
  takeLog(/timeout/);
  shop.model.script = () => ['next'];
  await send(say('u2'));
  assert.deepEqual(shop.model.results, [{ type: 'json', value: { paid: 1 } }]);
});

test("the page sees an AppError's message, and no other error", async (t) => {
  const tools = {
    known: toolOf(() => raise(new AppError('closed', 'the bank is closed'))),
    unknown: toolOf(() => raise(new Error('secret'))),
  };
  const model = new FakeModel(({ hasResults }) =>
    hasResults ? raise(new AppError('quota', 'no credit')) : [callOf('known', 'a'), callOf('unknown', 'b')],
  );
  const { send, takeLog } = serveChat(t, { model, tools, stopWhen: isStepCount(2) });
  const { chunks } = await send(say('u1'));
  const texts = chunks.flatMap((chunk) => (typeof chunk === 'object' && 'errorText' in chunk ? chunk.errorText : []));
  assert.deepEqual(texts, ['the bank is closed', 'The tool has failed.', 'no credit']);
  assert.match(JSON.stringify(model.results), /secret/);
  takeLog(/the tool unknown has failed: secret/, failedRequest, /no credit/);
});

for (const mistake of ['a result that is too large', 'a toModelOutput that throws']) {
  test(`${mistake} ends the answer, but not the conversation`, async (t) => {
    const broken = mistake.includes('large')
      ? toolOf(() => 'x'.repeat(4 << 20))
      : { ...toolOf(() => 1), toModelOutput: () => raise(new Error('secret')) };
    const shop = new Shop();
    shop.model.script = ({ n }) => (n === 1 ? [callOf('broken', 'a'), callOf('pay', 'b', { amount: 1 })] : ['next']);
    const { send, takeLog } = serveChat(t, { ...shop.agent, tools: { ...shop.agent.tools, broken } });
    const { shown, chunks } = await send(say('u1'));
    const state = mistake.includes('large') ? 'output-error' : 'output-available';
    assert.deepEqual([shown, typesOf(chunks.slice(-1))], [['u1', `a ${state}`, 'b output-available'], 'error']);
    takeLog(...(mistake.includes('large') ? [/the run ends/, /the limit/] : [/secret/]));
    await send(say('u2'));
    assert.deepEqual([shop.model.results.length, shop.model.results[1]], [2, { type: 'json', value: { paid: 1 } }]);
  });
}

test('odd metadata is refused before a payment, or stored with it', async (t) => {
  const shop = new Shop();
  const { key } = serveChat(t, shop.agent);
  const nested = [20, 500, 1000, 2000, 4000].map((depth) => `${'{"$ai":'.repeat(depth)}1${'}'.repeat(depth)}`);
  for (const json of [...nested, '{"__proto__":1}', '1e300', '"\\u0000"']) {
    await key.chat({ message: { ...say('u').message, metadata: JSON.parse(json) } }).catch(() => {});
    assert.equal((await key.messages()).turns.length, shop.amounts.length, json.slice(0, 40));
  }
});

for (const way of ['chat', 'history.run']) {
  test(`a page gets a turn of ${way} whose tool has the key for bytes in its input and output`, async (t) => {
    const odd = { list: [{ '$limpet.bytes': '!' }] };
    const model = new FakeModel(({ hasResults }) => (hasResults ? ['ok'] : [callOf('echo', 'c1', odd)]));
    const echo = tool({ inputSchema: z.any(), execute: async (input) => input });
    const { key, send } = serveChat(t, { model, tools: { echo }, stopWhen: isStepCount(2) });
    await (way === 'chat' ? send(say('u1')) : key.remind());
    const part = (await key.messages()).turns.at(-1)?.messages[1]?.parts[1] as { input: unknown; output: unknown };
    const shown = { list: [{ '$$limpet.bytes': '!' }] };
    assert.deepEqual([part.input, part.output], [shown, shown]);
    assert.deepEqual(model.results, [{ type: 'json', value: odd }]);
  });
}

test("a later attempt gets the stored decision for a page's tool", async (t) => {
  const shop = new Shop();
  shop.model.script = () => [callOf('locate', 'c0'), callOf('pay', 'c1', { amount: 1 })];
  const locate = { inputSchema: z.object({}), needsApproval: () => shop.payments.length === 0 };
  const { send, cluster } = serveChat(t, { ...shop.agent, tools: { ...shop.agent.tools, locate } });
  cluster.killWorkerAfterStep('tool pay c1');
  assert.deepEqual((await send(say('u1'))).shown, ['u1', 'c0 approval-requested', 'c1 output-available']);
});

const refusedParts = {
  file: { type: 'file' as const, mediaType: 'application/zip', url: 'data:application/zip;base64,AAEC' },
  'long text': { type: 'text' as const, text: 'x'.repeat(100_000) },
  'empty text': { type: 'text' as const, text: '' },
};

for (const [what, part] of Object.entries(refusedParts)) {
  test(`a user's ${what} that the model refuses doesn't fail later turns`, async (t) => {
    const model = new FakeModel(({ prompt }) =>
      /"mediaType"|x{99999}|"content":\[\]/.test(JSON.stringify(prompt)) ? raise(new Error('refused')) : ['ok'],
    );
    const { send, takeLog } = serveChat(t, { model });
    await send({ message: { id: 'u1', role: 'user', parts: [part] } });
    assert.deepEqual((await send(say('u2'))).shown, ['u2', 'ok']);
    takeLog(failedRequest, /refused/);
  });
}

for (const form of ['needsApproval', 'toolApproval', 'toolApproval.pay']) {
  test(`a later attempt gets the stored decision of ${form}`, async (t) => {
    const shop = new Shop();
    const needsApproval = () => shop.payments.length > 0; // as with a daily limit
    const decide = () => (needsApproval() ? ('user-approval' as const) : undefined);
    const settings =
      form === 'needsApproval'
        ? { tools: { pay: { ...shop.agent.tools.pay, needsApproval } } }
        : { toolApproval: form === 'toolApproval' ? decide : { pay: decide } };
    const { send, cluster } = serveChat(t, { ...shop.agent, ...settings });
    cluster.killWorkerAfterStep('tool pay c1');
    assert.deepEqual((await send(say('u1'))).shown, ['u1', 'paying 1 ', 'c1 output-available', 'done 2']);
    const [id = ''] = (await send(say('u2'))).approvals;
    await send({ approvals: [{ id, approved: true }] });
    assert.deepEqual(shop.amounts, [1, 3]);
  });
}

for (const mode of ['with', 'without']) {
  test(`a tool ${mode} a step can't be undone after an at-most-once step of its own`, async (t) => {
    const model = new FakeModel(({ hasResults }) => (hasResults ? ['ok'] : [callOf('book', 'a')]));
    const book = toolOf(() => currentCall().step('pay', () => 1, { atMostOnce: true }));
    const tools = { book: mode === 'with' ? book : withoutStep(book) };
    const { send, key, cluster } = serveChat(t, { model, tools, stopWhen: isStepCount(2) });
    cluster.killWorkerAfterStep('model', { count: 2 });
    await send(say('u1'));
    await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo', reason: /tool book/ });
  });
}

test('an at-most-once tool that throws may have paid, unless it throws an AppError', async (t) => {
  const shop = new Shop();
  const { send, takeLog } = serveChat(t, shop.agent);
  shop.afterPayment = () => raise(new Error('secret reset'));
  const shown = JSON.stringify((await send(say('u1'))).messages);
  assert.match(shown, new RegExp(`"errorText":"The outcome is unknown.*${shop.payments[0]?.id}`));
  assert.doesNotMatch(shown, /secret/);
  assert.match(JSON.stringify(shop.model.results), /secret reset.*Do not repeat/);
  takeLog(/secret reset/);
  shop.afterPayment = () => raise(new AppError('declined', 'the card is declined'));
  assert.match(JSON.stringify((await send(say('u2'))).messages), /"errorText":"the card is declined"/);
});

for (const isApproved of [false, true]) {
  test(`each answer can use the same tool call ID ${isApproved ? 'with' : 'without'} approvals`, async (t) => {
    const [shop, approving] = approvingShop();
    shop.model.script = ({ n }) => (n % 3 === 0 ? ['ok'] : [callOf('pay', 'call_0', { amount: n })]);
    const { send, cluster } = serveChat(t, isApproved ? approving : shop.agent);
    cluster.killWorkerAfterStep('tool pay call_0', { count: isApproved ? 1 : 2 });
    for (const id of ['u1', 'u2']) {
      let sent = await send(say(id));
      while (sent.approvals[0]) sent = await send({ approvals: [{ id: sent.approvals[0], approved: true }] });
      assert.deepEqual(sent.shown, [id, 'call_0 output-available', 'call_0 output-available', 'ok']);
    }
    assert.deepEqual(shop.amounts, [1, 2, 4, 5]);
    assert.deepEqual(
      shop.model.results,
      shop.amounts.map((paid) => ({ type: 'json', value: { paid } })),
    );
  });
}

test("a timer's next try keeps the payment, although another turn came between", async (t) => {
  const shop = new Shop();
  const { script } = shop.model;
  shop.model.script = (request) =>
    request.n === 2 ? raise(new Error('down')) : request.n === 3 ? ['between'] : script(request);
  const { key, send, cluster, reload, takeLog } = serveChat(t, shop.agent);
  await key.remindLater();
  await cluster.advance('1h').catch(() => {});
  await send(say('u1'));
  await cluster.advance('1h');
  assert.deepEqual((await reload()).at(-1), ['timer', 'paying 1 ', 'c1 output-available', 'done 4']);
  assert.deepEqual(shop.amounts, [1]);
  takeLog(failedRequest);
});

test("a timer's turns appear with stable IDs, and decline an approval", async (t) => {
  const [shop, agent] = approvingShop();
  const { send, key, cluster, reload } = serveChat(t, agent);
  await send(say('u1'));
  await key.remindLater();
  cluster.killWorkerAfterStep('model');
  await cluster.advance('1h');
  assert.deepEqual(await reload(), [
    ['u1', 'paying 1 ', 'c1 output-denied'],
    ['reminder'],
    ['timer', 'paying 2 ', 'c2 approval-requested'],
  ]);
  const messages = (await key.messages()).turns.flatMap((turn) => turn.messages);
  assert.equal(new Set(messages.map(({ id }) => id)).size, 5);
  const id = Object(messages.at(-1)?.parts.at(-1)).approval.id;
  assert.equal((await send({ approvals: [{ id, approved: true }] })).last, messages.at(-1)?.id);
  assert.deepEqual(shop.amounts, [2]);
});

test('messages returns pages', async (t) => {
  const { key } = serveChat(t, new Shop().agent);
  const positions = async (range?: { before: number }) =>
    (await key.messages(range)).turns.map(({ position }) => position);
  const all = [...Array(63).keys()];
  await key.fill(all.map(String));
  assert.deepEqual(await positions(), all.slice(13));
  assert.deepEqual(await positions({ before: 13 }), all.slice(0, 13));
  assert.deepEqual(await positions({ before: 999 }), all.slice(13));
  assert.deepEqual(await positions({ before: 0 }), []);
  await key.fill(['x'.repeat(1 << 20), 'small']);
  assert.deepEqual([await positions(), await positions({ before: 64 })], [[64], [63]]);
});

test('history.run streams text, and gives the model the recent turns', async (t) => {
  const model = new FakeModel(({ n }) => ['answer ', `${n}`]);
  const { key, run } = serve(t, async (self, text) => {
    if (text === 'again') await self.history.pop();
    return (await self.history.run({ model }, text)).text;
  });
  assert.deepEqual(await textsOf(await key.run.start('a')), ['answer ', '1']);
  for (const text of ['b', 'c', 'd', 'e', 'again']) await run(text);
  const asked = model.requests
    .at(-1)
    ?.prompt.flatMap(({ role, content }) => (role === 'user' ? Object(content[0]).text : []));
  assert.deepEqual(asked, ['b', 'c', 'd', 'again']);
});

for (const way of ['run', 'by hand']) {
  test(`a History takes approvals and new prompts ${way}`, async (t) => {
    const [shop, agent] = approvingShop();
    const { run, cluster, runners, takeLog } = serve(t, async ({ history }, text) => {
      const message: ModelMessage = text.startsWith('say') ? { role: 'user', content: text } : approve(text);
      const result =
        way === 'run'
          ? await history.run(agent, message)
          : streamText({ ...durable(agent as Shop['agent']), messages: [...(await history.messages()), message] });
      if (way !== 'run') await history.add(message, result);
      return (await result.content)
        .flatMap((part) => (part.type === 'tool-approval-request' ? part.approvalId : []))
        .join();
    });
    await run('say 1');
    const id = await run('say 2');
    if (way === 'run') await assert.rejects(run('other'), { code: 'not_waiting' });
    cluster.killWorkerAfterStep('tool pay c2');
    await run(id);
    const { items } = await runners.readList('ann', 'history');
    assert.deepEqual(
      items.map(({ atMostOnce }) => atMostOnce),
      [[], ['pay']],
    );
    assert.deepEqual(summarize([items[1]?.answer as UIMessage]), ['paying 2 ', 'c2 output-available', 'done 3']);
    await assert.rejects(run(id), { code: 'not_waiting' });
    if (way !== 'run') takeLog(/the run ends/);
    assert.deepEqual(shop.amounts, [2]);
  });
}

test("history.run throws a copy of the model's error, and keeps the turn for a method that catches it", async (t) => {
  const shop = new Shop();
  const [error, { script }] = [overloaded(), shop.model];
  shop.model.script = (request) => (request.hasResults ? raise(error) : script(request));
  const { run, takeLog } = serve(t, async ({ history }) => {
    await assert.rejects(history.run({ ...shop.agent, maxRetries: 0 }, 'pay'), APICallError);
    return (await history.messages()).map(({ role }) => role);
  });
  assert.deepEqual(await run(), ['user', 'assistant', 'tool']);
  takeLog(failedRequest);
});

test('a History refuses wrong places and arguments before it asks the model', async (t) => {
  const shop = new Shop();
  const { run, key, takeLog } = serve(t, async ({ history }, mistake) => {
    assert.deepEqual(await history.messages(), []);
    if (mistake === 'step') await currentCall().step('outer', async () => void (await history.run(shop.agent, 'a')));
    if (mistake === 'system') await history.add({ role: 'system', content: 'a' });
    await history.run(shop.agent, mistake === 'empty' ? [] : 'a');
  });
  await assert.rejects(key.look(), { reason: /shared method .* can't change a History/ });
  await assert.rejects(run('step'), { reason: /'outer' can't change a History/ });
  takeLog(/the step 'outer' has thrown/);
  await assert.rejects(run('system'), { reason: /must be a ModelMessage/ });
  await assert.rejects(run('empty'), { reason: /at least one message/ });
  await assert.rejects(new History().run(shop.agent, 'a'), /has no name/);
  assert.throws(() => new History({ recent: 0 }), /recent is 0/);
  assert.deepEqual(shop.model.requests, []);
});

test('the whole turn is stored, although prepareStep gives the model only the last messages', async (t) => {
  const shop = new Shop();
  shop.model.script = ({ n }) => (n < 4 ? [callOf('pay', `c${n}`, { amount: n })] : ['done']);
  const prepareStep = ({ messages }: { messages: ModelMessage[] }) => ({ messages: messages.slice(-4) });
  const { send, chats, key } = serveChat(t, { ...shop.agent, prepareStep });
  await send(say('u1'));
  const [turn] = (await chats.readList('ann', 'history')).items;
  assert.equal(shop.model.requests.at(-1)?.prompt.length, 4);
  assert.equal(turn?.messages.map(({ role }) => role).join(' '), `user ${'assistant tool '.repeat(3)}assistant`);
  await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
});

for (const way of ['run', 'by hand']) {
  test(`a repeated decision ${way} doesn't approve the next question with the same tool call ID`, async (t) => {
    const shop = new Shop();
    const agent = { ...shop.agent, toolApproval: { pay: 'user-approval' as const } };
    shop.model.script = ({ n }) => [callOf('pay', 'call_0', { amount: n })];
    const { run, takeLog } = serve(t, async ({ history }, id) => {
      const message: ModelMessage = id ? approve(id) : { role: 'user', content: 'pay' };
      const result =
        way === 'run'
          ? await history.run(agent, message)
          : await generateText({
              ...durable(agent),
              messages: [...(await history.messages()), message],
            });
      if (way !== 'run') await history.add(message, result);
      const step = await result.finalStep;
      return step.content.find((part) => part.type === 'tool-approval-request')?.approvalId ?? '';
    });
    const first = await run();
    const second = await run(first);
    await assert.rejects(run(first), { code: 'not_waiting' });
    if (way !== 'run') takeLog(/the run ends/);
    assert.deepEqual(shop.amounts, [1]);
    await run(second);
    assert.deepEqual(shop.amounts, [1, 2]);
  });
}

test('history.run refuses answers that leave a call open', async (t) => {
  const [shop, agent] = approvingShop();
  shop.model.script = () => [callOf('pay', 'a', { amount: 1 }), callOf('pay', 'b', { amount: 2 })];
  const { run } = serve(t, async ({ history }) => {
    const asked = (await (await history.run(agent, 'pay')).content).find(
      (part) => part.type === 'tool-approval-request',
    );
    await assert.rejects(history.run(agent, approve(asked?.approvalId ?? '')), { code: 'not_waiting', message: /'b'/ });
    await assert.rejects(history.run(agent, { role: 'tool', content: [] }), { code: 'not_waiting' });
  });
  await run();
  assert.deepEqual(shop.amounts, []);
});

test('a turn from history.add shows that an outcome is unknown', async (t) => {
  const shop = new Shop();
  const { run, cluster, takeLog } = serve(t, async ({ history }) => {
    await history.add('pay', await generateText({ ...durable(shop.agent), prompt: 'pay' }));
    return JSON.stringify((await history.last(1))[0]?.answer);
  });
  cluster.killWorkerAfterStep('tool pay c1', { stored: false });
  assert.match(await run(), new RegExp(`"errorText":"The outcome is unknown.*${shop.payments[0]?.id}`));
  takeLog(/is unknown/);
});
