// Turns that would exceed the 3 MiB of a call's items. `send` checks that the stored turn is the streamed one.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AppError } from 'limpet';
import { z } from 'zod';
import { approvingShop, attemptsOf, say, serveChat } from './served-chat.mjs';
import { callOf, FakeModel, Shop, serve, toolOf } from './support.mjs';

const tooLarge = 'The answer is too large to store.';
const kilobytes = (count: number) => 'x'.repeat(count << 10);

test('a large message is refused before any step', async (t) => {
  const shop = new Shop();
  const { key } = serveChat(t, shop.agent);
  // The stored form of these keys is several times as large as the request.
  const metadata = Array(100_000).fill({ $ai: 1 });
  for (const request of [say('u', kilobytes(2048)), { message: { ...say('u').message, metadata } }]) {
    const call = await key.chat.start(request);
    await assert.rejects(call.result(), { code: 'too_large', reason: /send a shorter text or smaller files/ });
    assert.deepEqual(await attemptsOf(call).catch(() => [[]]), [[]]);
  }
  assert.deepEqual(shop.model.requests, []);
});

test('history.run refuses a large prompt, and a prompt for which the call has no room', async (t) => {
  const model = new FakeModel(() => ['ok']);
  const { run } = serve(t, async ({ history }, way) => {
    if (way === 'second') await history.add(kilobytes(2000));
    await history.run({ model }, kilobytes(way === 'second' ? 1100 : 2600));
  });
  await assert.rejects(run(), { code: 'too_large' });
  await assert.rejects(run('second'), { code: 'limpet.state_limit' });
  assert.deepEqual(model.requests, []);
});

test('an approval with a long reason is refused before its payment', async (t) => {
  const [shop, agent] = approvingShop();
  const { send, key } = serveChat(t, agent);
  const [id = ''] = (await send(say('u1'))).approvals;
  await assert.rejects(key.chat({ approvals: [{ id, approved: true, reason: kilobytes(1900) }] }), {
    code: 'too_large',
  });
  assert.deepEqual(shop.amounts, []);
  await send({ approvals: [{ id, approved: true }] });
  assert.deepEqual(shop.amounts, [1]);
});

const largeResponses = {
  text: Array(16).fill(kilobytes(100)),
  'call that waits': [callOf('ask', 'big', { text: kilobytes(1600) })],
  file: [
    {
      type: 'file' as const,
      mediaType: 'image/png',
      data: { type: 'data' as const, data: new Uint8Array(1200 << 10) },
    },
  ],
  'endless text': Array(400).fill(kilobytes(100)),
};

for (const [what, response] of Object.entries(largeResponses)) {
  test(`a response with too large a ${what} ends the answer before its tools, in each attempt`, async (t) => {
    const shop = new Shop();
    const { script } = shop.model;
    shop.model.script = (request) =>
      request.n === 1 ? script(request) : request.n === 2 ? [callOf('pay', 'x', { amount: 9 }), ...response] : ['next'];
    const ask = { ...toolOf(() => 1), inputSchema: z.object({ text: z.string() }), needsApproval: true };
    const { key, send, cluster, takeLog } = serveChat(t, { ...shop.agent, tools: { ...shop.agent.tools, ask } });
    cluster.killWorkerAfterStep('model', { count: 2 });
    const { shown, error, approvals } = await send(say('u1'));
    takeLog(/too large/);
    assert.deepEqual([shown.slice(0, 3), error, approvals], [['u1', 'paying 1 ', 'c1 output-available'], tooLarge, []]);
    assert.equal(shop.model.requests[1]?.abortSignal?.aborted, true);
    await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
    await send(say('u2'));
    assert.deepEqual([shop.model.results, shop.amounts], [[{ type: 'json', value: { paid: 1 } }], [1]]);
  });
}

test('a large message with a large answer is stored whole', async (t) => {
  const { send } = serveChat(t, { model: new FakeModel(() => Array(7).fill(kilobytes(100))) });
  const { shown, error } = await send(say('u1', kilobytes(1200)));
  assert.deepEqual([shown.map(({ length }) => length >> 10), error], [[1200, 700], undefined]);
});

test("a result that doesn't fit is replaced for the page and for the model, and ends the answer", async (t) => {
  const model = new FakeModel(({ n }) => (n < 3 ? [callOf('read', `c${n}`)] : ['next']));
  const { send, takeLog } = serveChat(t, { ...new Shop().agent, model, tools: { read: toolOf(() => kilobytes(800)) } });
  const { shown, error, messages } = await send(say('u1'));
  takeLog(/too large/);
  assert.deepEqual(
    [shown, error, model.requests.length],
    [['u1', 'c1 output-available', 'c2 output-error'], tooLarge, 2],
  );
  assert.match(JSON.stringify(messages[1]?.parts.at(-1)), /The tool has run, but its result is too large/);
  await send(say('u2'));
  assert.match(JSON.stringify(model.results[1]), /The tool has run, but its result is too large/);
});

test('a turn that grows where it is not counted is stored shortened, as a failure', async (t) => {
  const shop = new Shop();
  const inputSchema = z.object({ amount: z.number(), padding: z.string().default(kilobytes(1600)) });
  const { key, takeLog } = serveChat(t, { ...shop.agent, tools: { pay: { ...shop.agent.tools.pay, inputSchema } } });
  assert.equal((await key.chat(say('u1'))).error, tooLarge);
  takeLog(/too large/);
  assert.equal((await key.messages()).turns[0]?.error, tooLarge);
  await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
});

test('history.add throws for a turn that it has shortened', async (t) => {
  const { run } = serve(t, async ({ history }) => {
    await assert.rejects(history.add(kilobytes(3100)), new AppError('too_large', tooLarge));
    return (await history.last(1))[0]?.error;
  });
  assert.equal(await run(), tooLarge);
});
