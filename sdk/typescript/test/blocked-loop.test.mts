// tests/libraries/contract/test_blocked_loop.py has the scenarios that a probe can play. These tests need an exact moment for the block.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { App, Stored } from 'limpet';
import { DevCluster } from 'limpet/testing';
import { LateCalls } from '../dist/wire/blocked-loop.js';
import type { AssignedAction } from '../dist/wire/generated.js';
import type { Message } from '../dist/wire/heartbeat-thread.js';
import { ReportCopies } from '../dist/wire/report-copies.js';
import { Gate, settle, waitFor } from './support.mjs';

const program = process.env.LIMPET_BIN ?? fileURLToPath(new URL('../../../bin/limpet', import.meta.url));

test('calls that have ended just before a block complete once, although the block outlasts their timeout', async (t) => {
  const cluster = await DevCluster.start({ program });
  t.after(() => cluster.stop());
  const [gate, runs] = [new Gate(), [] as string[]];
  class Note extends Stored<{ text: string }> {
    async write(bytes: number) {
      runs.push(this.key);
      await gate.opened;
      this.state.text += 'x'.repeat(bytes);
    }
    read() {
      return this.state.text.length;
    }
  }
  const app = new App();
  const notes = app.stateful(Note, { state: { text: '' }, methods: { write: { timeout: '5s', retries: 1 } } });
  await cluster.run('settings', 'set', 'delivery-timeout=4s');
  await cluster.startWorker(app);
  await notes.key('first').read(); // opens the worker's stream for reports
  const sizes = Object.entries({ small: 1, large: 20_000 });
  const calls = sizes.map(([key, bytes]) => notes.key(key).write(bytes));
  await waitFor('both methods', () => runs.length === 2);
  // The commits are ready before the next turn of the event loop, which would send them.
  setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6000));
  gate.open();
  await Promise.all(calls);
  for (const [key, bytes] of sizes) assert.equal(await notes.key(key).read(), bytes);
  assert.deepEqual(runs.sort(), ['large', 'small']);
});

test('a report without a free slot goes to the thread in a message', () => {
  const messages: Message[] = [];
  const copies = new ReportCopies((message) => messages.push(message));
  const add = () => copies.add('CommitCall', Buffer.from([7]));
  const removals = Array.from({ length: copies.memory.ids.length + 1 }, add);
  for (const remove of removals) remove();
  const id = removals.length;
  assert.deepEqual(messages, [{ id, report: { kind: 1, request: Uint8Array.of(7) } }, { id }]);
  assert.ok(copies.memory.ids.every((found) => found === 0));
  add();
  assert.equal(messages.length, 2);
});

test('after a block, only the calls that a node confirms are delivered', async () => {
  const [gate, delivered, asked] = [new Gate(), [] as string[], [] as string[]];
  const nameOf = ({ taskRunExternalId, retryCount }: AssignedAction) => `${taskRunExternalId} ${retryCount}`;
  const action = (taskRunExternalId: string, retryCount = 0, additionalMetadata = '{"limpet.pin.key":"k"}') =>
    ({ taskRunExternalId, retryCount, additionalMetadata }) as AssignedAction;
  let wasBlocked = false;
  const calls = new LateCalls(
    () => wasBlocked,
    async (actions) => {
      asked.push(actions.map(nameOf).join());
      await gate.opened;
      return new Set(['over']);
    },
    (one) => delivered.push(nameOf(one)),
  );
  calls.start(action('early'));
  wasBlocked = true;
  for (const id of ['over', 'repeated', 'cancelled', 'current']) calls.start(action(id));
  calls.start(action('task', 0, '{}'));
  await settle();
  wasBlocked = false;
  calls.start(action('repeated', 1));
  calls.cancel(action('cancelled'));
  assert.deepEqual(delivered.splice(0), ['early 0', 'task 0', 'cancelled 0']);
  gate.open();
  await settle();
  calls.start(action('later'));
  assert.deepEqual(delivered, ['current 0', 'repeated 1', 'later 0']);
  assert.deepEqual(asked, ['over 0,repeated 0,cancelled 0,current 0', 'repeated 1']);
});
