// The calls of a step with retry, in the executions of one attempt and after a lost worker.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { currentCall } from 'limpet';
import { emptyEntry } from '../dist/instances/step-frame.js';
import { currentStep, stepStatuses } from '../dist/scope.js';
import { bank, captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

const retry = true;
const ignore = () => {};

async function retryOnce(fn: () => unknown, between?: () => Promise<unknown>): Promise<unknown> {
  const call = currentCall();
  return call.step('order', fn).catch(async () => {
    await between?.();
    return call.step('order', fn, { retry });
  });
}

function setUp(t: TestContext) {
  captureWarnings(t);
  const [script, services] = [scripted({}), bank()];
  /** callOf returns a function that makes equal calls of a key. */
  const callOf = (key: string, action: () => unknown, method: 'run' | 'peek' = 'run') => {
    const index = script.register(action);
    return (): Promise<unknown> => script.carts.key(key)[method](index);
  };
  const wallet = callOf('wallet', () => services.pay('wallet'));
  const refund = callOf('refund', async () => {
    await currentCall().step('pay', () => services.pay('paid'), { atMostOnce: true });
    services.refuseOnce('refund');
  });
  return { ...script, ...services, callOf, wallet, refund };
}

for (const isInner of [false, true]) {
  const wrap = (fn: () => unknown) => (isInner ? () => currentCall().step('inner', fn) : fn);
  const place = isInner ? 'an inner step' : 'a step';

  test(`a retry of ${place} finds its completed calls, and continues its failed call`, async (t) => {
    const { run, effects, wallet, refund } = setUp(t);
    await run('k', () => retryOnce(wrap(() => wallet().then(wallet).then(refund))));
    assert.deepEqual(effects, ['wallet', 'wallet', 'paid', 'refund refused', 'refund']);
  });

  test(`a kill between two executions of ${place} neither repeats a call nor wastes a try`, async (t) => {
    const { run, cluster, effects, wallet, refund } = setUp(t);
    cluster.killWorkerAfterStep('pause');
    const order = wrap(() => wallet().then(refund));
    await run('k', () => retryOnce(order, () => currentCall().step('pause', ignore)));
    assert.deepEqual(effects, ['wallet', 'paid', 'refund refused', 'refund']);
  });
}

test('a retry finds an unfinished call', async (t) => {
  const { run, effects, pay, callOf } = setUp(t);
  const gate = new Gate();
  const slow = callOf('slow', () => pay('slow') && gate.opened);
  let executions = 0;
  await run('k', () =>
    retryOnce(async () => {
      const paying = slow();
      await settle();
      if (++executions === 1) fail();
      gate.open();
      await paying;
    }),
  );
  assert.deepEqual(effects, ['slow']);
});

test('parallel calls that have failed are all continued', async (t) => {
  const { run, effects, refuseOnce, callOf } = setUp(t);
  const calls = ['ann', 'bob'].map((key) => callOf(key, () => refuseOnce(key)));
  await run('k', () => retryOnce(() => Promise.all(calls.map((call) => call())), settle));
  assert.deepEqual(effects, ['ann refused', 'bob refused', 'ann', 'bob']);
});

test('the failure before a fallback stays for each execution', async (t) => {
  const { run, effects, refuseOnce, callOf, wallet } = setUp(t);
  const [card, mail] = [callOf('card', () => refuseOnce('card')), callOf('mail', () => refuseOnce('mail'))];
  await run('k', () => retryOnce(() => card().catch(wallet).then(mail)));
  assert.deepEqual(effects, ['card refused', 'wallet', 'mail refused', 'mail']);
});

test('a step does not release a call that its method has started', async (t) => {
  const { carts, register, effects, refuseOnce, wallet } = setUp(t);
  const card = register(() => refuseOnce('card'));
  const order = register(async () => {
    const started = await carts.key('card').run.start(card);
    await retryOnce(() => started.result()).catch(wallet);
    refuseOnce('receipt');
  });
  await carts.key('k').retried(order);
  assert.deepEqual(effects, ['card refused', 'wallet', 'receipt refused', 'receipt']);
});

test('each execution calls a shared method anew', async (t) => {
  const { run, effects, callOf, wallet } = setUp(t);
  const isReady = callOf('status', () => effects.push('status') > 2, 'peek');
  await run('k', () => retryOnce(async () => (await wallet().then(isReady)) || fail()));
  assert.deepEqual(effects, ['wallet', 'status', 'status']);
});

test('an error of release 0.4.0 keeps the positions of its calls', async (t) => {
  const { run, cluster, carts, register } = setUp(t);
  let [receipts, attempts] = [0, 0];
  const got: unknown[] = [];
  const book = register(() => ++receipts);
  // The first execution has made a call and failed, and the second has made an equal call.
  const actLikeRelease = async () => {
    const { scope } = currentStep() as Loose;
    await carts.key('wallet').run(book);
    await carts.key('wallet').run(book);
    const [{ key }] = (await scope.task.steps.loadChildren('')).children;
    const value = JSON.stringify({ message: 'no', typescript_children: [1, [[key.slice(-43), 1]]] });
    await scope.task.steps.put({
      ...emptyEntry,
      name: 'order',
      count: 1,
      order: 1,
      status: stepStatuses.raised,
      value,
    });
    cluster.killWorker();
  };
  const pay = async () => got.push(await carts.key('wallet').run(book)) && fail();
  await run('k', async () => {
    const call = currentCall();
    if (++attempts === 1) await call.step('order', actLikeRelease);
    for (let i = 0; i < 3; i++) await call.step('order', pay, { retry }).catch(ignore);
  });
  assert.deepEqual([got, receipts], [[2, 2], 2]);
});
