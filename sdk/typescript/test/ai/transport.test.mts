// Tests the transport with a played key. tests/examples/test_conversation.py runs it in Chromium, with real workers.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  lastAssistantMessageIsCompleteWithApprovalResponses,
  lastAssistantMessageIsCompleteWithToolCalls,
  type UIMessage,
} from 'ai';
import { LimpetTransport } from '../../dist/browser/chat.mjs';
import { settle } from '../support.mjs';
import { Page, PlayedKey } from './played-chat.mjs';

const step = { type: 'start-step' };
const finish = { type: 'finish' };
const open = { type: 'text-start', id: 't' };
const text = (words: string) => [open, words, { type: 'text-end', id: 't' }];
const ask = (toolCallId: string) => ({ type: 'tool-input-available', toolCallId, toolName: 'pay', input: 5 });
const output = (toolCallId: string, output: string) => ({ type: 'tool-output-available', toolCallId, output });

const user = (text: string): UIMessage => ({ id: text, role: 'user', parts: [{ type: 'text', text }] });
const tool = (toolCallId: string, details: object) => ({ type: 'tool-pay', toolCallId, input: 5, ...details });
/** In an answer, "|" begins a step. */
function answer(id: string, ...parts: (string | object)[]) {
  const partOf = (part: string | object) =>
    typeof part === 'object' ? part : part === '|' ? { type: 'step-start' } : { type: 'text', text: part };
  return { id, role: 'assistant', parts: parts.map(partOf) } as UIMessage;
}
const codeOf = (page: Page) => (page.error as { code?: string } | undefined)?.code;

async function completeTurn(key: PlayedKey, position: number, words: string) {
  await key.call.begin(position);
  await key.call.stream(step, ...text(words), finish);
  await key.call.complete(position, key.call.request.message, answer(`answer of ${key.call.runId}`, '|', words));
}

test('a later attempt replaces only the step that was cut off', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, ...text('one'), ask('a'), output('a', 'paid'), step, open, 'tw');
  assert.deepEqual(page.lines, ['hi', '|one[a 5 paid]|tw']);

  key.call.restart();
  await key.call.begin();
  await key.call.stream(step, open, 'o');
  assert.deepEqual(page.lines, ['hi', '|one[a 5 paid]|']);

  key.call.restart(); // in the middle of the repeated steps
  await key.call.begin();
  await key.call.stream(step, open, 'o', 'ne', ask('a'), output('a', 'counted'), step, ...text('deux'), step, finish);
  assert.equal(page.status, 'streaming', 'the answer is provisional until its call has completed');
  await key.call.complete(0);
  assert.deepEqual([page.lines, page.status], [['hi', '|one[a 5 counted]|deux'], 'ready']);
});

test('the error of an attempt that is lost is never shown', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, ...text('one'), { type: 'error', errorText: 'first' });
  key.call.restart();
  await key.call.begin();
  await key.call.stream(step, ...text('un'), { type: 'error', errorText: 'second' });
  await key.call.complete(0);
  assert.deepEqual([page.lines, page.error?.message], [['hi', '|un'], 'second']);
});

test('an attempt that changes a finished step is reported, or mended by follow', async (t) => {
  const [key, page, follower] = [new PlayedKey(t), await Page.open(), await Page.open()];
  await follower.follow(t);
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, ...text('one'), ask('a'), output('a', 'paid'), step, ...text('two'));
  key.call.restart();
  await key.call.begin();
  await key.call.stream(step, ...text('one'), ask('b'), output('b', 'paid'), step, ...text('deux'), finish);
  await key.call.complete(0, user('hi'), answer('answer', '|', 'stored'));
  assert.equal(codeOf(page), 'limpet.outdated');
  assert.deepEqual(follower.lines, ['hi', '|stored']);
});

test('lost text is completed from the stored turn', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, ...text('one'), ask('a'), output('a', 'paid'), step, open, 'tw');
  key.call.drop();
  const paid = tool('a', { state: 'output-available', output: 'paid' });
  const waiting = tool('b', { state: 'approval-requested', approval: { id: 'q' } });
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'one', paid, '|', 'two', waiting));
  assert.deepEqual([page.lines, page.status], [['hi', '|one[a 5 paid]|two[b 5 approval-requested]'], 'ready']);
});

test('a reloaded page shows the question and only the latest attempt', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('first');
  await completeTurn(key, 0, 'one');
  await page.say('second');
  await key.call.begin(1);
  await key.call.stream(step, open, 'lost');
  key.call.restart();
  await key.call.begin(1);
  await key.call.stream(step, open, 'tw');
  const reloaded = await Page.open();
  await key.call.stream('o', finish);
  await key.call.complete(1);
  for (const { lines } of [page, reloaded]) assert.deepEqual(lines, ['first', '|one', 'second', '|two']);
});

test('an answer that completes during the load is shown once', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  key.beforeMessages = async () => {
    key.beforeMessages = undefined;
    await key.call.complete(0, user('hi'), answer('answer', '|', 'one'));
    key.turns.push({ position: 1, call: 'timer', messages: [answer('reminder', 'stretch')] });
  };
  assert.deepEqual((await Page.open()).lines, ['hi', '|one', 'stretch']);
});

test('a page that is loaded during a regeneration lacks the removed turns', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  for (const position of [0, 1]) await page.say(`q${position}`).then(() => completeTurn(key, position, 'old'));
  void page.regenerate({ messageId: 'answer of run-1' });
  await settle();
  assert.deepEqual(key.call.request, {
    message: key.calls[0]?.request.message,
    replace: true,
    last: 'answer of run-2',
  });
  await key.call.begin(0);
  await key.call.stream(step, open, 'new');
  assert.deepEqual((await Page.open()).lines, ['q0', '|new']);
});

test('a stop reaches each attempt, and the next message waits for the stored answer', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, open, 'par');
  await page.stop();
  key.call.restart();
  void page.regenerate();
  await settle();
  assert.deepEqual([key.stops, key.calls.length], [['run-1', 'run-1'], 1]);
  await key.call.complete(0, user('hi'), answer('stopped', '|', 'part'));
  assert.equal(key.call.request.last, 'stopped');
});

test('a stop before the call has an ID is sent afterwards', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  void page.sendMessage(user('hi'));
  await page.stop();
  await settle();
  assert.deepEqual([key.stops, page.status], [['run-1'], 'ready']);
});

test("resuming again and React's strict mode are no stop", async (t) => {
  const [key, first] = [new PlayedKey(t), await Page.open()];
  await first.say('hi');
  await key.call.begin();
  await key.call.stream(step, open, 'on');
  const page = await Page.open();
  void page.resumeStream();
  await settle();
  const strict = new Page(first.limpet, [], {});
  void strict.resumeStream();
  void strict.stop();
  const mounted = await Page.open();
  void mounted.resumeStream();
  void mounted.stop();
  void mounted.resumeStream();
  await key.call.stream('e', finish);
  await key.call.complete(0);
  assert.deepEqual([page.lines, mounted.lines, key.stops], [['hi', '|one'], ['hi', '|one'], []]);
});

test('a continued answer keeps its earlier steps through a restart and a reload', async (t) => {
  const key = new PlayedKey(t);
  const seen = tool('seen', { state: 'output-available', output: 'by the worker' });
  const parts = (details: object, own: object) => ['|', 'ok?', seen, tool('a', details), tool('own', own)];
  const waiting = parts({ state: 'approval-requested', approval: { id: 'q' } }, { state: 'input-available' });
  key.turns.push({ position: 0, call: 'old', messages: [user('hi'), answer('m', ...waiting)] });
  const page = await Page.open({ sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses });
  await page.addToolOutput({ tool: 'pay', toolCallId: 'own', output: 'here' });
  await page.addToolApprovalResponse({ id: 'q', approved: true });
  await settle();
  const outputs = [{ toolCallId: 'own', output: 'here' }];
  assert.deepEqual(key.call.request, { approvals: [{ id: 'q', approved: true }], outputs });

  const approved = { state: 'approval-responded', approval: { id: 'q', approved: true } };
  const turn = [user('hi'), answer('m', ...parts(approved, { state: 'output-available', output: 'here' }))];
  await key.call.begin(0, turn);
  key.call.restart(); // before the call has a step of its own
  await key.call.begin(0, turn);
  const toolsRun: unknown[] = [];
  const reloaded = await Page.open({ onToolCall: (call) => void toolsRun.push(call) });
  await key.call.stream(output('a', 'paid'), step, ...text('done'), finish);
  await key.call.complete(0);
  const expected = ['hi', '|ok?[seen 5 by the worker][a 5 paid][own 5 here]|done'];
  assert.deepEqual([page.lines, reloaded.lines, toolsRun], [expected, expected, []]);
});

test("follow shows another tab's turn live, and leaves the page's own turn alone", async (t) => {
  const [key, first, second] = [new PlayedKey(t), await Page.open(), await Page.open()];
  for (const page of [first, second]) await page.follow(t);
  await first.say('hi');
  await key.call.begin();
  await key.call.stream(step, open, 'li');
  assert.deepEqual(second.lines, ['hi', '|li']);
  await key.call.stream('ve', finish);
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'a reload would show this'));
  for (const { lines } of [first, second]) assert.deepEqual(lines, ['hi', '|live']);
});

test('follow brings back the answer after a refused regeneration, but keeps a message that has failed', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.follow(t);
  await page.say('hi');
  await completeTurn(key, 0, 'paid');
  void page.regenerate();
  await settle();
  await key.call.fail('cannot_undo');
  assert.deepEqual([page.lines, codeOf(page)], [['hi', '|paid'], 'cannot_undo']);
  await page.say('again');
  await key.call.fail('limpet.timeout');
  assert.deepEqual([page.lines, codeOf(page)], [['hi', '|paid', 'again'], 'limpet.timeout']);
});

test('older messages come page by page, and stay when another tab adds a turn', async (t) => {
  const key = new PlayedKey(t);
  key.pageSize = 2;
  for (const position of [0, 1, 2, 3, 4]) key.turns.push({ position, call: 'old', messages: [user(`q${position}`)] });
  const [page, other] = [await Page.open(), await Page.open()];
  await page.follow(t);
  const pages = await Promise.all([page.limpet.olderMessages('ada'), page.limpet.olderMessages('ada')]);
  page.messages = [...pages.flat(), ...page.messages];
  assert.deepEqual([page.lines, page.limpet.hasOlderMessages('ada')], [['q1', 'q2', 'q3', 'q4'], true]);
  await other.say('q5');
  await completeTurn(key, 5, 'a5');
  assert.deepEqual(page.lines, ['q1', 'q2', 'q3', 'q4', 'q5', '|a5']);
  assert.deepEqual(await page.limpet.olderMessages('ada'), [user('q0')]);
  assert.equal(page.limpet.hasOlderMessages('ada'), false);
});

test('options that would be lost are refused', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.sendMessage({ text: 'hi' }, { body: { model: 'large' } });
  assert.match(String(page.error), /body and headers/);
  assert.deepEqual(key.calls, []);
});

test('follow updates a component that is mounted again with its first messages', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  const remove = await page.follow(t);
  await page.say('hi');
  await completeTurn(key, 0, 'one');
  await remove();
  const again = new Page(page.limpet, [], {});
  again.limpet.follow({ id: 'ada', setMessages() {}, resumeStream: again.resumeStream })(); // React's strict mode
  await again.follow(t);
  assert.deepEqual(again.lines, ['hi', '|one']);
});

test("removing a following component doesn't stop another tab's answer", async (t) => {
  const [key, first, second] = [new PlayedKey(t), await Page.open(), await Page.open()];
  const remove = await second.follow(t);
  await first.say('hi');
  await key.call.begin();
  await key.call.stream(step, open, 'on');
  await remove();
  const again = new Page(second.limpet, [], {});
  void again.resumeStream();
  await again.follow(t);
  await key.call.stream('e');
  assert.deepEqual([key.stops, again.lines], [[], ['hi', '|one']]);
  await again.stop();
  await settle();
  assert.deepEqual(key.stops, ['run-1']);
});

test('resuming right after a stop loses neither the message nor the stop', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  void page.sendMessage(user('hi'));
  void page.stop();
  void page.resumeStream();
  await settle();
  assert.deepEqual([key.calls.length, key.stops], [1, ['run-1']]);
});

test('regenerating never removes a turn that the page lacks', async (t) => {
  const [key, page, other] = [new PlayedKey(t), await Page.open(), await Page.open()];
  await page.say('q0').then(() => completeTurn(key, 0, 'a0'));
  const remounted = new Page(page.limpet, [...page.messages], {});
  await other.say('q1').then(() => completeTurn(key, 1, 'a1'));
  await page.say('q2').then(() => completeTurn(key, 2, 'a2'));
  void page.regenerate({ messageId: 'answer of run-1' });
  await settle();
  assert.deepEqual([codeOf(page), key.calls.length], ['stale', 3]);
  await page.limpet.messages('ada');
  void remounted.regenerate();
  await settle();
  assert.deepEqual([codeOf(remounted), key.calls.length], ['stale', 3]);
});

test('an edit replaces its turn and the later ones, also a stopped one', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  void page.sendMessage(user('q0'));
  await settle().then(() => completeTurn(key, 0, 'a0'));
  await page.say('q1');
  await key.call.begin(1);
  await page.stop();
  await key.call.complete(1, user('q1'));
  await page.say('q2').then(() => completeTurn(key, 2, 'a2'));
  void page.sendMessage({ text: 'edited', messageId: 'q0' });
  await settle();
  const message = { ...user('edited'), id: 'q0' };
  assert.deepEqual(key.call.request, { message, replace: true, last: 'answer of run-3' });
  await completeTurn(key, 0, 'new');
  void page.regenerate();
  await settle().then(() => completeTurn(key, 0, 'newer'));
  assert.deepEqual([page.lines, page.error], [['edited', '|newer'], undefined]);
});

test('a page that is loaded during a call that then fails can try again', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi').then(() => completeTurn(key, 0, 'old'));
  void page.regenerate();
  await settle().then(() => key.call.begin());
  const reloaded = await Page.open();
  await key.call.fail('limpet.timeout');
  void reloaded.regenerate();
  await settle();
  assert.deepEqual([key.calls.length, key.call.request.last], [3, 'answer of run-1']);
});

test('follow keeps a message that has failed twice', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.follow(t);
  await page.say('hi').then(() => completeTurn(key, 0, 'one'));
  await page.say('again').then(() => key.call.fail('limpet.timeout'));
  void page.regenerate();
  await settle().then(() => key.call.fail('limpet.timeout'));
  assert.deepEqual(page.lines, ['hi', '|one', 'again']);
});

test('follow closes a question that a new message has declined', async (t) => {
  const key = new PlayedKey(t);
  const turn = (details: object) => ({ position: 0, call: 'old', messages: [answer('m', tool('a', details))] });
  key.turns.push(turn({ state: 'approval-requested', approval: { id: 'q' } }));
  const page = await Page.open();
  await page.follow(t);
  await page.say('no');
  key.turns[0] = turn({ state: 'output-denied', approval: { id: 'q', approved: false } });
  await completeTurn(key, 1, 'ok');
  assert.deepEqual(page.lines, ['[a 5 output-denied]', 'no', '|ok']);
});

test("a page's tool runs only in the tab that has sent the message", async (t) => {
  const key = new PlayedKey(t);
  const runs: string[] = [];
  const first = await Page.open({ onToolCall: () => void runs.push('first') });
  const second = await Page.open({ onToolCall: () => void runs.push('second') });
  for (const page of [first, second]) await page.follow(t);
  await first.say('hi');
  await key.call.begin();
  await key.call.stream(step, ask('a'), output('a', 'paid'), ask('own'), finish);
  const tools = [tool('a', { state: 'output-available', output: 'paid' }), tool('own', { state: 'input-available' })];
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', ...tools));
  assert.deepEqual(
    [runs, second.lines],
    [
      ['first', 'first'],
      ['hi', '|[a 5 paid][own 5 input-available]'],
    ],
  );
});

test("a page's tool that needs an approval sends the approval with its output", async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(
    step,
    ask('own'),
    { type: 'tool-approval-request', toolCallId: 'own', approvalId: 'q' },
    finish,
  );
  await key.call.complete(0, user('hi'), page.lastMessage as UIMessage);
  for (const tab of [page, await Page.open()]) {
    await tab.addToolApprovalResponse({ id: 'q', approved: true });
    await tab.addToolOutput({ tool: 'pay', toolCallId: 'own', output: 'here' });
    void tab.sendMessage();
    await settle();
    const outputs = [{ toolCallId: 'own', output: 'here' }];
    assert.deepEqual(key.call.request, { approvals: [{ id: 'q', approved: true }], outputs });
  }
});

test("an automatic request after the agent's last step is explained, and not sent", async (t) => {
  const key = new PlayedKey(t);
  const page = await Page.open({ sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithToolCalls });
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, ask('a'), output('a', 'paid'), finish);
  await key.call.complete(0);
  assert.deepEqual([key.calls.length, codeOf(page)], [1, 'not_waiting']);
  assert.match(String(page.error), /stopWhen/);
});

test('an answer whose whole text is lost comes from the stored turn', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  const { limpet } = await Page.open({}, false);
  key.call.loseText();
  const waiting = tool('a', { state: 'approval-requested', approval: { id: 'q' } });
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'ok?', waiting));
  const resumed = new Page(limpet, [user('hi')], {});
  await resumed.resumeStream();
  assert.deepEqual([resumed.lines, resumed.error], [['hi', '|ok?[a 5 approval-requested]'], undefined]);

  await page.addToolApprovalResponse({ id: 'q', approved: true });
  void page.sendMessage();
  await settle();
  const paid = tool('a', { state: 'output-available', output: 'paid' });
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'ok?', paid, '|', 'done'));
  assert.deepEqual([page.lines, page.error], [['hi', '|ok?[a 5 paid]|done'], undefined]);
});

test('a stored turn matches text that was streamed around a tool call, and an invalid call', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  const invalid = { ...ask('b'), type: 'tool-input-error', errorText: 'invalid' };
  await key.call.stream(step, open, 'o', ask('a'), 'ne', invalid, output('a', 'paid'), step);
  key.call.drop();
  const tools = [tool('a', { state: 'output-available', output: 'paid' }), tool('b', { state: 'output-error' })];
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'one', ...tools, '|', 'two'));
  assert.deepEqual([page.lines, page.error], [['hi', '|one[a 5 paid][b 5 output-error]|two'], undefined]);
});

test("an approved tool's data is shown once after a restart before the first step", async (t) => {
  const key = new PlayedKey(t);
  const turn = [user('hi'), answer('m', '|', tool('a', { state: 'approval-requested', approval: { id: 'q' } }))];
  key.turns.push({ position: 0, call: 'old', messages: turn });
  const page = await Page.open({ sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses });
  await page.addToolApprovalResponse({ id: 'q', approved: true });
  await settle();
  for (const rest of [[], [step, ...text('done'), finish]]) {
    key.call.restart();
    await key.call.begin(0, turn);
    await key.call.stream(output('a', 'paid'), { type: 'data-receipt', data: 1 }, ...rest);
  }
  await key.call.complete(0);
  assert.deepEqual(page.lines, ['hi', '|[a 5 paid]<data-receipt>|done']);
});

test("follow doesn't return again and again to an answer that it can't read", async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.follow(t);
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, { type: 'data-file', data: { '$limpet.bytes': 'no Base64' } });
  const { requests } = key;
  await settle();
  assert.equal(key.requests, requests);
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'stored'));
  assert.deepEqual(page.lines, ['hi', '|stored']);
});

test("follow goes on after an exception of the page's callbacks, and shows the stored answer", async (t) => {
  const [key, first] = [new PlayedKey(t), await Page.open()];
  const fail = () => assert.fail('a mistake in the page');
  const second = await Page.open({ onData: fail, onFinish: fail });
  await second.follow(t);
  await first.say('hi');
  await key.call.begin();
  await key.call.stream(step, { type: 'data-note', data: 1, transient: true });
  await key.call.stream(...text('one'), finish);
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'one'));
  assert.deepEqual([second.lines, second.problems.length], [['hi', '|one'], 1]);
});

test("a page's tool that the worker has approved sends only its output", async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.say('hi');
  await key.call.begin();
  const request = { type: 'tool-approval-request', toolCallId: 'own', approvalId: 'q', isAutomatic: true };
  await key.call.stream(
    step,
    ask('own'),
    request,
    { type: 'tool-approval-response', approvalId: 'q', approved: true },
    finish,
  );
  await key.call.complete(0, user('hi'), structuredClone(page.lastMessage) as UIMessage);
  for (const tab of [page, await Page.open()]) {
    await tab.addToolOutput({ tool: 'pay', toolCallId: 'own', output: 'here' });
    void tab.sendMessage();
    await settle();
    assert.deepEqual(
      [tab.error, key.call.request],
      [undefined, { approvals: [], outputs: [{ toolCallId: 'own', output: 'here' }] }],
    );
  }
});

test('the page learns that a stop was refused, and still gets the whole answer', async (t) => {
  const [key, page] = [new PlayedKey(t), await Page.open()];
  await page.follow(t);
  await page.say('hi');
  await key.call.begin();
  await key.call.stream(step, open, 'one');
  key.forbidden = 'stop';
  await page.stop();
  await settle();
  assert.deepEqual(page.problems, [
    "ada limpet.not_stopped: the answer wasn't stopped, so its tools can still run: the ticket lacks stop (status 403)",
  ]);
  await key.call.stream(' two', finish);
  await key.call.complete(0, user('hi'), answer('answer of run-1', '|', 'one two'));
  assert.deepEqual(page.lines, ['hi', '|one two']);
});

test("the page learns that follow can't load a new turn", async (t) => {
  const [key, first, second] = [new PlayedKey(t), await Page.open(), await Page.open()];
  await first.say('hi');
  await second.follow(t);
  key.forbidden = 'messages';
  await completeTurn(key, 0, 'one');
  assert.match(second.problems[0] ?? '', /^ada limpet.not_updated: .* the ticket lacks messages/);
});

test('wrong options of the transport are refused', () => {
  assert.throws(() => new LimpetTransport(() => '', { onerror() {} } as never), /unknown option onerror/);
  assert.throws(() => new LimpetTransport(() => '', { onError: 1 } as never), /must be a function/);
});

for (const stored of [[], [answer('answer of run-1', '|', 'so far')]]) {
  test(`a failure ${stored.length > 0 ? 'after' : 'before'} the first word reaches a page that has lost the stream, or is reloaded`, async (t) => {
    const [key, page] = [new PlayedKey(t), await Page.open()];
    await page.say('hi');
    await key.call.begin();
    key.call.drop();
    key.call.error = 'no credit';
    await key.call.complete(0, key.call.request.message, ...stored);
    assert.equal(page.error?.message, 'no credit');
    for (const tab of [page, await Page.open()]) {
      for (const { id } of [key.call.request.message, ...stored])
        assert.equal(tab.limpet.errorOf('ada', id), 'no credit');
      assert.equal(tab.limpet.errorOf('ada', 'other'), undefined);
    }
  });
}

test('follow replaces a turn that seemed interrupted with the answer of the same call', async (t) => {
  const key = new PlayedKey(t);
  const turn = { position: 0, call: 'of another user', messages: [user('hi'), answer('a', 'unknown')] };
  key.turns.push({ ...turn, error: 'The answer was interrupted.' });
  const page = await Page.open();
  key.turns[0] = { ...turn, messages: [user('hi'), answer('a', 'paid')] };
  await page.follow(t);
  assert.deepEqual([page.lines, page.limpet.errorOf('ada', 'a')], [['hi', 'paid'], undefined]);
});
