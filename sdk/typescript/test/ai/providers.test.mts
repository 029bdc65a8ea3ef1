// The real packages of three providers, with a server that has the providers' rules for histories.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { streamText, wrapLanguageModel } from 'ai';
import { type AgentSettings, durable, type Turn } from 'limpet/ai';
import { shortenTurn } from '../../dist/ai/shortening.mjs';
import { settle, waitFor } from '../support.mjs';
import { dialects, FakeProvider } from './fake-providers.mjs';
import { say, serveChat } from './served-chat.mjs';
import { failedRequest, Shop, serve } from './support.mjs';

const setups = {
  OpenAI: { dialect: dialects.openai, providerOptions: {} },
  'OpenAI without storage': { dialect: dialects.openai, providerOptions: { openai: { store: false } } },
  Anthropic: {
    dialect: dialects.anthropic,
    providerOptions: { anthropic: { thinking: { type: 'enabled', budgetTokens: 1024 } } },
  },
  Gemini: { dialect: dialects.gemini, providerOptions: {} },
};

/** start returns an agent, and a function that waits until the agent has read all events that the provider has sent. */
async function start(t: TestContext, { dialect, providerOptions }: (typeof setups)[keyof typeof setups]) {
  const provider = await FakeProvider.start(t, dialect);
  const shop = new Shop();
  let received = 0;
  const countResponses = async ({ doStream }: { doStream: () => PromiseLike<never> }) =>
    [await doStream(), received++][0];
  const model = wrapLanguageModel({
    model: provider.model as never,
    middleware: { wrapStream: countResponses as never },
  });
  const agent: AgentSettings = { ...shop.agent, model, providerOptions };
  const hasRead = async (responses: number) => {
    await waitFor('the response', () => received >= responses);
    await settle();
  };
  return { provider, shop, agent, hasRead };
}

for (const [name, setup] of Object.entries(setups)) {
  for (const end of ['stopped', 'broken']) {
    test(`${name} accepts a history whose answers were ${end} after any event`, async (t) => {
      const { provider, shop, agent, hasRead } = await start(t, setup);
      const { key, send, finish, chats, skipLog } = serveChat(t, { ...agent, maxRetries: 0 });
      for (const text of [' so far', undefined]) {
        // OpenAI's package returns its stream only after the first item has begun.
        for (
          let cutAfter = setup.dialect === dialects.openai ? 2 : 1;
          cutAfter < setup.dialect.events(0, text).length;
          cutAfter++
        ) {
          provider.replies.push({ ...(text && { text }), cutAfter, isBroken: end === 'broken' });
          const responses = provider.requests.length + 1;
          const call = await key.chat.start(say(`cut ${responses}`));
          await hasRead(responses);
          if (end === 'stopped') await key.stop(call.runId);
          else provider.breakConnection();
          assert.equal((await finish(call)).error, end === 'broken' ? 'The answer has failed.' : undefined);
          assert.equal(
            (await send(say(`after ${responses}`))).shown.join('|'),
            `after ${responses}|ok`,
            provider.refusals.join(),
          );
        }
      }
      const log = skipLog();
      if (end === 'stopped') assert.equal(log, '');
      assert.match(JSON.stringify(provider.requests), /so far/);

      // Turns of 0.4.0 don't say whether they were cut off.
      const { items } = await chats.readList('ann', 'history');
      const older = items.map(({ isCutOff: _, error: __, ...turn }): Turn => turn);
      for (let first = 0; first < older.length; first += 20) {
        const other = chats.key(`older ${first}`);
        await other.appendTurns(older.slice(first, first + 20));
        assert.equal((await other.chat(say('again'))).error, undefined, provider.refusals.join());
      }
      assert.deepEqual([provider.refusals, shop.amounts], [[], []]);
    });
  }

  test(`${name} gets its reasoning again after an approval and in later turns, and accepts shortened turns`, async (t) => {
    const { provider, shop, agent } = await start(t, setup);
    const { send, chats, cluster } = serveChat(t, { ...agent, toolApproval: { pay: 'user-approval' } });
    provider.replies.push({});
    const [id = ''] = (await send(say('u1'))).approvals;
    cluster.killWorkerAfterStep('tool pay call_1');
    await send({ approvals: [{ id, approved: true }] });
    await send(say('u2'));
    assert.match(JSON.stringify(provider.requests.at(-1)), /(rs_|signed )1.*(rs_|signed )2/);
    const shortened = (await chats.readList('ann', 'history')).items.flatMap(shortenTurn);
    await chats.key('bob').appendTurns(shortened.map(({ isCutOff: _, ...turn }) => turn));
    assert.equal((await chats.key('bob').chat(say('u3'))).error, undefined);
    assert.deepEqual([provider.refusals, shop.amounts], [[], [5]]);
  });

  for (const isApproved of [true, false]) {
    test(`${name} accepts a turn whose call was cancelled after ${isApproved ? 'an approved' : 'a'} payment`, async (t) => {
      const { provider, shop, agent, hasRead } = await start(t, setup);
      const { send, key, skipLog } = serveChat(t, {
        ...agent,
        ...(isApproved && { toolApproval: { pay: 'user-approval' } }),
      });
      provider.replies.push({}, { text: 'paid', cutAfter: 3 });
      const approvals = isApproved ? (await send(say('u1'))).approvals.map((id) => ({ id, approved: true })) : [];
      const call = await key.chat.start(isApproved ? { approvals } : say('u1'));
      await hasRead(2);
      await call.cancel();
      assert.deepEqual((await send(say('u2'))).shown, ['u2', 'ok']);
      assert.match(JSON.stringify(provider.requests.at(-1)), /paid\\?":5/);
      assert.deepEqual([provider.refusals, shop.amounts], [[], [5]]);
      // The note has no signatures. Gemini's package sends the documented placeholder instead, and warns.
      assert.match(skipLog(), name === 'Gemini' && !isApproved ? /skip_thought_signature_validator/ : /^$/);
    });
  }

  test(`${name} accepts a stopped result from history.add`, async (t) => {
    const { provider, agent, hasRead } = await start(t, setup);
    const stop = new AbortController();
    const { run } = serve(t, async ({ history }, text) => {
      const settings = durable({ ...agent, ...(text === 'first' && { abortSignal: stop.signal }) });
      const messages = [...(await history.messages()), { role: 'user' as const, content: text }];
      await history.add(text, streamText({ ...settings, messages } as never));
    });
    provider.replies.push({ text: 'so far', cutAfter: setup.dialect.events(0, 'so far').length - 3 });
    const first = run('first');
    await hasRead(1);
    stop.abort();
    await first;
    await run('second');
    assert.deepEqual([provider.refusals, provider.requests.length], [[], 2]);
  });

  test(`the AI SDK retries the overloads of ${name}, but not its refusals`, async (t) => {
    const { provider, agent } = await start(t, setup);
    const { send, takeLog } = serveChat(t, agent);
    provider.statuses.push(429, 503);
    assert.deepEqual((await send(say('u1'))).shown, ['u1', 'ok']);
    provider.statuses.push(401);
    assert.deepEqual([(await send(say('u2'))).error, provider.requests.length], ['The answer has failed.', 4]);
    takeLog(failedRequest, failedRequest, failedRequest, /the answer .* has failed: AI_APICallError/);
  });
}
