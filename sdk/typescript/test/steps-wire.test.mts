// These tests play the nodes, so that they decide how the requests for steps are answered.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import { AppError, NonRetryableError, step, stepId } from 'limpet';
import { ClusterStepStore } from '../dist/cluster/step-store.js';
import { stepsOf } from '../dist/instances/steps.js';
import { Scope, stepStatuses } from '../dist/scope.js';
import { RpcError } from '../dist/wire/connection.js';
import { decode } from '../dist/wire/protobuf.js';
import { fail, type Loose } from './scripted.mjs';

const { done, failed } = stepStatuses;
const stored = (name: string, status: number, value: string, more = {}) => ({
  name,
  count: 1,
  status,
  value,
  error: 'for people',
  streamed: '',
  ...more,
});

/** setUp returns an attempt whose requests get the given answers or errors, and after these succeed. */
function setUp(...answers: object[]) {
  const [requests, chunks]: [string[], unknown[]] = [[], []];
  const answer = async (request: string) => {
    requests.push(request);
    const next = answers.shift();
    if (next instanceof Error) throw next;
    return { isStale: false, steps: [], next: 0, ...next };
  };
  const nodes: Loose = {
    maxMessage: 10_000,
    call: (_: string, { onlyCheck, after }: Loose) => answer(onlyCheck ? 'check' : `load ${after}`),
    callQuickly: async (_: string, _kind: number, request: Buffer) => [
      await answer(`put ${decode<Loose>('PutStepRequest', request).step.name}`),
    ],
  };
  const controller = new AbortController();
  const { signal } = controller;
  const task = {
    key: 'k',
    fence: 1,
    runId: '6ba7b810-9dad-11d1-80b4-00c04fd430c8',
    signal,
    stream: async (text: string, isJson?: boolean) => void chunks.push(isJson ? JSON.parse(text) : text),
    steps: new ClusterStepStore(nodes, {} as Loose, signal, () => controller.abort()),
  };
  const scope = new Scope({} as Loose, console, 'k', task, false);
  const take = (name: string, fn: () => unknown, atMostOnce = false) => scope.run(() => step(name, fn, { atMostOnce }));
  return { requests, chunks, take, scope };
}

test('parallel steps share the load, and a check after a pause', async (t) => {
  let now = 0;
  t.mock.method(performance, 'now', () => now);
  const { requests, take } = setUp({ next: 7 });
  const takeTwo = () => Promise.all([take('a', () => 1), take('b', () => 2)]);
  await takeTwo();
  now += 500;
  await take('c', () => 3);
  now += 501;
  await takeTwo();
  now += 501;
  await take('once', () => 4, true);
  assert.equal(requests.join(), 'load 0,load 7,put a,put b,put c,check,put a,put b,put once,put once');
});

test('a step that is checking its attempt does not begin after its method has failed', async (t) => {
  let now = 0;
  t.mock.method(performance, 'now', () => now);
  const { requests, take, scope } = setUp();
  await take('a', () => 1);
  now += 501;
  t.mock.method(scope.task?.steps as Loose, 'load', async () => {
    await stepsOf(scope)?.waitAfterError();
    return { isStale: false };
  });
  await assert.rejects(take('b', fail), /outlived its method/);
  assert.deepEqual(requests, ['load 0', 'put a']);
});

test('an attempt that is over runs no function, and its loop lets other work run', async () => {
  const { requests, take } = setUp({}, { isStale: true });
  await assert.rejects(
    take('a', () => 1),
    { name: 'AbortError' },
  );
  let hasTicked = false;
  void tick().then(() => {
    hasTicked = true;
  });
  await assert.rejects(take('b', fail), { name: 'AbortError' });
  assert.deepEqual([hasTicked, requests], [true, ['load 0', 'put a']]);
});

test('old nodes are refused before a function runs', async () => {
  const { take } = setUp(new RpcError('UNIMPLEMENTED', 'unknown method'));
  await assert.rejects(take('a', fail), { name: 'NonRetryableError', message: /newer nodes/ });
});

test('a full cluster is asked again, and its earlier outcome counts', async (t) => {
  const alive = setInterval(() => {}, 1000); // the pauses of the library keep no process alive
  t.after(() => clearInterval(alive));
  const { requests, take } = setUp({}, new RpcError('RESOURCE_EXHAUSTED', 'full'), {
    earlier: stored('a', done, '"first"'),
  });
  assert.equal(await take('a', () => 'second'), 'first');
  assert.deepEqual(requests, ['load 0', 'put a', 'put a']);
});

test('a step above max-message is not sent', async () => {
  const { requests, take } = setUp();
  await assert.rejects(
    take('a', () => 'x'.repeat(10_000)),
    { code: 'limpet.state_limit', message: /max-message/ },
  );
  assert.deepEqual(requests, ['load 0']);
});

test('the steps of other libraries can be read', async () => {
  const steps = [
    stored('refused', failed, '{"message": "no", "code": "sold_out", "final": true, "python": {}}'),
    stored('final', failed, '{"message": "no", "final": true}'),
    stored('empty', failed, ''),
    stored('large', done, '{"id": 9007199254740993}'),
    stored('talk', done, 'null', { streamed: '[ "a", {"b": [1, 2]} ]' }),
  ];
  const { chunks, take } = setUp({ steps });
  await assert.rejects(take('refused', fail), new AppError('sold_out', 'no'));
  await assert.rejects(take('final', fail), new NonRetryableError('no'));
  await assert.rejects(take('empty', fail), new Error('for people'));
  await assert.rejects(take('large', fail), { code: 'limpet.bad_state', message: /result\.id/ });
  assert.deepEqual([await take('talk', fail), chunks], [null, ['a', { b: [1, 2] }]]);
  assert.equal(await take('pay', stepId), 'ab778fe9-a918-520e-b1e3-fc5e1322c5c5');
});
