// The calls of other keys in the executions of a step with retry, and in later attempts.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type TestContext, test } from 'node:test';
import { currentCall } from 'limpet';
import { emptyEntry } from '../dist/instances/step-frame.js';
import { currentScope, currentStep, stepStatuses } from '../dist/scope.js';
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

test('a branch that has outlived a failed step makes no call, because the retry makes it', async (t) => {
  const { run, effects, refuseOnce, callOf, wallet } = setUp(t);
  const [mail, reserve] = [callOf('mail', () => refuseOnce('mail')), callOf('stock', settle)];
  const order = () => Promise.all([mail(), reserve().then(wallet)]);
  await run('k', () => retryOnce(order, () => settle().then(settle)));
  assert.deepEqual(effects, ['mail refused', 'mail', 'wallet']);
});

test('a branch of a failed step makes no call after the retry has made it and the method has returned', async (t) => {
  const { run, effects, refuseOnce, wallet } = setUp(t);
  const [slow, branches] = [new Gate(), [] as Promise<unknown>[]];
  const order = () => {
    branches.push((branches.length === 0 ? slow.opened : settle()).then(wallet));
    return Promise.all([branches.at(-1), refuseOnce('mail')]);
  };
  await run('k', () => retryOnce(order));
  slow.open();
  const [late] = await Promise.allSettled(branches);
  assert.deepEqual(effects, ['mail refused', 'mail', 'wallet']);
  assert.match(String((late as PromiseRejectedResult).reason), /outlived the step 'order'/);
});

for (const end of ['fails', 'loses its worker', 'returns']) {
  test(`a branch that outlives a method that ${end} pays once, and can still call a shared method`, async (t) => {
    const { carts, register, cluster, effects, pay, callOf, wallet } = setUp(t);
    const [read, branches] = [callOf('status', () => pay('read'), 'peek'), [] as Promise<unknown>[]];
    const order = register(() => {
      const branch = settle().then(() => read().then(wallet));
      if (branches.push(branch.catch(({ message }) => message)) > 1) return branch;
      if (end === 'loses its worker') cluster.killWorker();
      return end === 'fails' && fail();
    });
    await carts.key('k').retried(order);
    assert.match(String(await branches[0]), end === 'returns' ? /^wallet$/ : /outlived a method.*allSettled.*load/);
    assert.deepEqual(effects.sort(), [...branches.map(() => 'read'), 'wallet']);
  });
}

test('an inner step whose result cannot be stored does not run again in a retry of its outer step', async (t) => {
  const { run, cluster, effects, pay, refuseOnce, wallet } = setUp(t);
  const card = (): unknown => pay('card') && new Response();
  const order = () =>
    currentCall()
      .step('card', card)
      .catch(wallet)
      .then(() => refuseOnce('mail'));
  cluster.killWorkerAfterStep('order', { stored: false });
  await run('k', () => retryOnce(order));
  assert.deepEqual(effects, ['card', 'wallet', 'mail refused', 'mail', 'mail']);
});

test("a step's result keeps the failure of a call that its method has started", async (t) => {
  const { carts, register, effects, refuseOnce, wallet } = setUp(t);
  const card = register(() => refuseOnce('card'));
  const order = register(async () => {
    const started = await carts.key('card').run.start(card);
    const isDeclined = await currentCall().step('wait', () => started.result().then(ignore, () => true));
    refuseOnce('log');
    if (isDeclined) await wallet();
  });
  await carts.key('k').retried(order);
  assert.deepEqual(effects, ['card refused', 'log refused', 'log', 'wallet']);
});

for (const hasFallback of [true, false]) {
  test(`a continued call ${hasFallback ? "doesn't continue a call that it has cancelled before a fallback" : 'continues its cancelled call'}`, async (t) => {
    const { run, cluster, carts, register, effects, pay, refuseOnce, callOf, wallet } = setUp(t);
    let runs = 0;
    const card = register((self) => (++runs === 1 ? once(self.signal, 'abort') : pay('card')));
    const order = callOf('order', async () => {
      const started = await carts.key('card').run.start(card);
      await settle();
      await started.cancel();
      if (hasFallback) await wallet();
      refuseOnce('mail');
    });
    await run('k', (self) => self.timer('t').run(register(order)));
    await cluster.advance('1m');
    assert.deepEqual(effects, hasFallback ? ['wallet', 'mail refused', 'mail'] : ['mail refused', 'card', 'mail']);
  });
}

for (const method of ['run', 'peek'] as const) {
  test(`a later attempt of ${method} sends a call that it doesn't await`, async (t) => {
    const script = setUp(t);
    const { cluster, effects, callOf, wallet } = script;
    let attempts = 0;
    await script[method]('k', async () => {
      if (++attempts === 1) return callOf('other', ignore)().then(() => cluster.killWorker());
      const { steps } = (currentScope() as Loose).task;
      const { loadChildren } = steps;
      steps.loadChildren = () => settle().then(loadChildren);
      wallet().catch(ignore);
    });
    await settle().then(settle);
    assert.deepEqual(effects, ['wallet']);
  });
}

test('a method that fails at once after it has begun a fallback keeps the error before it', async (t) => {
  const { carts, register, effects, refuseOnce, wallet } = setUp(t);
  const order = register(async () => {
    const scope: Loose = currentScope();
    const { put } = scope.task.steps;
    // A node ignores the request of an attempt that has ended.
    scope.task.steps.put = (step: unknown) => settle().then(() => (scope.hasEnded ? { isStale: true } : put(step)));
    await currentCall()
      .step('card', () => refuseOnce('card'))
      .catch(() => void wallet().catch(ignore));
    refuseOnce('log');
  });
  await carts.key('k').retried(order);
  await settle().then(settle);
  assert.deepEqual(effects.sort(), ['card refused', 'log', 'log refused', 'wallet']);
});
