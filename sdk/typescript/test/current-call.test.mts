import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { test } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import Bottleneck from 'bottleneck';
import { type CurrentCall, currentCall } from 'limpet';
import PQueue from 'p-queue';
import { currentStep } from '../dist/scope.js';
import { captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, textsOf } from './support.mjs';

type Add = <T>(job: () => Promise<T>) => Promise<T>;

const users = ['ann', 'bob', 'dan'];
const atMostOnce = true;

const queues: Record<string, () => Add> = {
  'p-queue': () => {
    const queue = new PQueue({ concurrency: 1 });
    return (job) => queue.add(job);
  },
  bottleneck: () => {
    const limiter = new Bottleneck({ maxConcurrent: 1 });
    return (job) => limiter.schedule(job);
  },
};

for (const [name, createQueue] of Object.entries(queues)) {
  /** setUp returns a queue that runs no job until each of three users has added one. */
  const setUp = () => {
    const script = scripted({ lines: [] });
    const [queue, full] = [createQueue(), new Gate()];
    let jobs = 0;
    const add: Add = (job) => {
      if (++jobs === users.length) full.open();
      return queue(() => full.opened.then(() => tick()).then(job));
    };
    const callAll = (action: (self: Loose) => unknown) => {
      const index = script.register(action);
      return Promise.all(users.map((user) => script.cluster.asUser(user, script.carts, user).retried(index)));
    };
    return { ...script, add, callAll };
  };

  test(`behind ${name}, a handle from the job finds another call, and the method's handle finds its own`, async () => {
    const { add, callAll } = setUp();
    const seen: Loose[] = await callAll(async (self) => {
      const call = currentCall();
      const free = async () => currentCall().id;
      return add(async () => ({ own: self.runId, id: call.id, user: call.user, free: await free().catch(() => '') }));
    });
    assert.ok(seen.some(({ own, free }) => own !== free));
    assert.ok(seen.every(({ own, id }) => own === id));
    assert.deepEqual(
      seen.map(({ user }) => user),
      users,
    );
  });

  test(`behind ${name}, each step sends its own idempotency key`, async () => {
    const { add, callAll } = setUp();
    const keys: Loose[] = await callAll(() =>
      currentCall().step('pay', async (step) => ({ own: step.id, sent: await add(async () => step.id) })),
    );
    assert.ok(keys.every(({ own, sent }) => own === sent));
    assert.equal(new Set(keys.map(({ sent }) => sent)).size, 3);
  });

  test(`behind ${name}, each user pays once and gets the own receipt, also after a retry`, async () => {
    const { add, callAll } = setUp();
    const [payments, retried] = [[] as string[], new Set<string>()];
    const receipts = await callAll(async ({ key }) => {
      const call = currentCall();
      const receipt = await add(() => call.step('pay', () => payments.push(key) && key, { atMostOnce }));
      return retried.has(key) ? receipt : retried.add(key) && fail();
    });
    assert.deepEqual([receipts, payments], [users, users]);
  });

  test(`behind ${name}, run gives a job the calls and the state of its own method`, async () => {
    const { add, callAll, carts, register, read } = setUp();
    const book = register((self) => self.state.lines.push('booked'));
    const retried = new Set<string>();
    await callAll(async (self) => {
      const call = currentCall();
      await add(() => call.run(async () => self.state.lines.push(self.key, await carts.key('ledger').run(book))));
      if (!retried.has(self.key)) retried.add(self.key) && fail();
    });
    const expected = users.map((user, index) => ({ lines: [user, index + 1] }));
    assert.deepEqual(await Promise.all(users.map(read)), expected);
  });

  test(`behind ${name}, the handle of a step gives a job the calls of that step`, async () => {
    const { add, callAll, carts, register, read } = setUp();
    const book = register((self) => self.state.lines.push('booked'));
    const retried = new Set<string>();
    const places: Loose[] = await callAll(({ key }) =>
      currentCall().step('book', async ({ id }) => {
        const inStep = currentCall();
        const inJob = await add(() =>
          inStep.run(() =>
            carts
              .key('ledger')
              .run(book)
              .then(() => currentStep()?.id),
          ),
        );
        return retried.has(key) ? [inJob, id] : retried.add(key) && fail();
      }),
    );
    assert.ok(places.every(([inJob, own]) => inJob === own));
    assert.equal((await read('ledger')).lines.length, 3);
  });
}

test("a queue can start the method's job in the context of a step", async (t) => {
  captureWarnings(t);
  const queue = new PQueue({ concurrency: 1 });
  const results = await scripted({}).run('k', async () => {
    const call = currentCall();
    const [queued, added] = [new Gate(), new Gate()];
    const first = call.step('first', async () => {
      await queue.add(() => {
        queued.open();
        return added.opened;
      });
      return tick('first');
    });
    await queued.opened;
    const second = queue.add(async () => [currentStep()?.name, await call.step('second', () => 'second')]);
    added.open();
    return Promise.all([first, second]);
  });
  assert.deepEqual(results, ['first', ['first', 'second']]);
});

test('the library has no free functions that could find another call', async () => {
  const names = ['step', 'yieldingStep', 'stepId', 'currentCallId', 'currentUser'];
  assert.deepEqual(
    Object.keys(await import('limpet')).filter((name) => names.includes(name)),
    [],
  );
});

test('a handle needs a call, and takes no step after its method', async () => {
  assert.throws(currentCall, /only during a call/);
  const { run } = scripted({});
  let call!: CurrentCall;
  const runId = await run('k', (self) => {
    call = currentCall();
    return self.runId;
  });
  assert.deepEqual([call.id, call.user], [runId, undefined]);
  await run('other', () => assert.rejects(call.step('s', fail), /outlived its method.*queue.*currentCall/));
  assert.throws(() => call.run(currentCall), /only during a call/);
  assert.throws(() => call.run(Promise.resolve() as Loose), /needs a function/);
});

test('a job that a failed attempt has left in the queue does not repeat the call of the retry', async () => {
  const { carts, register, read } = scripted({ count: 0 });
  const add = register((self) => ++self.state.count);
  const queue = new PQueue({ concurrency: 1, autoStart: false });
  const jobs: Promise<unknown>[] = [];
  const action = register(() => {
    const call = currentCall();
    if (jobs.push(queue.add(() => call.run(() => carts.key('wallet').run(add)))) === 1) fail();
    queue.start();
    return Promise.allSettled(jobs).then((ends) => ends.map(({ status }) => status));
  });
  assert.deepEqual(await carts.key('k').retried(action), ['rejected', 'fulfilled']);
  assert.deepEqual(await read('wallet'), { count: 1 });
});

test('a job that a failed step has left in the queue does not repeat the call of its next execution', async () => {
  const { carts, register, run, read } = scripted({ count: 0 });
  const add = register((self) => ++self.state.count);
  const queue = new PQueue({ concurrency: 1, autoStart: false });
  const jobs: Promise<unknown>[] = [];
  const pay = () => {
    const call = currentCall();
    if (jobs.push(queue.add(() => call.run(() => carts.key('wallet').run(add)))) === 1) fail();
    queue.start();
    return Promise.allSettled(jobs).then((ends) => ends.map(({ status }) => status));
  };
  assert.deepEqual(
    await run('k', () =>
      currentCall()
        .step('pay', pay)
        .catch(() => currentCall().step('pay', pay, { retry: true })),
    ),
    ['rejected', 'fulfilled'],
  );
  assert.deepEqual(await read('wallet'), { count: 1 });
});

test("a step of the method's handle after an await in another step causes a warning", async (t) => {
  const warnings = captureWarnings(t);
  await scripted({}).run('k', async () => {
    const call = currentCall();
    await Promise.all(['a', 'b'].map((name) => call.step(name, () => tick())));
    assert.deepEqual(warnings, []);
    await call.step('deposit', () => tick().then(() => call.step('charge', () => 1)));
  });
  assert.match(warnings.join(), /inside the step 'deposit'.*inner steps.*currentCall\(\) inside/);
});

test('the handles of a hook and a shared method take no step', async () => {
  const refuses = (reason: RegExp) => () => assert.rejects(currentCall().step('inner', fail), reason);
  const { peek } = scripted({}, refuses(/in a hook/));
  await peek('k', refuses(/shared method/));
});

test("a step's handle records the text of a job with the step", async () => {
  const { cluster, carts, register } = scripted({});
  cluster.killWorkerAfterStep('s');
  const action = register((self) => {
    const inMethod = AsyncLocalStorage.snapshot();
    return currentCall().step('s', () => {
      const inStep = currentCall();
      return inMethod(() => inStep.run(() => self.stream('a')));
    });
  });
  assert.deepEqual(await textsOf(await carts.key('k').run.start(action)), ['a', '<restart>', 'a']);
});

test("a handle leaves the program's own contexts alone", async () => {
  const transaction = new AsyncLocalStorage<string>();
  const seen = await scripted({}).run('k', () => {
    const call = currentCall();
    const read = () => transaction.getStore();
    return transaction.run('open', async () => [call.run(read), await call.step('s', read)]);
  });
  assert.deepEqual(seen, ['open', 'open']);
});
