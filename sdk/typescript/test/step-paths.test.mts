// A later attempt takes the same path as the earlier one, and no result of a function is thrown away.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import { AppError, currentCall } from 'limpet';
import { bank, captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle } from './support.mjs';

const [atMostOnce, retry] = [true, true];

test('after a lost worker, a method takes its fallback again', async () => {
  const { cluster, run } = scripted({});
  const { effects, pay, refuseOnce } = bank();
  const errors: unknown[] = [];
  cluster.killWorkerAfterStep('wallet');
  const paid = await run('k', () =>
    currentCall()
      .step('card', () => refuseOnce('card', new AppError('declined', 'no money')))
      .catch((error) => {
        errors.push(error);
        return currentCall().step('wallet', () => pay('wallet'));
      }),
  );
  assert.deepEqual([paid, effects], ['wallet', ['card refused', 'wallet']]);
  assert.deepEqual(errors[1], errors[0]);
});

test('the fallback can be a call of another key, and the calls keep their order', async () => {
  const { cluster, carts, register, run } = scripted({});
  const { effects, pay, refuseOnce } = bank();
  const [wallet, mail] = [register(() => pay('wallet')), register(() => pay('mail'))];
  let attempts = 0;
  await run('k', async () => {
    const other = carts.key('other');
    await currentCall()
      .step('card', () => refuseOnce('card'))
      .catch(() => Promise.all([other.run(wallet), other.run(mail)]));
    if (++attempts === 1) cluster.killWorker();
  });
  assert.deepEqual(effects, ['card refused', 'wallet', 'mail']);
});

test('a call that has failed before a fallback keeps its failure after a lost worker, and after a failed attempt', async () => {
  for (const isKilled of [true, false]) {
    const { cluster, carts, register } = scripted({});
    const { effects, pay, refuseOnce } = bank();
    const [card, wallet] = [register(() => refuseOnce('card')), register(() => pay('wallet'))];
    let attempts = 0;
    const action = register(async () => {
      await carts
        .key('card')
        .run(card)
        .catch(() => carts.key('wallet').run(wallet));
      if (++attempts === 1) isKilled ? cluster.killWorker() : fail();
    });
    await carts.key('k').retried(action);
    assert.deepEqual(effects, ['card refused', 'wallet']);
  }
});

test('a loop of pay, refresh and pay keeps its ID, and finds the calls of its first execution', async () => {
  const { cluster, carts, register, run, read } = scripted({ count: 0 });
  const add = register((self) => ++self.state.count);
  const ids: string[] = [];
  const pay = async ({ id }: { id: string }) => {
    ids.push(id);
    const count = await carts.key('bank').run(add);
    return ids.length === 1 ? fail() : count;
  };
  cluster.killWorkerAfterStep('pay', { stored: false });
  const paid = await run('k', () =>
    currentCall()
      .step('pay', pay)
      .catch(() =>
        currentCall()
          .step('refresh', () => {})
          .then(() => currentCall().step('pay', pay, { retry })),
      ),
  );
  assert.deepEqual([paid, await read('bank'), ids.length, new Set(ids).size], [1, { count: 1 }, 3, 1]);
});

test('a step that has let the error of a call through is stored, whatever error the called method had', async (t) => {
  const warnings = captureWarnings(t);
  const { cluster, carts, register, run } = scripted({});
  const refuse = register(() => Promise.reject(new (class Declined extends Error {})()));
  let runs = 0;
  cluster.killWorkerAfterStep('wallet');
  await run('k', () =>
    currentCall()
      .step('card', () => ++runs && carts.key('card').run(refuse))
      .catch(() => currentCall().step('wallet', () => 1)),
  );
  assert.deepEqual([runs, warnings], [1, []]);
});

test('a method that goes on after more errors than a call can store fails, even if it catches that', async (t) => {
  captureWarnings(t);
  let runs = 0;
  const trying = scripted({}).run('k', async () => {
    for (let i = 0; i < 1010; i++)
      await currentCall()
        .step(`try ${i}`, () => ++runs && fail())
        .catch(() => {});
  });
  await assert.rejects(trying, { code: 'limpet.state_limit', reason: /'try 1000'.*1000 errors/ });
  assert.equal(runs, 1001);
});

test('a race has the same winner in the next attempt, whatever the lengths of its promise chains', async () => {
  const { cluster, run } = scripted({});
  const delay = async <T,>(value: T | Promise<T>, depth: number): Promise<T> =>
    depth > 0 ? await delay(await value, depth - 1) : value;
  const winners: string[] = [];
  cluster.killWorkerAfterStep('book');
  await run('k', async () => {
    const slow = currentCall().step('slow', () => tick('slow'));
    const quick = delay(null, 5).then(() =>
      delay(
        currentCall().step('quick', () => 'quick'),
        20,
      ),
    );
    winners.push(await Promise.race([slow, quick]));
    await slow;
    await currentCall().step('book', () => {});
  });
  assert.deepEqual(winners, ['quick', 'quick']);
});

test('an error that has won a race wins it again', async () => {
  const { cluster, run } = scripted({});
  const winners: string[] = [];
  cluster.killWorkerAfterStep('book');
  await run('k', async () => {
    const slow = currentCall().step('slow', () => tick('slow'));
    winners.push(await Promise.race([slow, currentCall().step('quick', fail)]).catch(() => 'error'));
    await slow;
    await currentCall().step('book', () => {});
  });
  assert.deepEqual(winners, ['error', 'error']);
});

test('two branches that use one name after their own steps get their own results again', async () => {
  const { cluster, run } = scripted({});
  cluster.killWorkerAfterStep('end');
  const summaries = await run('k', async () => {
    const branch = async (id: string, fetch: () => unknown) => {
      await currentCall().step(`fetch ${id}`, fetch);
      return currentCall().step('summarize', () => id);
    };
    const both = await Promise.all([branch('a', settle), branch('b', () => {})]);
    await currentCall().step('end', () => {});
    return both;
  });
  assert.deepEqual(summaries, ['a', 'b']);
});

test('parallel steps that have failed together can be retried at once', async () => {
  const { effects, refuseOnce } = bank();
  const both = () => Promise.all(['a', 'b'].map((name) => currentCall().step(name, () => refuseOnce(name), { retry })));
  assert.deepEqual(await scripted({}).run('k', () => both().catch(both)), ['a', 'b']);
  assert.equal(effects.length, 4);
});

test('steps run while a test has mocked all timers', async (t) => {
  t.mock.timers.enable();
  const { cluster, run } = scripted({});
  cluster.killWorkerAfterStep('b');
  assert.deepEqual(
    await run('k', () => Promise.all([currentCall().step('a', () => 1), currentCall().step('b', () => 2)])),
    [1, 2],
  );
});

test('a method that returns before the stored loser of a race gets no warning', async (t) => {
  const warnings = captureWarnings(t);
  const { cluster, run } = scripted({});
  cluster.killWorkerAfterStep('b');
  await run('k', () => Promise.race([currentCall().step('a', () => 1), currentCall().step('b', () => 2)]));
  assert.deepEqual(warnings, []);
});

test('a mail that runs beside a failing step is sent once', async () => {
  const { carts, register } = scripted({});
  const { effects, pay, refuseOnce } = bank();
  const mail = () => settle().then(() => pay('mail'));
  await carts
    .key('k')
    .retried(
      register(() =>
        Promise.all([currentCall().step('mail', mail), currentCall().step('crm', () => refuseOnce('crm'))]),
      ),
    );
  assert.deepEqual(effects, ['crm refused', 'mail', 'crm']);
});

for (const [cause, code, fn] of [
  ['its type', 'limpet.bad_state', () => new Response()],
  ['its size', 'limpet.state_limit', () => 'x'.repeat(3 << 20)],
  ['a change of the state', 'limpet.bad_state', (self: Loose) => ++self.state.count],
] as const) {
  test(`a timer runs a function once whose result cannot be stored because of ${cause}`, async () => {
    const { cluster, carts, register, run } = scripted({ count: 0 });
    let posts = 0;
    const notify = register((self) => currentCall().step('notify', (): unknown => ++posts && fn(self)));
    await run("k'$x", (self) => self.timer('t').run(notify));
    for (const [duration, tries] of [
      ['0s', 1],
      ['1m', 5],
    ] as const) {
      await cluster.advance(duration);
      const { failures, error } = cluster.timers(carts, "k'$x").t ?? assert.fail();
      assert.deepEqual([posts, failures, error?.code], [1, tries, code]);
      assert.deepEqual(error?.reason.match(/`limpet .*?`/g), [
        "`limpet step forget 'notify' --key 'cart/k'\\''$x' --timer NAME`",
        "`limpet key get 'cart/k'\\''$x'`",
      ]);
    }
  });
}

test('a result that exceeds the limit of its call is not computed again', async () => {
  const { cluster, run } = scripted({});
  let runs = 0;
  cluster.killWorkerAfterStep('end');
  await run('k', async () => {
    const take = () => currentCall().step('large', () => ++runs && 'x'.repeat(1_000_000));
    for (let i = 0; i < 16; i++) await take();
    await assert.rejects(take(), { code: 'limpet.state_limit' });
    await currentCall().step('end', () => {});
  });
  assert.equal(runs, 17);
});

test('after a result that cannot be stored, a retry runs with the same ID', async () => {
  await scripted({}).run('k', async () => {
    let id = '';
    const unstorable = (step: { id: string }): unknown => {
      id = step.id;
      return new Date();
    };
    await assert.rejects(currentCall().step('s', unstorable), { name: 'StateError' });
    assert.equal(await currentCall().step('s', (step) => step.id, { retry }), id);
  });
});

for (const [ending, body] of Object.entries<(paying: Promise<unknown>, signal: AbortSignal) => unknown>({
  'awaits its step': (paying) => paying,
  'throws at once': (paying, signal) => Promise.race([paying, once(signal, 'abort').then(fail)]),
  'returns at once': (paying, signal) => Promise.race([paying, once(signal, 'abort')]),
})) {
  for (const options of [{}, { atMostOnce }]) {
    test(`a receipt is kept after the timeout of a method that ${ending}, with ${JSON.stringify(options)}`, async (t) => {
      t.mock.timers.enable({ apis: ['setTimeout'] });
      const { carts, register } = scripted({});
      const { effects, pay } = bank();
      const answer = new Gate();
      const charge = () => answer.opened.then(() => pay('receipt'));
      const calling = carts
        .key('k')
        .retried(register((self) => body(currentCall().step('pay', charge, options), self.signal)));
      await settle();
      t.mock.timers.tick(60_000);
      await settle();
      answer.open();
      assert.deepEqual([await calling, effects], ['receipt', ['receipt']]);
    });
  }
}

for (const work of ['an inner step', 'a call', 'a call after the timeout']) {
  test(`a function that swallows the timeout in ${work} leaves no result that would hide the receipt`, async (t) => {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    const { carts, register } = scripted({});
    const { effects, pay } = bank();
    const answer = new Gate();
    const charge = () => answer.opened.then(() => pay('card'));
    const index = register(charge);
    const card = async () => {
      if (work === 'an inner step') return currentCall().step('pay', charge);
      if (work !== 'a call') await answer.opened;
      return carts.key('bank').retried(index);
    };
    let attempts = 0;
    const order = async () => {
      if (++attempts === 1) t.mock.timers.tick(1000); // so the call of the bank doesn't time out too
      const call = currentCall();
      return (await call.step('card', () => card().catch(() => null))) ?? call.step('wallet', () => pay('wallet'));
    };
    const calling = carts.key('k').retried(register(order));
    await settle();
    t.mock.timers.tick(59_000);
    await settle();
    answer.open();
    assert.deepEqual([await calling, effects], ['card', ['card']]);
  });
}

test("the receipt of a timer's cancelled call is kept for the next try", async () => {
  const { cluster, carts, register, run } = scripted({});
  const { effects, pay } = bank();
  const charge = register((self) =>
    currentCall().step('pay', async () => {
      await (await carts.key('k').run.attach(self.runId)).cancel();
      return pay('receipt');
    }),
  );
  await run('k', (self) => self.timer('t').run(charge));
  await cluster.advance('1m');
  assert.deepEqual([effects, cluster.timers(carts, 'k')], [['receipt'], {}]);
});

test('a killed worker stores no late result, and calls no other key', async () => {
  const { cluster, carts, register, run } = scripted({});
  const { effects, pay } = bank();
  const refund = register(() => pay('refund'));
  let runs = 0;
  const charge = () => {
    if (++runs === 1) cluster.killWorker();
    return runs;
  };
  const paid = await run('k', () =>
    currentCall()
      .step('pay', charge)
      .catch(() => carts.key('other').run(refund)),
  );
  await cluster.stop();
  assert.deepEqual([paid, effects], [2, []]);
});

test('a step in finally that a cancellation skips is named in one warning', async (t) => {
  const warnings = captureWarnings(t);
  const { cluster, carts, register } = scripted({});
  const action = register(async (self) => {
    await once(self.signal, 'abort');
    for (let i = 0; i < 2; i++)
      await currentCall()
        .step('release', fail)
        .catch(() => {});
    for (let i = 0; i < 100; i++)
      await currentCall()
        .step(`release ${i}`, fail)
        .catch(() => {});
  });
  const call = await carts.key('k').run.start(action);
  await settle();
  await call.cancel();
  await cluster.stop();
  assert.equal(warnings.filter((line) => /step 'release' doesn't run.*cancelled/.test(line)).length, 1);
  assert.equal(warnings.length, 20);
});

test('a completed call names a stored step that it has not used, also if it has taken no step', async (t) => {
  const warnings = captureWarnings(t);
  for (const later of [() => currentCall().step('charge', () => 1), () => 1]) {
    const { cluster, run } = scripted({});
    let attempts = 0;
    cluster.killWorkerAfterStep('pay');
    await run('k', () => (++attempts === 1 ? currentCall().step('pay', () => 1) : later()));
    assert.match(warnings.splice(0).join(), /without using stored steps of an earlier attempt: 'pay'\./);
  }
});

test('all tries of a timer find the unfinished call of its step', async () => {
  const { cluster, carts, register, run } = scripted({});
  const { effects, pay } = bank();
  const answer = new Gate();
  const charge = register(() => pay('charge') && answer.opened);
  let tries = 0;
  const renew = register(() =>
    currentCall().step('charge', async () => {
      const call = await carts.key('wallet').run.start(charge);
      if (++tries < 3) fail();
      answer.open();
      await call.result();
    }),
  );
  await run('k', (self) => self.timer('t').run(renew));
  await cluster.advance('1m');
  assert.deepEqual([tries, effects], [3, ['charge']]);
});

test("a timer's next try continues its failed call, and repeats only its calls of shared methods", async () => {
  const { cluster, carts, register, run } = scripted({});
  const { effects, pay, refuseOnce } = bank();
  const other = carts.key('other');
  const [outside, read, inside] = ['outside', 'read', 'inside'].map((name) => register(() => pay(name)));
  const card = register(() => refuseOnce('card'));
  const renew = register(async () => {
    await other.run(outside as number);
    await currentCall().step('s', async () => [
      await other.peek(read as number),
      await other.run(inside as number),
      await other.run(card),
    ]);
  });
  await run('k', (self) => self.timer('t').run(renew));
  await cluster.advance('1m');
  assert.deepEqual(effects, ['outside', 'read', 'inside', 'card refused', 'read', 'card']);
});

test('a retry of a failed call repeats no completed call below it', async () => {
  for (const [method, options] of [
    ['run', { atMostOnce }],
    ['once', {}],
    ['run', {}],
  ] as const) {
    const { carts, register } = scripted({});
    const { effects, pay } = bank();
    const wallet = register(() => currentCall().step('pay', () => pay('wallet'), options));
    const forward = register(() => carts.key('wallet')[method](wallet));
    const refund = register(() => carts.key('forward').run(forward).then(fail));
    await assert.rejects(carts.key('order').retried(register(() => carts.key('refund').run(refund))));
    assert.equal(effects.length, 1);
  }
});

test('a step hands over its error under fake timers that were enabled before the library was loaded', () => {
  const program = `
    require('node:test').mock.timers.enable();
    const { App, currentCall, Stored } = require('limpet');
    class Order extends Stored {
      pay() {
        return currentCall().step('card', () => Promise.reject(new Error('declined'))).catch(({ message }) => message);
      }
    }
    const app = new App();
    const orders = app.stateful(Order, { state: {} });
    new (require('limpet/testing').FakeCluster)(app);
    orders.key('k').pay().then(console.log);`;
  const options = { cwd: new URL('..', import.meta.url), encoding: 'utf8', stdio: 'pipe' } as const;
  assert.equal(execFileSync(process.execPath, ['--no-warnings', '-e', program], options), 'declined\n');
});
