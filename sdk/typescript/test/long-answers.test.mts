// The limits of streamed text, and the readers that attach to a running call.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Chunk, currentCall } from 'limpet';
import { decodeCall } from '../dist/call-list.js';
import { Assignment } from '../dist/wire/assignment.js';
import { RpcError } from '../dist/wire/connection.js';
import { decode } from '../dist/wire/protobuf.js';
import { TextReader } from '../dist/wire/results.js';
import { TextRounds } from '../dist/wire/text-rounds.js';
import { type Loose, scripted } from './scripted.mjs';
import { Gate, settle, take, textsOf } from './support.mjs';

const describe = ({ text, restart, dropped }: Chunk) => (restart ? '<restart>' : dropped ? '<dropped>' : text[0]);

async function describeAll(chunks: AsyncIterable<Chunk>): Promise<string> {
  const marks = [];
  for await (const chunk of chunks) marks.push(describe(chunk));
  return marks.join('');
}

test('text beyond 8 MiB is dropped for readers and watchers, and the call completes', async () => {
  const { carts, register } = scripted({});
  const updates = await carts.watch('k', { calls: true });
  const action = register(async (self) => {
    for (const letter of 'abcd') await self.stream(letter.repeat(3 << 20));
  });
  assert.equal(await describeAll(await carts.key('k').run.start(action)), 'ab<dropped>');
  const dropped = (await take(updates, 5)).map((update) => update.kind === 'chunk' && update.dropped === true);
  assert.deepEqual(dropped, [false, false, false, true, false]);
  updates.close();
});

test('a step records the text that fits, and its replay drops the rest of the attempt', async () => {
  const { cluster, carts, register } = scripted({});
  cluster.killWorkerAfterStep('s');
  const action = register(async (self) => {
    await currentCall().step('s', async () => {
      for (const letter of 'abc') await self.stream(letter.repeat(1 << 20));
    });
    await self.stream('d');
  });
  assert.equal(await describeAll(await carts.key('k').run.start(action)), 'abc<restart>a<dropped>');
});

test("the steps of a call keep 8 MiB of text, which doesn't count for the 16 MiB of their values", async () => {
  const { cluster, carts, register, run } = scripted({});
  cluster.killWorkerAfterStep('e');
  const withText = (self: Loose, name: string, valueBytes: number) =>
    currentCall().step(name, () => self.stream(name.repeat((2 << 20) - 10)).then(() => 'v'.repeat(valueBytes)));
  // Each line break takes two bytes in a step, but only one in the stream.
  const action = register(async (self) => {
    for (const name of 'abcde') await currentCall().step(name, () => self.stream(name + '\n'.repeat(1_000_000)));
  });
  assert.equal(await describeAll(await carts.key('k').run.start(action)), 'abcde<restart>abcd<dropped>');
  await run('k', async (self) => {
    for (const name of 'abcd') await withText(self, name, 1 << 20);
    for (const name of 'efgh') await currentCall().step(name, () => 'v'.repeat(2_900_000));
    await assert.rejects(withText(self, 'i', 1 << 20), { code: 'limpet.state_limit' });
  });
});

/** playedAssignment has a node that refuses the second batch of text. */
function playedAssignment(refusal: Error) {
  const [requests, warnings]: [unknown[], string[]] = [[], []];
  const nodes = {
    async callQuickly(_name: string, _kind: number, request: Buffer) {
      if (requests.push(decode<Loose>('PutTextRequest', request).chunks.length) === 2) throw refusal;
    },
    async call(_name: string, { droppedIndex }: Loose) {
      requests.push(`dropped ${droppedIndex}`);
      throw refusal;
    },
  };
  const link: Loose = {
    nodes,
    texts: new TextRounds(async () => {}),
    reportStartIfBlocked() {},
    sendLater() {},
    report() {},
  };
  const attempt = { signal: new AbortController().signal, warn: (line: string) => void warnings.push(line) };
  return { assignment: new Assignment(link, {} as Loose, attempt), requests, warnings };
}

test('the first chunk leaves at once, and a refusal drops its batch and all later text', async () => {
  const { assignment, requests, warnings } = playedAssignment(new RpcError('RESOURCE_EXHAUSTED', 'full'));
  for (let round = 0; round < 2; round++) {
    for (let i = 0; i < 100; i++) assignment.addText('word ', false);
    await assignment.flush();
  }
  assert.deepEqual([requests, warnings.length], [[1, 99, 'dropped 1'], 1]);
});

test('a reader of the latest attempt neither repeats nor loses text when it reconnects', async () => {
  const seen: unknown[] = [];
  const reader = new TextReader('r', true, (chunk) => seen.push(describe(chunk)));
  const subscribe = (attempt: number, ...texts: string[]) => {
    const start = (_name: string, { onMessage }: Loose) => ({
      sendLast(request: Loose) {
        assert.ok(request.limpetLatestAttempt && request.limpetWithDrops);
        for (const [eventIndex, eventPayload] of texts.entries()) {
          const attempts = { retryCount: attempt, limpetTextAttempt: attempt };
          onMessage({ eventType: 6, eventIndex, eventPayload, limpetIsDropped: !eventPayload, ...attempts });
        }
      },
      close() {},
      ended: Promise.resolve(new RpcError('UNAVAILABLE', 'gone')),
    });
    return assert.rejects(reader.readFrom({ start } as Loose, new AbortController().signal), /gone/);
  };
  await subscribe(1, 'a');
  await subscribe(1, 'a', 'b');
  await subscribe(2, 'c', '');
  await subscribe(2, 'c', '');
  assert.equal(seen.join(''), 'ab<restart>c<dropped>');
});

test('a backend finds the unfinished calls of a key, and attaches to the latest attempt', async () => {
  const { cluster, carts, register } = scripted({});
  const gate = new Gate();
  let attempts = 0;
  const action = register((self) => self.stream(String(++attempts)).then(() => gate.opened));
  const first = await cluster.asUser('ada', carts, 'k').run.start(action);
  const second = await carts.key('k').once.start(register(() => {}));
  await settle();
  cluster.killWorker();
  await settle();
  const created = cluster.now;
  assert.deepEqual(await carts.listCalls('k'), [
    { runId: first.runId, method: 'run', isRunning: true, user: 'ada', argument: 0, created },
    { runId: second.runId, method: 'once', isRunning: false, user: undefined, argument: 1, created },
  ]);
  const texts = textsOf(await carts.key('k').run.attach(first.runId, { latestAttempt: true }));
  await settle();
  cluster.killWorker();
  gate.open();
  assert.deepEqual(await texts, ['2', '<restart>', '3']);
  await second.result();
  assert.deepEqual(await carts.listCalls('k'), []);
});

test('no argument keeps a call from being listed', () => {
  const argumentOf = (input: string) => decodeCall({ methods: [] } as Loose, { input } as Loose).argument;
  assert.equal(argumentOf('{"input": 9007199254740993}'), 9007199254740993n);
  assert.deepEqual(argumentOf('{"input": {"$limpet.bytes": 1}}'), { '$limpet.bytes': 1 });
  assert.deepEqual(argumentOf('{"input": "AQ==", "hints": {"base64": [[]]}}'), Uint8Array.of(1));
});

test('the error for a large argument names max-message', async () => {
  const argument: Loose = 'x'.repeat(4 << 20);
  await assert.rejects(scripted({}).carts.key('k').run(argument), { name: 'ClusterError', message: /max-message/ });
});
