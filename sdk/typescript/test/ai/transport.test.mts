// Tests the transport with a played key. tests/examples/test_conversation.py runs it in Chromium, with real workers.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { lastAssistantMessageIsCompleteWithApprovalResponses, type UIMessage } from 'ai';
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
