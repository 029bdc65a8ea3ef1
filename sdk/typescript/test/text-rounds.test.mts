// A worker sends the text of its attempts in rounds.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { Attempt } from '../dist/cluster/executor.js';
import { Assignment } from '../dist/wire/assignment.js';
import { RpcError } from '../dist/wire/connection.js';
import { decode } from '../dist/wire/protobuf.js';
import { TextRounds } from '../dist/wire/text-rounds.js';
import type { Loose } from './scripted.mjs';
import { settle } from './support.mjs';

/**
 * play runs an attempt for each script, and returns the requests as "MILLISECOND:TEXT+TEXT". In a script, a number is the
 * millisecond to wait for, "end" flushes, "abort" cancels, and each other word is streamed.
 */
async function play(t: TestContext, scripts: string[], roundError?: Error): Promise<string[]> {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const requests: string[] = [];
  let now = 0;
  const record = (texts: Loose[]) =>
    requests.push(`${now}:${texts.map(({ chunks }) => chunks.map(({ text }: Loose) => text[0]).join('')).join('+')}`);
  const texts = new TextRounds(async (all) => {
    record(all);
    if (roundError) throw roundError;
  });
  const callQuickly = async (_name: string, _kind: number, request: Buffer) =>
    record([decode('PutTextRequest', request)]);
  const link: Loose = { nodes: { callQuickly }, texts, reportStartIfBlocked() {}, sendLater() {}, report() {} };
  const attempts = scripts.map((script) => {
    const controller = new AbortController();
    const assignment = new Assignment(link, {} as Loose, { signal: controller.signal, warn: assert.fail });
    return { controller, assignment, words: script.split(' ') };
  });
  for (; now < 140; now++, t.mock.timers.tick(1)) {
    await settle();
    for (const { controller, assignment, words } of attempts) {
      while (words[0] !== undefined && !(Number(words[0]) > now)) {
        const word = words.shift() as string;
        if (word === 'end') await assignment.flush();
        else if (word === 'abort') controller.abort();
        else if (Number.isNaN(Number(word))) assignment.addText(word, false);
      }
    }
    await settle();
  }
  return requests;
}

const two = ['a 10 b 20 c 30 d 60 e', '15 A 25 B 65 C'];
const large = 'x'.repeat(7000);
for (const [name, scripts, want, roundError] of [
  ['one call', ['a 10 b 20 c 30 d 60 e'], '0:a 10:b 50:cd 91:e'],
  ['a quiet worker', ['a 10 b 60 c'], '0:a 10:b 60:c'],
  ['the last words', ['a 10 b 20 c 30 d 35 end'], '0:a 10:b 35:cd'],
  ['full requests', [`a 10 b ${large} ${large} ${large}`], '0:a 10:b 10:x 10:x 50:x'],
  ['a cancelled attempt', ['a 10 b 20 c 30 abort'], '0:a 10:b'],
  ['two calls', two, '0:a 10:b 15:A 50:cd+B 92:e+C'],
  ['a refused round', two, '0:a 10:b 15:A 50:cd+B 50:cd 50:B 92:e+C 92:e 92:C', new RpcError('NOT_FOUND', '')],
] as [string, string[], string, Error?][]) {
  test(`text leaves in rounds: ${name}`, async (t) => {
    assert.equal((await play(t, scripts, roundError)).join(' '), want);
  });
}

test('a large round is split, and the next one follows after 80 ms', async (t) => {
  const requests = await play(t, ['a 10 b', ...Array(60).fill(`a 20${' b'.repeat(20)} 60 c`)]);
  const sizes = requests.slice(62).map((request) => `${Number.parseInt(request, 10)}:${request.split('+').length}`);
  assert.deepEqual(sizes, ['50:50', '50:10', '130:60']);
});

test('a method that only streams lets the event loop run after every second chunk', async () => {
  const nodes = { callQuickly: async () => {} };
  const texts = new TextRounds(async () => {});
  const link = { nodes, texts, reportStartIfBlocked() {}, sendLater() {}, report() {} };
  const attempt = new Attempt({ link } as Loose, {} as Loose, {} as Loose);
  for (const word of 'abc') await attempt.stream(word).then(settle);
  let [turns, isStreaming] = [0, true];
  const count = () => isStreaming && ++turns && setImmediate(count);
  setImmediate(count);
  for (let i = 0; i < 100; i++) await attempt.stream('word');
  isStreaming = false;
  assert.ok(turns >= 50, `the event loop has run ${turns} times`);
  await attempt.assignment.flush();
});
