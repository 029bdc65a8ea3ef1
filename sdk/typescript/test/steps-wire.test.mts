// These tests play the nodes, so that they decide how the requests for steps are answered.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import { AppError, currentCall, NonRetryableError, StepError } from 'limpet';
import { ClusterStepStore } from '../dist/cluster/step-store.js';
import { keyOf } from '../dist/instances/earlier-steps.js';
import { finishSteps, reportUnusedSteps, stepsOf } from '../dist/instances/steps.js';
import { Scope, stepStatuses } from '../dist/scope.js';
import { RpcError } from '../dist/wire/connection.js';
import { decode } from '../dist/wire/protobuf.js';
import { fail, type Loose } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

const { started, done, failed, raised, unstorable } = stepStatuses;
const stored = (name: string, status: number, value: string, more = {}) => ({
  name,
  count: 1,
  status,
  value,
  error: 'for people',
  streamed: '',
  order: 0,
  ...more,
});

/** setUp returns an attempt whose requests get the given answers or errors, and after these succeed. */
function setUp(...answers: object[]) {
  const [requests, chunks, puts, warnings]: [string[], unknown[], Loose[], string[]] = [[], [], [], []];
  const answer = async (request: string) => {
    requests.push(request);
    const next = await answers.shift();
    if (next instanceof Error) throw next;
    return { isStale: false, steps: [], next: 0, storesErrors: true, ...next };
  };
  const nodes: Loose = {
    maxMessage: 10_000,
    call: (name: string, { onlyCheck, after, withErrors, steps }: Loose) => {
      if (name === 'ReportUnusedSteps') return answer(`unused ${steps.map(keyOf).join(' ')}`);
      assert.ok(withErrors);
      return answer(onlyCheck ? 'check' : `load ${after}`);
    },
    callQuickly: async (_: string, _kind: number, request: Buffer) => {
      const { step, late } = decode<Loose>('PutStepRequest', request);
      puts.push({ ...step, late });
      const kind = late
        ? 'late'
        : step.status === raised
          ? 'raised'
          : step.status === unstorable
            ? 'unstorable'
            : 'put';
      return [await answer(`${kind} ${step.name}`)];
    },
  };
  const controller = new AbortController();
  const { signal } = controller;
  const task = {
    key: 'k',
    fence: 1,
    runId: '6ba7b810-9dad-11d1-80b4-00c04fd430c8',
    signal,
    hasSteps: true,
    stream: async (text: string, isJson?: boolean) => void chunks.push(isJson ? JSON.parse(text) : text),
    steps: new ClusterStepStore(nodes, {} as Loose, signal, () => controller.abort(), { workerId: 'w', callId: 'c' }),
  };
  const scope = new Scope(
    {} as Loose,
    { warn: (line) => line.includes('has thrown an error') || warnings.push(line) },
    'k',
    task,
    false,
  );
  const call = scope.run(currentCall);
  const take = (name: string, fn: (step: { id: string }) => unknown, atMostOnce = false) =>
    call.step(name, fn, { atMostOnce, retry: !atMostOnce });
  const complete = async () => {
    await finishSteps(scope, task);
    scope.end();
    return reportUnusedSteps(task);
  };
  return { requests, chunks, puts, warnings, take, scope, controller, complete };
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
    await stepsOf(scope)?.waitForRunning();
    return { isStale: false };
  });
  await assert.rejects(take('b', fail), /outlived its method.*queue.*currentCall/);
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
  assert.deepEqual([hasTicked, requests], [true, ['load 0', 'put a', 'late a']]);
});

test('a loop that retries an outer step stores neither its errors nor the last inner ones', async () => {
  const { requests, take } = setUp();
  const tool = () =>
    currentCall()
      .step('look', () => 1)
      .then(() => currentCall().step('pay', fail));
  for (let i = 0; i < 3; i++) await assert.rejects(take('tool', tool));
  await take('next', () => 1);
  assert.deepEqual(requests, ['load 0', 'put 1:tool\0look', ...Array(3).fill('raised tool'), 'put next']);
});

test('inner steps are unused only if the store has answered none of their outer steps', async () => {
  const names = ['a', '1:a\0b', '1:a\x001:b\0c', '2:a\0b'];
  const { warnings, take, complete } = setUp({ steps: names.map((name) => stored(name, done, '1')) });
  await take('a', fail);
  await complete();
  assert.match(warnings.join(), /attempt: 'b' in 'a' \(count 2\)\. It/);
});

test('a step keeps the text that fits into max-message beside its value', async () => {
  const { puts, take } = setUp({
    steps: [stored('1:s\0talk', done, '1', { streamed: `["a","${'b'.repeat(5000)}"]` })],
  });
  await take('s', () =>
    currentCall()
      .step('talk', fail)
      .then(() => 'x'.repeat(5000)),
  );
  assert.equal(puts[0].streamed, '["a",null]');
});

test('yielded items do not count if an earlier attempt has stored others meanwhile', async () => {
  const { scope } = setUp({}, { earlier: stored('s', done, '[1]') });
  const loop = async () => {
    for await (const _ of currentCall().yieldingStep('s', () => [2]));
  };
  await assert.rejects(scope.run(loop), /another outcome/);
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

test('a step above max-message is stored as an error', async () => {
  const { requests, take } = setUp();
  await assert.rejects(
    take('a', () => 'x'.repeat(10_000)),
    { code: 'limpet.state_limit', message: /max-message/ },
  );
  assert.deepEqual(requests, ['load 0', 'unstorable a']);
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
  assert.equal(await take('pay', ({ id }) => id), 'ab778fe9-a918-520e-b1e3-fc5e1322c5c5');
});

test('a loop that retries one step stores no error', async () => {
  const { requests, take } = setUp();
  for (let i = 0; i < 3; i++) await assert.rejects(take('pay', fail));
  await take('pay', () => 1);
  await take('ship', () => 1);
  assert.deepEqual(requests, ['load 0', 'put pay', 'put ship']);
});

test('parallel fallbacks wait until the errors are stored, with numbers after the stored ones', async () => {
  const write = new Gate();
  const { requests, puts, take } = setUp({ steps: [stored('old', done, '1', { order: 7 })] }, write.opened);
  for (let i = 0; i < 2; i++) await assert.rejects(take('card', fail));
  const falling = Promise.all([take('wallet', () => requests.push('run')), take('mail', () => requests.push('run'))]);
  await settle();
  assert.deepEqual(requests, ['load 0', 'raised card']);
  write.open();
  await falling;
  assert.deepEqual(
    puts.map((put) => `${keyOf(put)} ${put.order}`),
    ['1:card 8', '1:card 9', '1:wallet 10', '1:mail 11'],
  );
});

test('no fallback begins if a node refuses to store the error before it', async () => {
  const { requests, take, complete } = setUp({}, new RpcError('INVALID_ARGUMENT', 'too many errors'));
  const refusal = { code: 'limpet.state_limit', message: /too many errors/ };
  await assert.rejects(take('card', fail), /no/);
  for (const name of ['wallet', 'mail'])
    await assert.rejects(
      take(name, () => requests.push('run')),
      refusal,
    );
  await assert.rejects(complete(), refusal);
  assert.deepEqual(requests, ['load 0', 'raised card']);
});

test('the error of an unknown class that release 0.4.0 has stored becomes a StepError', async () => {
  const typescript = {
    base: 'Error',
    type: 'AxiosError',
    name: 'AxiosError',
    message: 'no',
    members: { status: '402' },
  };
  const { take } = setUp({
    steps: [stored('card', failed, JSON.stringify({ message: 'no', final: false, typescript }))],
  });
  const error: Loose = await take('card', fail, true).catch((thrown) => thrown);
  assert.ok(error instanceof StepError);
  assert.deepEqual([error.name, error.message, error.status], ['AxiosError', 'no', 402]);
});

test('a write that overtakes an earlier one does not change the winner of a race', async () => {
  const write = new Gate();
  const { take } = setUp({}, write.opened);
  const racing = Promise.race([take('first', () => 'first'), take('second', () => 'second')]);
  await settle();
  write.open();
  assert.equal(await racing, 'first');
});

test('steps without a number come first, and interrupted steps last', async () => {
  const steps = [
    stored('interrupted', started, ''),
    stored('second', done, '1', { order: 2 }),
    stored('older', done, '1'),
    stored('first', done, '1', { order: 1 }),
    stored('old', done, '1'),
  ];
  const { take } = setUp({ steps });
  const names: string[] = [];
  const note = (name: string) => take(name, fail).finally(() => names.push(name));
  await Promise.allSettled(['interrupted', 'second', 'first', 'old', 'older'].map(note));
  assert.deepEqual(names, ['older', 'old', 'first', 'second', 'interrupted']);
});

test('a result is sent again as a late one if the cancellation interrupts its write', async () => {
  const { puts, take, controller } = setUp({}, new Gate().opened);
  const taking = take('pay', () => 'receipt');
  await settle();
  controller.abort();
  await assert.rejects(taking, { name: 'AbortError' });
  assert.deepEqual(puts[1], { ...puts[0], late: { workerId: 'w', callId: 'c' } });
});

test('a late result delays the cancellation by at most 5 seconds', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { requests, take, controller } = setUp({}, new Gate().opened);
  const failing = assert.rejects(
    take('pay', () => controller.abort()),
    { name: 'AbortError' },
  );
  await settle();
  t.mock.timers.tick(5000);
  await failing;
  assert.deepEqual(requests, ['load 0', 'late pay']);
});

test('a late result is not sent once the attempt has given up its key', async () => {
  const { requests, take, controller, scope } = setUp();
  await assert.rejects(take('pay', () => [controller.abort(), scope.end()].length));
  assert.deepEqual(requests, ['load 0']);
});

test('the steps that a method has not asked for are reported, apart from raised errors', async () => {
  const steps = [
    stored('loop', done, '1'),
    stored('loop', done, '1', { count: 2 }),
    stored('began', started, ''),
    stored('refused', failed, ''),
    stored('large', unstorable, '', { order: 1 }),
    stored('large', unstorable, '', { order: 2 }),
    stored('card', raised, '', { order: 3 }),
  ];
  const { requests, warnings, take, complete } = setUp({ steps });
  await take('loop', fail);
  await take('new', () => 1);
  await complete();
  assert.deepEqual(requests, ['load 0', 'put new', 'unused 2:loop 1:began 1:refused 1:large']);
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /'loop' #2, 'began', 'refused', 'large'\./);
});

test('a refused or unanswered report of unused steps does not fail the call', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  for (const answer of [new RpcError('INVALID_ARGUMENT', 'no'), new Gate().opened]) {
    const { requests, complete } = setUp({ steps: [stored('pay', done, '1')] }, answer);
    const completing = complete();
    await settle();
    t.mock.timers.tick(5000);
    await completing;
    assert.deepEqual(requests, ['load 0', 'unused 1:pay']);
  }
});

test('a stored value that cannot be read names the command that forgets its step', async () => {
  const steps = [stored('pay', done, '1'), stored('pay', done, '9007199254740993', { count: 2 })];
  const { take } = setUp({ steps });
  await take('pay', fail);
  await assert.rejects(take('pay', fail), /`limpet step forget 'pay' --run 6ba7b810-[\w-]+ --count 2`.*runs again/);
});
