// Calls that end without a commit after a tool has begun.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { generateText, isStepCount, type ModelMessage } from 'ai';
import { App, AppError, type Call, currentCall, Stateful, Stored, StoredList } from 'limpet';
import { type AgentSettings, Chat, type ChatRequest, chatMethods, durable, History, withoutStep } from 'limpet/ai';
import { z } from 'zod';
import { Gate, settle, waitFor } from '../support.mjs';
import { approve, approvingShop, say, serveChat, summarize } from './served-chat.mjs';
import { callOf, FakeModel, failedRequest, forever, raise, Shop, serve, startCluster, toolOf } from './support.mjs';

const interrupted = 'The answer was interrupted.';
const paid = (amount: number) => ({ type: 'json', value: { paid: amount } });
const untilAborted = (signal: AbortSignal | undefined) =>
  new Promise((_, reject) => signal?.addEventListener('abort', () => reject(signal.reason)));

/** hangAfterTools makes a model hang when it gets results. It answers 'next' to a question that begins with 'next'. */
function hangAfterTools(model: FakeModel): () => Promise<void> {
  const { script } = model;
  let hanging = 0;
  model.script = (request) => {
    if (request.question.startsWith('next')) return ['next'];
    return request.hasResults ? [() => hanging++, forever] : script(request);
  };
  return async () => {
    await waitFor('the request after the tools', () => hanging > 0);
    hanging--;
  };
}

async function cancel(call: Call<unknown>): Promise<void> {
  await call.cancel();
  await assert.rejects(call.result(), { status: 'CANCELLED' });
  await settle();
}

/** serveHanging serves a Chat whose function `interrupt` cancels a call after its tools. */
function serveHanging(t: TestContext, model: FakeModel, agent: AgentSettings) {
  const hasHung = hangAfterTools(model);
  const served = serveChat(t, agent);
  const interrupt = async (request: ChatRequest) => {
    const call = await served.key.chat.start(request);
    await hasHung();
    await cancel(call);
    return call;
  };
  return { ...served, hasHung, interrupt };
}

async function approvalIn({ content }: Awaited<ReturnType<History['run']>>): Promise<string> {
  return (await content).find((part) => part.type === 'tool-approval-request')?.approvalId ?? '';
}

const approvalsOf = ({ approvals }: { approvals: string[] }) => ({
  approvals: approvals.map((id) => ({ id, approved: true })),
});

for (const end of ['cancelled', 'timed out']) {
  for (const moment of ['during', 'after']) {
    test(`an approval is used once, if its call is ${end} ${moment} the payment`, async (t) => {
      if (end === 'timed out') t.mock.timers.enable({ apis: ['setTimeout'] });
      const [shop, agent] = approvingShop();
      const [paying, answering] = [new Gate(), new Gate()];
      const { script } = shop.model;
      shop.model.script = (request) =>
        request.n === 1 ? script(request) : request.hasResults ? [answering.open, forever] : ['next'];
      if (moment === 'during') shop.afterPayment = (signal) => [paying.open(), untilAborted(signal)][1];
      const { send, key, reload, chats, takeLog } = serveChat(t, agent);
      const request = approvalsOf(await send(say('u1')));
      const call = await key.chat.start(request);
      await (moment === 'during' ? paying : answering).opened;
      assert.deepEqual(await reload(), [['u1', 'paying 1 ', 'c1 approval-requested']], 'the call is still running');
      if (end === 'cancelled') await call.cancel();
      else t.mock.timers.tick(3_600_000);
      await assert.rejects(call.result(), { code: end === 'cancelled' ? 'limpet.cancelled' : 'limpet.timeout' });
      await settle();

      const [shown] = (await key.messages()).turns;
      const state = moment === 'during' ? 'output-error' : 'output-available';
      assert.deepEqual(summarize(shown?.messages), ['u1', 'paying 1 ', `c1 ${state}`]);
      assert.deepEqual([shown?.call, shown?.error], [call.runId, interrupted]);
      await assert.rejects(key.chat(request), { code: 'not_waiting' });
      await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
      await send(say('u2'));
      const unknown = new RegExp(`The outcome is unknown.*${shop.payments[0]?.id}`);
      if (moment === 'after') assert.deepEqual(shop.model.results, [paid(1)]);
      else for (const seen of [shop.model.results, shown]) assert.match(JSON.stringify(seen), unknown);
      assert.deepEqual((await key.messages()).turns[0], shown);
      assert.deepEqual([shop.amounts, (await chats.readList('ann', 'history')).items.length], [[1], 2]);
      takeLog();
    });
  }
}

test('an interrupted turn has each decision, and the forms of its outcomes for the page and the model', async (t) => {
  const calls = ['rich', 'refused', 'broken', 'large', 'direct', 'denied', 'locate'];
  const model = new FakeModel(() => calls.map((name) => callOf(name, name)));
  const asking = (execute: () => unknown) => ({ ...toolOf(execute), needsApproval: true });
  const tools = {
    rich: { ...asking(() => ({ at: new Date(0) })), toModelOutput: () => ({ type: 'text' as const, value: 'short' }) },
    refused: asking(() => raise(new AppError('closed', 'the bank is closed'))),
    broken: asking(() => raise(new Error('secret'))),
    large: asking(() => 'x'.repeat(100_000)),
    direct: withoutStep(asking(() => 1)),
    denied: asking(() => assert.fail('it was denied')),
    locate: { inputSchema: z.object({}) },
  };
  const { send, key, interrupt, takeLog } = serveHanging(t, model, { model, tools, stopWhen: isStepCount(3) });
  const approvals = (await send(say('u1'))).approvals.map((id, i) => ({ id, approved: i < 5, reason: `reason ${i}` }));
  await interrupt({ approvals, outputs: [{ toolCallId: 'locate', output: 'Oslo' }] });
  takeLog(/the tool broken has failed/);
  const parts = (await key.messages()).turns[0]?.messages[1]?.parts.slice(1).map((part) => Object(part)) ?? [];
  const large = 'The tool has run, but its result is too large to store. Do not repeat this call.';
  assert.deepEqual(
    parts.map(({ output, errorText, state }) => output ?? errorText ?? state),
    [{ at: new Date(0).toJSON() }, 'the bank is closed', 'The tool has failed.', large, 1, 'output-denied', 'Oslo'],
  );
  assert.deepEqual(parts.map(({ approval }) => approval).slice(0, 6), approvals);
  await send(say('next'));
  assert.deepEqual(
    model.results.map((result) => Object(result).value ?? Object(result).reason),
    ['short', 'AppError: the bank is closed', 'secret', large, 1, 'reason 5', 'Oslo'],
  );
});

test("a provider doesn't get the approval of its own tool twice", async (t) => {
  const request = { type: 'tool-approval-request' as const, approvalId: 'q', toolCallId: 'a' };
  const asking = [callOf('mcp', 'a', {}, { providerExecuted: true, dynamic: true }), request];
  const model = new FakeModel(() => asking);
  const { send, key, interrupt } = serveHanging(t, model, { model });
  const approval = approvalsOf(await send(say('u1')));
  await interrupt(approval);
  await assert.rejects(key.chat(approval), { code: 'not_waiting' });
  assert.match(JSON.stringify(await key.messages()), /"output-error".*"approved":true.*The outcome is unknown/);
  await send(say('next'));
  assert.doesNotMatch(JSON.stringify(model.requests.at(-1)?.prompt), /"approved":true/);
});

test('the payments of several interrupted messages stay, and none can be regenerated', async (t) => {
  const shop = new Shop();
  const { send, key, reload, interrupt } = serveHanging(t, shop.model, shop.agent);
  await send(say('next 0'));
  await send(say('next 1'));
  await interrupt({ ...say('next 1', 'edited'), replace: true });
  await interrupt(say('u2', 'x'.repeat(100_000)));
  const turns = [
    ['next 0', 'next'],
    ['edited', 'c3 output-available'],
    [`${'x'.repeat(8192)} [shortened]`, 'c5 output-available'],
  ];
  assert.deepEqual(await reload(), turns);
  assert.deepEqual((await key.messages({ before: 2 })).turns.length, 2);
  for (const id of ['next 1', 'u2']) {
    await assert.rejects(key.chat({ ...say(id), replace: true, last: 'old' }), { code: 'cannot_undo' });
  }
  await send(say('next 3'));
  assert.deepEqual(await reload(), [...turns, ['next 3', 'next']]);
  assert.deepEqual(
    [shop.model.results, shop.amounts],
    [
      [paid(3), paid(5)],
      [3, 5],
    ],
  );
});

test('an interrupted message without a payment leaves no turn', async (t) => {
  const shop = new Shop();
  const { reload, interrupt } = serveHanging(t, shop.model, { ...shop.agent, tools: { pay: shop.pay } });
  await interrupt(say('u1'));
  assert.deepEqual(await reload(), []);
});

for (const way of ['a step of its own', 'a sub-agent that is still running']) {
  test(`an interrupted tool that has paid in ${way} can't be regenerated`, async (t) => {
    const shop = new Shop();
    const hasHung = hangAfterTools(shop.model);
    const model = new FakeModel(() => [callOf('book', 'a')]);
    const book = toolOf(async () => {
      if (way.includes('step')) return currentCall().step('pay', () => 'booked', { atMostOnce: true });
      return (await generateText({ ...durable(shop.agent), prompt: 'pay' })).text;
    });
    const served = serveHanging(t, model, { model, tools: { book }, stopWhen: isStepCount(2) });
    const call = await served.key.chat.start(say('u1'));
    await (way.includes('step') ? served.hasHung() : hasHung());
    await cancel(call);
    assert.deepEqual(await served.reload(), [['u1', way.includes('step') ? 'a output-available' : 'a output-error']]);
    await assert.rejects(served.key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
  });
}

for (const mode of ['a step', 'withoutStep']) {
  test(`a tool with ${mode} that is cancelled between its own payment and its end can't be regenerated`, async (t) => {
    const hasPaid = new Gate();
    const model = new FakeModel(() => [callOf('book', 'a')]);
    const book = toolOf(async ({ abortSignal }) => {
      await currentCall().step('pay', () => 'booked', { atMostOnce: true });
      hasPaid.open();
      await untilAborted(abortSignal);
    });
    const { key, reload } = serveChat(t, { model, tools: { book: mode === 'a step' ? book : withoutStep(book) } });
    const call = await key.chat.start(say('u1'));
    await hasPaid.opened;
    await cancel(call);
    assert.deepEqual(await reload(), [['u1', 'a output-error']]);
    await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
  });
}

for (const mode of ['a step', 'withoutStep']) {
  test(`a cancelled turn lacks a tool that has only run beside the payment of a tool with ${mode}`, async (t) => {
    const [hasPaid, hasCounted] = [new Gate(), new Gate()];
    const model = new FakeModel(() => [callOf('count', 'a'), callOf('book', 'b')]);
    const count = toolOf(async () => {
      await hasPaid.opened;
      return 'counted';
    });
    const book = toolOf(async ({ abortSignal }) => {
      await currentCall().step('pay', () => 'booked', { atMostOnce: true });
      hasPaid.open();
      await currentCall().step('receipt', () => hasCounted.open());
      await untilAborted(abortSignal);
    });
    const tools = { count: withoutStep(count), book: mode === 'a step' ? book : withoutStep(book) };
    const { key, reload } = serveChat(t, { model, tools });
    const call = await key.chat.start(say('u1'));
    await hasCounted.opened;
    await cancel(call);
    assert.deepEqual(await reload(), [['u1', 'b output-error']]);
  });
}

/** serveEditing serves a Chat whose method `chat` can change the history first, and fails after a message that begins with 'u'. */
function serveEditing(t: TestContext, prepare: (history: History) => unknown = () => {}) {
  const shop = new Shop();
  const { script } = shop.model;
  shop.model.script = (request) => (request.question.startsWith('next') ? ['next'] : script(request));
  class Editing extends Chat {
    agent = shop.agent;

    override async chat(request: ChatRequest) {
      if (!request.message?.id.startsWith('u')) return super.chat(request);
      await prepare(this.history);
      await super.chat(request);
      throw new Error('the receipt is lost');
    }

    async cut({ length, fails }: { length: number; fails?: boolean }): Promise<void> {
      this.history.truncate(length);
      if (fails) throw new Error('not now');
    }
  }
  const app = new App();
  const key = app.stateful(Editing, { state: {}, methods: chatMethods }).key('ann');
  const interrupt = (id: string) => assert.rejects(key.chat(say(id)), { reason: /receipt/ });
  const questions = async () => (await key.messages()).turns.map(({ messages }) => summarize(messages)[0]);
  return { ...startCluster(t, app), key, interrupt, questions };
}

for (const stored of [[], ['next 0']]) {
  test(`truncating a history to its ${stored.length} stored turns removes the interrupted turns after them`, async (t) => {
    const { key, interrupt, questions } = serveEditing(t);
    for (const id of stored) await key.chat(say(id));
    await interrupt('u1');
    await interrupt('u2');
    await assert.rejects(key.cut({ length: stored.length, fails: true }));
    assert.deepEqual(await questions(), [...stored, 'u1', 'u2']);
    await key.cut({ length: stored.length });
    assert.deepEqual(await questions(), stored);
    await interrupt('u3');
    await interrupt('u4');
    await key.cut({ length: stored.length + 1 });
    await key.chat(say('next 1'));
    assert.deepEqual(await questions(), [...stored, 'u3', 'next 1']);
  });
}

for (const [change, prepare] of Object.entries<(history: History) => unknown>({
  'added a turn': (history) => history.add('context'),
  'cleared the history': (history) => history.clear(),
})) {
  test(`a payment stays if its interrupted call has ${change} before it`, async (t) => {
    const { key, interrupt, questions } = serveEditing(t, prepare);
    await key.chat(say('next 0'));
    await interrupt('u1');
    await interrupt('u2');
    assert.deepEqual(await questions(), ['next 0', 'u1', 'u2']);
    await key.chat(say('next 1'));
    assert.deepEqual(await questions(), ['next 0', 'u1', 'u2', 'next 1']);
  });
}

test('an approval is used once if the method adds it to the history before it runs the agent', async (t) => {
  const shop = new Shop();
  const agent = { ...shop.agent, toolApproval: { pay: 'user-approval' as const } };
  const { run } = serve(t, async ({ history }, id) => {
    if (!id) return approvalIn(await history.run<AgentSettings>(agent, 'pay'));
    await history.add(approve(id));
    await generateText({ ...durable(agent), messages: await history.messages() });
    throw new Error('the receipt is lost');
  });
  const id = await run();
  await assert.rejects(run(id), { reason: /receipt/ });
  await assert.rejects(run(id), { code: 'not_waiting' });
  assert.deepEqual(shop.amounts, [1]);
});

test('a turn that its interrupted call has begun and approved keeps its payment', async (t) => {
  const [, agent] = approvingShop();
  const { run } = serve(t, async ({ history }, text) => {
    if (!text) return JSON.stringify(await history.messages());
    await history.run(agent, approve(await approvalIn(await history.run(agent, text))));
    throw new Error('the receipt is lost');
  });
  await assert.rejects(run('please'), { reason: /receipt/ });
  assert.match(await run(), /"please".*"amount":1.*"paid":1/);
});

test("an approved tool with an unknown outcome can't be regenerated, because it may have paid in a step", async (t) => {
  const paying = new Gate();
  const model = new FakeModel(() => [callOf('book', 'a')]);
  const pay = (signal: AbortSignal | undefined) => [paying.open(), untilAborted(signal)][1];
  const execute = (_: unknown, { abortSignal }: { abortSignal?: AbortSignal }) =>
    currentCall().step('pay', () => pay(abortSignal), { atMostOnce: true });
  const book = { inputSchema: z.object({}), needsApproval: true, execute };
  const { send, key } = serveChat(t, { model, tools: { book } });
  const call = await key.chat.start(approvalsOf(await send(say('u1'))));
  await paying.opened;
  await cancel(call);
  await assert.rejects(key.chat({ ...say('u1'), replace: true }), { code: 'cannot_undo' });
});

test('a later attempt of the same call continues by its steps', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const [shop, agent] = approvingShop();
  const { script } = shop.model;
  shop.model.script = (request) => (request.n === 2 ? [() => t.mock.timers.tick(3_600_000), forever] : script(request));
  const { send, reload } = serveChat(t, agent, { retries: 1 });
  const { error } = await send(approvalsOf(await send(say('u1'))));
  assert.deepEqual([await reload(), error], [[['u1', 'paying 1 ', 'c1 output-available', 'done 3']], undefined]);
  assert.deepEqual(shop.amounts, [1]);
});

for (const isApproved of [true, false]) {
  test(`a call that is continued after another call has stored its ${isApproved ? 'approved ' : ''}payment adds nothing`, async (t) => {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    const [shop, approving] = approvingShop();
    const { send, chats, reload, hasHung, app, takeLog } = serveHanging(
      t,
      shop.model,
      isApproved ? approving : shop.agent,
    );
    const request = isApproved ? approvalsOf(await send(say('u1'))) : say('u1');
    const [hasFailed, isStored] = [new Gate(), new Gate()];
    class Relay extends Stateful {
      async pass(): Promise<unknown> {
        try {
          return (await chats.key('ann').chat(request)).error;
        } catch (error) {
          if (Object(error).code === 'not_waiting') return 'not waiting';
          hasFailed.open();
          await isStored.opened;
          throw error;
        }
      }
    }
    const relays = app.stateful(Relay, { methods: { pass: { retries: 1, timeout: '2h' } } });
    const passing = relays.key('ann').pass();
    await hasHung();
    t.mock.timers.tick(3_600_000);
    await hasFailed.opened;
    await send(say('next'));
    const before = await reload();
    isStored.open();
    assert.equal(await passing, isApproved ? 'not waiting' : interrupted);
    assert.deepEqual([await reload(), before.length, shop.amounts], [before, 2, [1]]);
    takeLog(...(isApproved ? [] : [/step/]));
  });
}

test('a full note refuses further payments, and the turn is stored', async (t) => {
  const shop = new Shop();
  const id = (i: number) => `${i}`.padEnd(200, '-');
  shop.model.script = ({ n }) => Array.from({ length: 20 }, (_, i) => callOf('pay', id(n * 20 + i), { amount: 1 }));
  const { send, skipLog } = serveChat(t, { ...shop.agent, stopWhen: isStepCount(20) });
  const { shown, error } = await send(say('u1'));
  assert.match(skipLog(), /call fewer tools with approvals or atMostOnce/);
  assert.ok(error && shop.amounts.length > 80, `${shop.amounts.length}`);
  assert.equal(shown.filter((line) => line.endsWith('output-available')).length, shop.amounts.length);
});

for (const way of ['history.run', 'durable', 'durable in a method that catches the error']) {
  test(`with ${way}, an approval is used once if the model fails after the payment`, async (t) => {
    const [shop, agent] = approvingShop();
    const { script } = shop.model;
    shop.model.script = (request) => (request.n === 2 ? raise(new Error('down')) : script(request));
    const { run, key, runners, takeLog } = serve(t, async ({ history }, text) => {
      if (!text) return JSON.stringify([await history.messages(), await history.last(1)]);
      const message: ModelMessage = text === 'pay' ? { role: 'user', content: text } : approve(text);
      const byHand = async () => {
        const messages = [...(await history.messages()), message];
        const result = await generateText({ ...durable(agent as Shop['agent']), messages });
        await history.add(message, result);
        return result;
      };
      try {
        const result = way === 'history.run' ? await history.run(agent as Shop['agent'], message) : await byHand();
        const { content } = await result.finalStep;
        return content.find((part) => part.type === 'tool-approval-request')?.approvalId ?? '';
      } catch (error) {
        if (way.includes('catches') && !(error instanceof AppError)) return 'caught';
        throw error;
      }
    });
    const id = await run('pay');
    if (way.includes('catches')) assert.equal(await run(id), 'caught');
    else await assert.rejects(run(id), { reason: /down/ });
    takeLog(failedRequest);
    await assert.rejects(run(id), { code: 'not_waiting' });
    if (way !== 'history.run') takeLog(/the run ends/);
    const shown = await key.look();
    assert.match(String(shown), /"paid":1.*"output-available"/);
    assert.equal(await run(), shown);
    const { items } = await runners.readList('ann', 'history');
    assert.deepEqual([items.map(({ error }) => error), shop.amounts], [[interrupted], [1]]);
  });
}

/** serveCatching serves a class whose methods catch the model's error after an approved payment, and go on. */
function serveCatching(t: TestContext) {
  const [shop, agent] = approvingShop();
  const { script } = shop.model;
  shop.model.script = (request) => (request.n === 2 ? raise(new Error('down')) : script(request));
  class Catching extends Stored<object> {
    history = new History();
    notes = new StoredList<string>();

    async ask(): Promise<string> {
      const result = await generateText({ ...durable(agent as Shop['agent']), prompt: 'pay' });
      await this.history.add('pay', result);
      return result.content.find((part) => part.type === 'tool-approval-request')?.approvalId ?? '';
    }

    async decide({ id, next }: { id: string; next: 'apologize' | 'fill' | 'repeat' }): Promise<void> {
      const messages = [...(await this.history.messages()), approve(id)];
      const answer = () => generateText({ ...durable(agent as Shop['agent']), messages });
      await assert.rejects(answer(), /down/);
      if (next === 'apologize') await this.history.add({ role: 'assistant', content: 'Sorry.' });
      if (next === 'fill') this.notes.append('x'.repeat((3 << 20) - 100));
      if (next === 'repeat') await answer();
    }

    async show(): Promise<string[][]> {
      return (await this.history.last(5)).map(({ answer }) => summarize([answer]));
    }
  }
  const app = new App();
  const key = app.stateful(Catching, { state: {} }).key('ann');
  return { ...startCluster(t, app), shop, key };
}

const paidTurn = ['paying 1 ', 'c1 output-available'];

test("a method that adds another turn after the model's error keeps the approved payment", async (t) => {
  const { key, takeLog } = serveCatching(t);
  await key.decide({ id: await key.ask(), next: 'apologize' });
  assert.deepEqual(await key.show(), [paidTurn, ['Sorry.']]);
  takeLog(failedRequest);
});

test("a call fails if it can't store the turn of its approved payment, and the next call stores it", async (t) => {
  const { key, takeLog } = serveCatching(t);
  await assert.rejects(key.decide({ id: await key.ask(), next: 'fill' }), { reason: /its turn can't be stored/ });
  assert.deepEqual(await key.show(), [paidTurn]);
  takeLog(failedRequest);
});

test('a method that runs its agent again with the same approval pays once', async (t) => {
  const { key, shop, takeLog } = serveCatching(t);
  await assert.rejects(key.decide({ id: await key.ask(), next: 'repeat' }), { code: 'not_waiting' });
  assert.deepEqual([await key.show(), shop.amounts], [[paidTurn], [1]]);
  takeLog(failedRequest, /the run ends/);
});

/** serveDesk serves a class with two histories. Its method `decide` fails after the approved tool. */
function serveDesk(t: TestContext) {
  const [shop, agent] = approvingShop();
  class Desk extends Stored<object> {
    sales = new History();
    support = new History();

    async ask(): Promise<string> {
      return approvalIn(await this.support.run(agent, 'pay'));
    }

    async decide(id: string): Promise<void> {
      await this.support.run(agent, approve(id));
      throw new Error('the receipt is lost');
    }

    decideLater(id: string): void {
      this.timer('decide', { after: '1m' }).decide(id);
    }

    async greet(): Promise<void> {
      await this.sales.add('hello');
    }

    clear(): void {
      this.support.clear();
    }

    async undo(): Promise<unknown> {
      return (await this.support.pop())?.atMostOnce;
    }
  }
  const app = new App();
  const desks = app.stateful(Desk, { state: {} });
  const stored = async () => (await desks.readList('ann', 'support')).items.map(({ answer }) => summarize([answer]));
  return { ...startCluster(t, app), shop, key: desks.key('ann'), stored };
}

test('a call that uses another History of the key stores the interrupted turn too', async (t) => {
  const { key, stored, shop } = serveDesk(t);
  const id = await key.ask();
  await assert.rejects(key.decide(id), { reason: /receipt/ });
  await key.greet();
  assert.deepEqual(await stored(), [['paying 1 ', 'c1 output-available']]);
  await assert.rejects(key.decide(id), { code: 'not_waiting' });
  assert.deepEqual(shop.amounts, [1]);
});

test("an interrupted turn doesn't return after its history was cleared or popped", async (t) => {
  const { key, stored } = serveDesk(t);
  await assert.rejects(key.decide(await key.ask()), { reason: /receipt/ });
  await key.clear();
  await assert.rejects(key.decide(await key.ask()), { reason: /receipt/ });
  assert.deepEqual(await key.undo(), ['pay']);
  await key.greet();
  assert.deepEqual(await stored(), []);
});

test("a timer's tries pay once, also after another call has stored their turn", async (t) => {
  const { key, cluster, shop, stored } = serveDesk(t);
  await key.decideLater(await key.ask());
  await cluster.advance('5m');
  await key.greet();
  await cluster.advance('1h');
  assert.deepEqual([await stored(), shop.amounts], [[['paying 1 ', 'c1 output-available']], [1]]);
});
