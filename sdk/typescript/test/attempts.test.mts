import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { currentCall, Stateful, Stored } from 'limpet';
import { nextChildKey } from '../dist/caller.js';
import { Executor } from '../dist/cluster/executor.js';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import { actionTypes, reportTypes } from '../dist/wire/link.js';
import { fail, type Loose, scripted } from './scripted.mjs';
import { Gate, waitFor } from './support.mjs';

test("a method's next attempt doesn't start a cancelled call with atMostOnce again", async () => {
  const { register, carts } = scripted({});
  const started = new Gate();
  let payments = 0;
  const pay = register((self) => [payments++, started.open(), once(self.signal, 'abort').then(fail)].at(-1));
  const runs = new Set<string>();
  const order = register(async () => {
    const call = await carts.key('bank').once.start(pay);
    runs.add(call.runId);
    await started.opened;
    await call.cancel();
    await call.result();
  });
  await assert.rejects(carts.key('k').retried(order));
  assert.deepEqual([payments, runs.size], [1, 1]);
});

test('calls that differ only in the order of members get different numbers', () => {
  const execution = {};
  const numberOf = (input: unknown) =>
    nextChildKey(execution, { definition: { name: 'c' }, method: { name: 'm' }, key: 'k', input } as Loose).at(-1);
  assert.deepEqual([{ a: 1, b: 2 }, { b: 2, a: 1 }, { a: 2 }].map(numberOf), ['1', '2', '1']);
});

function actionOf(runId: string, fence: number, fields: object = {}): Loose {
  const additionalMetadata = JSON.stringify({
    'limpet.pin.key': 'k',
    'limpet.pin.fence': String(fence),
    'limpet.pin.call': 'timer',
  });
  const ids = { actionId: 'hang', workflowRunId: runId, taskRunExternalId: runId };
  return { ...ids, retryCount: 0, actionPayload: '{"input":{}}', additionalMetadata, ...fields };
}

for (const [cause, takeBack] of Object.entries<(executor: Executor) => unknown>({
  'a higher fence': (executor) => executor.receive(actionOf('third', 2)),
  'a later attempt': (executor) => executor.receive(actionOf('first', 1, { retryCount: 1 })),
  'the cancellation of a later attempt': (executor) =>
    executor.receive(actionOf('first', 1, { retryCount: 1, actionType: actionTypes.cancel })),
  'a run that has completed elsewhere': (executor) => executor.cancelEndedAttempts(),
})) {
  test(`${cause} cancels a running attempt, with a line in the log`, async () => {
    const [seen, lines] = [[] as { signal: AbortSignal; callId: string }[], [] as string[]];
    class Slow extends Stateful {
      async hang() {
        seen.push({ signal: this.signal, callId: currentCall().id });
        await once(this.signal, 'abort');
      }
    }
    const definition = define(Slow, {});
    const level = cause.includes('cancellation') ? 'info' : 'warn'; // a caller may cancel, so that is no fault
    const log = { info: fail, warn: fail, error: fail, [level]: (line: string) => lines.push(line) };
    const handler = {
      space: 'slow',
      instances: new Instances(definition, log, async () => []),
      method: definition.methods[0],
    };
    const link: Loose = {
      sendLater() {},
      async report() {},
      reportStartIfBlocked: () => () => {},
      findStaleAttempts: async () => new Set(['first']),
    };
    const executor = new Executor(link, new Map([['hang', handler]]), log, fail, () => false);
    executor.receive(actionOf('first', 1));
    await waitFor('the method', () => seen.length > 0);
    executor.receive(actionOf('second', 1));
    assert.deepEqual([seen[0]?.signal.aborted, seen[0]?.callId], [false, 'timer']);
    await takeBack(executor);
    assert.equal(seen[0]?.signal.aborted, true);
    assert.match(lines.join(), /'k', in run first/);
    executor.cancelAll();
  });
}

/** workerOf returns an executor for the first method of a class, and the ends that the executor has reported. */
function workerOf(definition: Loose) {
  const ends: string[][] = [];
  const record = (call: string) => async (report: Loose) => {
    if (report.eventType !== reportTypes.started) ends.push([call, report.taskRunExternalId, report.eventPayload]);
  };
  const link: Loose = {
    nodes: { maxMessage: 1000 },
    sendLater() {},
    reportStartIfBlocked: () => () => {},
    report: record('report'),
    commit: record('commit'),
  };
  const log = { info() {}, warn() {}, error: fail };
  const handler = {
    space: 's',
    instances: new Instances(definition, log, async () => []),
    method: definition.methods[0],
  };
  return { executor: new Executor(link, new Map([['hang', handler]]), log, fail, () => false), ends };
}

test('a method that first reads its signal after the cancellation sees it aborted, and reports no end', async () => {
  const [started, cancelled] = [new Gate(), new Gate()];
  let isAborted = false;
  class Slow extends Stateful {
    async hang() {
      started.open();
      await cancelled.opened;
      isAborted = this.signal.aborted;
    }
  }
  const { executor, ends } = workerOf(define(Slow, {}));
  executor.receive(actionOf('first', 1));
  await started.opened;
  executor.cancelAll(); // unlike a cancellation by the cluster, it doesn't read the signal first
  cancelled.open();
  await waitFor('the end of the attempt', () => executor.running === 0);
  assert.deepEqual([isAborted, ends], [true, []]);
});

test('a cancelled method that never reads its signal commits nothing, and its change is undone', async () => {
  const [started, cancelled] = [new Gate(), new Gate()];
  class Counter extends Stored<{ count: number }> {
    async hang() {
      started.open();
      await cancelled.opened;
      return ++this.state.count;
    }
  }
  const { executor, ends } = workerOf(define(Counter, { state: { count: 0 } }));
  const additionalMetadata = JSON.stringify({
    'limpet.pin.key': 'k',
    'limpet.pin.fence': '1',
    'limpet.pin.version': '',
  });
  executor.receive(actionOf('first', 1, { additionalMetadata }));
  await started.opened;
  executor.receive(actionOf('first', 1, { actionType: actionTypes.cancel }));
  cancelled.open();
  executor.receive(actionOf('second', 1, { additionalMetadata }));
  await waitFor('the end of both attempts', () => executor.running === 0);
  assert.deepEqual(ends, [['commit', 'second', '{"output":1}']]);
});
