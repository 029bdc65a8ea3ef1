// The rules that keep a later attempt on the path of the earlier ones, and the refusals where no rule can.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, AppError, type CallError, type CurrentCall, currentCall, Folder, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { EarlierWork } from '../dist/instances/earlier-work.js';
import { putNote } from '../dist/instances/key-note.js';
import { currentScope, type Scope } from '../dist/scope.js';
import { bank, captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

const [atMostOnce, retry, independent] = [true, true, true];
const refused = (reason: RegExp) => ({ code: 'limpet.step_refused', reason });
const ignore = () => {};

/** retried runs a method that has one retry, with its handle and the number of its attempt. */
function retried(
  body: (call: CurrentCall, attempt: number, script: ReturnType<typeof scripted>) => unknown,
): Promise<Loose> {
  const script = scripted({ count: 0 });
  let attempts = 0;
  return script.carts.key('k').retried(script.register(() => body(currentCall(), ++attempts, script)));
}

test('a step that runs at most once accepts neither retry nor independent', async () => {
  for (const options of [{ retry }, { independent }]) {
    const taking = retried((call) => call.step('s', fail, { atMostOnce, ...options }));
    await assert.rejects(taking, /can't have both atMostOnce and (retry|independent)/);
  }
});

test('an error that only fails the method is not kept', async () => {
  const { refuseOnce } = bank();
  assert.equal(await retried((call) => call.step('card', () => refuseOnce('card'))), 'card');
});

test('a retry after an undo gets the same error, and says how to remove it', async () => {
  const { effects, pay, refuseOnce } = bank();
  const ordering = retried(async (call) => {
    await call.step('reserve', () => pay('reserve'));
    await call
      .step('charge', () => refuseOnce('charge'))
      .catch(async (error) => {
        await call.step('release', () => pay('release'));
        throw error;
      });
  });
  const reason =
    /^declined\nNote: .*error of the step 'charge'.*a retry is enough\. Use \{ independent: true \} or `limpet step forget 'charge' --run [\w-]+` only if/;
  await assert.rejects(ordering, { code: 'limpet.crash', reason });
  assert.deepEqual(effects, ['reserve', 'charge refused', 'release']);
});

test('the error of an independent step stays after a lost worker, but not after a failed attempt', async () => {
  const { effects, pay, refuseOnce } = bank();
  await retried(async (call, attempt, { cluster }) => {
    if (attempt === 1) cluster.killWorkerAfterStep('bob');
    await call.step('ann', () => refuseOnce('ann'), { independent }).finally(() => call.step('bob', () => pay('bob')));
    assert.equal(attempt, 3);
  });
  assert.deepEqual(effects, ['ann refused', 'bob', 'ann']);
});

test('each execution of an outer function gets the kept error of its inner step', async () => {
  const { effects, pay, refuseOnce } = bank();
  let executions = 0;
  const checkout = async () => {
    const inner = currentCall();
    await inner.step('card', () => refuseOnce('card')).catch(() => inner.step('wallet', () => pay('wallet')));
    if (++executions < 4) fail();
  };
  await retried((call) => call.step('checkout', checkout).catch(() => call.step('checkout', checkout, { retry })));
  assert.deepEqual([executions, effects], [4, ['card refused', 'wallet']]);
});

test('a failed call keeps its failure after a fallback, unless an independent step has made it', async () => {
  for (const isWrapped of [false, true]) {
    const { carts, register } = scripted({});
    const { effects, pay, refuseOnce } = bank();
    const card = register(() => refuseOnce('card'));
    const charge = async () => (await carts.key('card').run.start(card)).result();
    let attempts = 0;
    const action = register(async () => {
      const call = currentCall();
      await (isWrapped ? call.step('card', charge, { independent }) : charge()).catch(() =>
        call.step('wallet', () => pay('wallet')),
      );
      if (++attempts === 1) fail();
    });
    await carts.key('k').retried(action);
    assert.deepEqual(effects, ['card refused', 'wallet', ...(isWrapped ? ['card'] : [])]);
  }
});

test('a shared method keeps the failure before its fallback too', async () => {
  const { effects, pay, refuseOnce } = bank();
  let attempts = 0;
  class Shop extends Stored<object> {
    charge(name: string) {
      return name === 'card' ? refuseOnce(name) : pay(name);
    }
    async order(): Promise<void> {
      const other = shops.key('bank');
      await other.charge('card').catch(() => other.charge('wallet'));
      if (++attempts === 1) fail();
    }
  }
  const app = new App();
  const shops = app.stateful(Shop, { state: {}, methods: { order: { shared: true, retries: 1 } } });
  const cluster = new FakeCluster(app);
  await shops.key('k').order();
  await cluster.stop();
  assert.deepEqual(effects, ['card refused', 'wallet']);
});

test('a retry does not continue the failed call that a loop has replaced', async () => {
  for (const isInStep of [false, true]) {
    const { carts, register } = scripted({});
    const { effects, refuseOnce } = bank();
    const card = register(() => refuseOnce('card'));
    let attempts = 0;
    const action = register(async () => {
      const call = currentCall();
      const charge = () =>
        carts
          .key('card')
          .run(card)
          .then(() => ++attempts > 1 || fail());
      const once = () => (isInStep ? call.step('charge', charge, { retry }) : charge());
      await once().catch(once);
    });
    await carts.key('k').retried(action);
    assert.deepEqual(effects, ['card refused', 'card']);
  }
});

test('a retry continues a failed call in a new run, with its ID and its steps', async () => {
  const { carts, register } = scripted({});
  const { effects, pay } = bank();
  const [ids, runs] = [new Set(), new Set()];
  const refund = register(async (self) => {
    ids.add(currentCall().id);
    await currentCall().step('pay', () => pay('pay'), { atMostOnce });
    if (runs.add(self.runId).size === 1) fail();
  });
  await carts.key('order').retried(register(() => carts.key('refund').run(refund)));
  assert.deepEqual([effects, ids.size, runs.size], [['pay'], 1, 2]);
});

test('the name of a failed step is refused, even if the method catches that, and uses no retry', async () => {
  const { effects, pay } = bank();
  const refunding = retried(async (call, attempt, { run }) => {
    pay(`attempt ${attempt}`);
    for (const order of ['ann', 'bob'])
      await call.step('refund', () => (order === 'ann' ? fail() : pay(order))).catch(ignore);
    await call.step('mail', () => pay('mail')).catch(ignore);
    await run('other', () => pay('call')).catch(ignore);
  });
  await assert.rejects(refunding, refused(/'refund' has failed.*retry: true.*ID into the name/));
  assert.deepEqual(effects, ['attempt 1']);
});

test('the name of a failed step that runs at most once is refused with any option, also in a later attempt', async () => {
  for (const options of [{}, { retry }, { atMostOnce }]) {
    for (const kill of [undefined, { stored: true }, { stored: false }]) {
      let runs = 0;
      const paying = retried((call, attempt, { cluster }) => {
        if (kill && attempt === 1) cluster.killWorkerAfterStep('pay', kill);
        return call
          .step('pay', () => ++runs && fail(), { atMostOnce })
          .catch(() => call.step('pay', () => ++runs, options));
      });
      await assert.rejects(paying, refused(/runs at most once, so its name can't be used again/));
      assert.equal(runs, 1);
    }
  }
});

test('a name is counted again after its retry has succeeded', async () => {
  const results = await retried(async (call) => [
    await call.step('s', fail).catch(() => call.step('s', () => 1, { retry })),
    await call.step('s', () => 2),
  ]);
  assert.deepEqual(results, [1, 2]);
});

test('an outer step stores nothing after a refusal, whatever its function does with it', async () => {
  for (const handle of [fail, () => 'hidden']) {
    const { cluster, run } = scripted({});
    const tool = () =>
      currentCall()
        .step('s', fail)
        .catch(() => currentCall().step('s', fail).catch(handle));
    cluster.killWorkerAfterStep('tool');
    await assert.rejects(
      run('k', () => currentCall().step('tool', tool)),
      refused(/'s' in 'tool'/),
    );
    await assert.rejects(cluster.stop(), /has killed no worker/);
  }
});

test('a method or an outer function that returns waits for its running step, whose result is stored', async () => {
  for (const around of [(fn: Loose) => fn(), (fn: Loose) => currentCall().step('outer', fn)]) {
    const { cluster, run } = scripted({});
    const { effects, pay } = bank();
    cluster.killWorkerAfterStep('mail');
    await run('k', () => around(() => void currentCall().step('mail', () => settle().then(() => pay('mail')))));
    assert.deepEqual(effects, ['mail']);
    await cluster.stop();
  }
});

test('a yielding step that fails after its loop was left fails the call or the outer step', async () => {
  async function* model() {
    yield 1;
    await settle();
    throw new AppError('broken', 'half an answer');
  }
  const leavers = [
    async () => {
      for await (const _ of currentCall().yieldingStep('s', model)) break;
    },
    async () => {
      for await (const _ of currentCall().yieldingStep('s', model)) fail();
    },
    () => currentCall().yieldingStep('s', model).next(),
  ];
  for (const leaver of leavers) {
    const leave = () => leaver().then(ignore, ignore);
    await assert.rejects(retried(leave), { code: 'broken' });
    assert.equal(await retried((call) => call.step('outer', leave).catch(({ code }) => code)), 'broken');
  }
});

/** afterPatience lets the 10 seconds pass in which parallel branches can ask for their work. */
async function afterPatience(t: Loose, calling: Promise<unknown>): Promise<unknown> {
  calling.catch(ignore);
  await settle();
  t.mock.timers.tick(10_000);
  return calling;
}

for (const [earlier, later] of [
  ['step', 'step'],
  ['step', 'call'],
  ['call', 'step'],
  ['call', 'call'],
] as const) {
  test(`a new ${later} that runs at most once is refused while such an earlier ${earlier} is unasked`, async (t) => {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    const { effects, pay } = bank();
    const paying = retried(async (call, attempt, { carts, register, run }) => {
      await call.step(`ordinary ${attempt}`, ignore);
      await run('other', ignore);
      if ([earlier, later][attempt - 1] === 'step') await call.step(`pay ${attempt}`, () => pay('pay'), { atMostOnce });
      else await carts.key('wallet').once(register(() => pay('pay')));
      if (attempt === 1) fail();
    });
    const names = later === 'step' ? "the step 'pay 2'" : 'the call cart/wallet once';
    const cure = earlier === 'step' ? "'pay 1'" : '--call [\\w-]+';
    await assert.rejects(
      afterPatience(t, paying),
      refused(new RegExp(`^${names} runs at most once.*forget ${cure} --run`)),
    );
    assert.deepEqual(effects, ['pay']);
  });
}

test('a new step that runs at most once begins as soon as a parallel branch has asked for the earlier one', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { effects, pay } = bank();
  await retried(async (call, attempt) => {
    const take = (name: string) => call.step(name, () => pay(name), { atMostOnce });
    if (attempt === 1) await take('old').then(fail);
    await Promise.all([take('new'), settle().then(() => pay('asking') && take('old'))]);
  });
  assert.deepEqual(effects, ['old', 'asking', 'new']);
});

for (const work of ['inner step', 'call']) {
  test(`a method that fails while its new ${work} waits for earlier work is retried, and not refused`, async (t) => {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    const { effects, pay } = bank();
    let attempts = 0;
    class Order extends Stored<object> {
      charge() {
        pay('new');
      }
      async place(): Promise<void> {
        const take = (name: string) => currentCall().step(name, () => pay(name), { atMostOnce });
        const begin = (): Promise<unknown> =>
          work === 'call' ? orders.key('bank').charge() : currentCall().step('outer', () => take('new'));
        if (++attempts === 1) await take('old').then(fail);
        await Promise.all([begin(), settle().then(() => (attempts === 2 ? fail() : take('old')))]);
      }
    }
    const app = new App();
    const orders = app.stateful(Order, { state: {}, methods: { place: { retries: 2 }, charge: { atMostOnce } } });
    const cluster = new FakeCluster(app);
    const placing = orders.key('k').place();
    placing.catch(ignore);
    for (let seconds = 0; seconds < 12; seconds++) await settle().then(() => t.mock.timers.tick(1000));
    await placing;
    await cluster.stop();
    assert.deepEqual(effects, ['old', 'new']);
  });
}

test('a new call that waits for earlier work lets the earlier calls of its key pass, which lead to that work', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { carts, register } = scripted({});
  const { effects, pay } = bank();
  const [check, earlier, later] = [
    register(() => pay('check')),
    register(() => pay('old')),
    register(() => pay('new')),
  ];
  const wallet = carts.key('wallet');
  let attempts = 0;
  const action = register(async () => {
    await Promise.all([++attempts > 1 && wallet.once(later), wallet.run(check).then(() => wallet.once(earlier))]);
    if (attempts === 1) fail();
  });
  await afterPatience(t, carts.key('k').retried(action));
  assert.deepEqual(effects, ['check', 'old', 'new']);
});

test('the check for unasked work takes linear time while a new step waits', async (t) => {
  const wasAsked = t.mock.method(EarlierWork.prototype, 'wasAsked');
  const count = 200;
  await retried(async (call, attempt) => {
    const waiting = attempt === 2 && call.step('new', ignore, { atMostOnce });
    for (let i = 0; i < count; i++) await call.step(`old ${i}`, ignore, { atMostOnce });
    return waiting || fail();
  });
  assert.ok(wasAsked.mock.callCount() < 10 * count, `${wasAsked.mock.callCount()}`);
});

test('work that runs at most once counts as asked for if the store has answered its outer step', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { carts, register } = scripted({});
  const charge = register(ignore);
  const call = () => carts.key('wallet').once(charge);
  const failingInner = () => currentCall().step('inner', () => call().then(fail), { independent });
  let executions = 0;
  for (const outer of [
    () => currentCall().step('inner', ignore, { atMostOnce }),
    call,
    () => call().then(fail),
    failingInner,
    () => failingInner().catch(ignore),
    () => currentCall().step('middle', failingInner).catch(ignore),
    () => ++executions > 1 || failingInner(),
    () => failingInner().catch(() => currentCall().step('next', ignore)),
  ]) {
    let attempts = 0;
    const action = register(async () => {
      const take = () => currentCall().step('outer', (): unknown => outer(), { retry });
      await take().catch(take).catch(ignore);
      await currentCall().step('log', ignore);
      if (++attempts === 1) fail();
      return currentCall().step('new', () => 'paid', { atMostOnce });
    });
    assert.equal(await afterPatience(t, carts.key('k').retried(action)), 'paid');
  }
});

test('a call with stored steps is refused after its key has got a new folder, also if it takes no step', async () => {
  for (const takesStep of [true, false]) {
    let attempts = 0;
    const [written, never] = [new Gate(), new Gate()];
    class Build extends Stored<object> {
      folder = new Folder({ sticky: 'SOFT' });
      async compile() {
        const { signal } = this;
        if (++attempts === 1 || takesStep) await currentCall().step('write', ignore);
        if (attempts > 1) return;
        written.open();
        signal.addEventListener('abort', never.open);
        await never.opened;
      }
    }
    const app = new App();
    const builds = app.stateful(Build, { state: {} });
    const cluster = new FakeCluster(app);
    const failing = assert.rejects(builds.key('k').compile(), refused(/new, empty folder/));
    await written.opened;
    await cluster.delete(builds, 'k');
    await failing;
    await cluster.stop();
  }
});

test("the note about stored answers leaves an AppError's message alone, except in a timer", async (t) => {
  const warnings = captureWarnings(t);
  const { cluster, carts, register, run } = scripted({});
  const status = register(() => 'pending');
  const poll = async () => {
    throw new AppError('pending', (await carts.key('bank').run(status)) as string);
  };
  await run('k', (self) => self.timer('t').run(register(poll)));
  await cluster.advance('1m');
  const cures =
    /^pending\nNote: .*call cart\/bank run \(run [\w-]+\).*shared method.*--call [\w-]+ --key 'cart\/k' --timer NAME.*`limpet key get 'cart\/k'`/;
  assert.match(cluster.timers(carts, 'k').t?.error?.reason ?? '', cures);
  let attempts = 0;
  const action = register(() => poll().catch((error) => (++attempts === 1 ? fail() : Promise.reject(error))));
  await assert.rejects(carts.key('other').retried(action), { code: 'pending', reason: 'pending' });
  assert.match(warnings.join(), /Note: .*--call [\w-]+ --run/);
});

test('notes do not pile up through nested calls', async () => {
  const { carts, register } = scripted({});
  const nest = (depth: number): number => {
    const inner = depth > 0 ? nest(depth - 1) : register(fail);
    return register(() =>
      carts
        .key(depth)
        .retried(inner)
        .finally(() => currentCall().step('log', ignore)),
    );
  };
  const error = (await carts
    .key('top')
    .retried(nest(4))
    .catch((failure) => failure)) as CallError;
  assert.equal(error.reason.split('Note:').length, 2);
});

test("a step's function that uses the method's handle at once is refused", async () => {
  const uses: ((call: CurrentCall) => unknown)[] = [
    (call) => call.step('pay', fail),
    (call) => call.yieldingStep('pay', fail),
    (call) => call.run(fail),
  ];
  for (const use of uses) {
    const taking = retried((call) => call.step('tool', async () => use(call)).catch(ignore));
    await assert.rejects(taking, refused(/method's handle is used inside the step 'tool'.*currentCall\(\) inside/));
  }
});

test("after an await, the method's handle in a step is refused when a retry would repeat its step", async (t) => {
  const warnings = captureWarnings(t);
  const { effects, pay } = bank();
  const taking = retried((call) => {
    const tool = () => settle().then(() => call.step('pay', () => pay('pay')).then(fail));
    return call.step('tool', tool).catch(() => call.step('tool', tool, { retry }));
  });
  await assert.rejects(taking, refused(/method's handle/));
  assert.deepEqual([effects, warnings.length], [['pay'], 1]);
});

test('the handle of a step that has returned is refused', async () => {
  for (const use of [(inner: CurrentCall) => inner.step('pay', fail), async (inner: CurrentCall) => inner.run(fail)]) {
    const taking = retried(async (call) => {
      let inner!: CurrentCall;
      await call.step('tool', () => {
        inner = currentCall();
      });
      await use(inner).catch(ignore);
    });
    await assert.rejects(taking, refused(/handle of the step 'tool', whose function has returned/));
  }
});

test('a timer halts if it would keep too many calls', async () => {
  const { cluster, carts, register, run } = scripted({});
  const nothing = register(ignore);
  const many = register(async () => {
    for (let i = 0; i <= 10_000; i++) await carts.key('other').run(nothing);
    fail();
  });
  await run('k', (self) => self.timer('t').run(many));
  await cluster.advance('1h');
  const { failures, error } = cluster.timers(carts, 'k').t ?? assert.fail();
  assert.equal(failures, 1);
  assert.match(error?.reason ?? '', /halted.*10001 calls/);
});

test("a key's note outlives a failed call, until its last writer commits or the key is deleted", async () => {
  const { carts, run, peek } = scripted({});
  const write = (json: string) => putNote(currentScope() as Scope, json);
  const read = () => currentScope()?.task?.note;
  await assert.rejects(run('k', () => write('1').then(fail)));
  assert.deepEqual([await run('k', read), await peek('k', read), await run('other', read)], ['1', '1', null]);
  await run('k', () => write('2'));
  assert.equal(await run('k', read), null);
  await assert.rejects(
    run('k', () => write('3').then(() => write(' '.repeat(70_000)))),
    { code: 'limpet.state_limit' },
  );
  await carts.deleteKey('k');
  assert.equal(await run('k', read), null);
});
