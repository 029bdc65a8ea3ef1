// Inner and yielding steps. step-kills.test.mts kills the worker inside both, and tests/libraries/contract has the cases of all languages.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { currentCall, StepInterrupted } from 'limpet';
import { captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle, textsOf } from './support.mjs';

const [atMostOnce, retry, independent] = [true, true, true];

async function collect(items: AsyncIterable<unknown>, seen: unknown[] = []): Promise<unknown[]> {
  for await (const item of items) seen.push(item);
  return seen;
}

test('inner names belong to their outer step, and a retry of that step repeats no inner step', async () => {
  const ids: string[] = [];
  const pay = () => currentCall().step('pay', ({ id }) => ids.push(id));
  let tries = 0;
  const results = await scripted({}).run('k', async () => {
    const tool = async () => [await pay(), await pay(), ++tries > 1 || fail()];
    const first = await currentCall()
      .step('tool', tool)
      .catch(() => currentCall().step('tool', tool, { retry }));
    return [
      first,
      await currentCall().step('tool', pay),
      await Promise.all([currentCall().step('a', pay), currentCall().step('b', pay)]),
      await pay(),
    ];
  });
  assert.deepEqual([results, new Set(ids).size], [[[1, 2, true], 3, [4, 5], 6], 6]);
});

test('with an independent inner step, a later attempt takes no fallback of an earlier run of the outer function', async () => {
  const nestings = [(fn: Loose) => fn(), (fn: Loose) => currentCall().step('checkout', fn)];
  for (const [around, losesFirstRun] of nestings.flatMap((one) => [[one, false] as const, [one, true] as const])) {
    const { cluster, run } = scripted({});
    const ran: string[] = [];
    const pay = (name: string, works: boolean) =>
      currentCall().step(name, () => (ran.push(name) && works) || fail(), { independent });
    let attempts = 0;
    await run('k', async () => {
      // If the first run is lost, the failed run gets the card's error from the store.
      const isLost = ++attempts === 1 && losesFirstRun;
      if (isLost) cluster.killWorkerAfterStep('wallet', { stored: false });
      const tool = (cardWorks: boolean) =>
        currentCall().step('tool', () => around(() => pay('card', cardWorks).catch(() => pay('wallet', isLost))), {
          retry,
        });
      await tool(false).catch(() => {});
      if (!isLost && attempts === (losesFirstRun ? 2 : 1)) cluster.killWorkerAfterStep('card');
      await tool(true);
    });
    assert.equal(ran.join(), losesFirstRun ? 'card,wallet,wallet,card' : 'card,wallet,card');
  }
});

test("a call in a step's function first stores the error of a step of the method", async (t) => {
  captureWarnings(t);
  const { cluster, run } = scripted({});
  let charges = 0;
  cluster.killWorkerAfterStep('tool', { stored: false });
  await run('k', () => {
    const call = currentCall();
    return currentCall().step('tool', () =>
      settle()
        .then(() => call.step('card', () => ++charges > 1 || fail()))
        .catch(() => run('wallet', () => {})),
    );
  });
  assert.equal(charges, 1);
});

test('an interrupted inner step can be caught in its outer step, or fails the call', async () => {
  const { cluster, run } = scripted({});
  const pay = () => currentCall().step('pay', () => 1, { atMostOnce });
  cluster.killWorkerAfterStep('pay', { stored: false });
  const describe = (error: unknown) => error instanceof StepInterrupted && error.stepName;
  assert.equal(await run('k', () => currentCall().step('tool', () => pay().catch(describe))), 'pay');
  cluster.killWorkerAfterStep('pay', { stored: false });
  const failing = run('k', () => currentCall().step('tool', pay));
  await assert.rejects(failing, { code: 'limpet.step_interrupted', reason: /'pay' in 'tool' was interrupted/ });
});

test('at most 8 steps are inside each other', async () => {
  const { run } = scripted({});
  const nest = (depth: number): Promise<unknown> =>
    currentCall().step('s', () => (depth > 1 ? nest(depth - 1) : 'deepest'));
  assert.equal(await run('k', () => nest(8)), 'deepest');
  await assert.rejects(
    run('k', () => nest(9)),
    /at most 8 steps/,
  );
});

test('an inner step that runs 10 seconds after its outer function has returned fails with one warning', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const warnings = captureWarnings(t);
  const calling = scripted({}).run('k', async () => {
    const gate = new Gate();
    let late!: Promise<unknown>;
    await currentCall().step('tool', () => {
      late = currentCall().step('running', () => gate.opened);
    });
    gate.open();
    await assert.rejects(late, /outlived the function of the step 'tool'/);
  });
  await settle();
  t.mock.timers.tick(10_000);
  await calling;
  assert.match(warnings.join('\n'), /^.*'running' in 'tool' is still running 10 s after.*$/);
});

test('work that has outlived a step takes the steps of the nearest running step, or of the method', async (t) => {
  const warnings = captureWarnings(t);
  const takers = [
    () => currentCall().step('pay', ({ id }) => id),
    async () => (await collect(currentCall().yieldingStep('pay', ({ id }) => [id])))[0],
  ];
  for (const pay of takers) {
    for (const around of [(fn: Loose) => fn(), (fn: Loose) => currentCall().step('tool', fn)]) {
      const { cluster, run } = scripted({});
      const ids: unknown[] = [];
      // The first attempt pays in the context of 'listen'. The second one skips that function, and pays directly.
      cluster.killWorkerAfterStep('end');
      const body = async () => {
        const gate = new Gate();
        let late: Promise<unknown> | undefined;
        await currentCall().step('listen', () => {
          late = gate.opened.then(pay);
        });
        gate.open();
        ids.push(await (late ?? pay()));
        await currentCall().step('end', () => {});
      };
      await run('k', () => around(body));
      assert.deepEqual([ids, warnings], [[ids[0], ids[0]], []]);
    }
  }
});

test('the next step of a branch is refused if its outer function has failed, so that a retry pays once', async () => {
  let [tries, payments] = [0, 0];
  const branch = async () => {
    await currentCall().step('reserve', settle);
    await settle();
    return currentCall().step('pay', () => ++payments);
  };
  const tool = () => Promise.all([branch(), currentCall().step('crm', () => ++tries > 1 || fail())]);
  await scripted({}).run('k', () =>
    currentCall()
      .step('tool', tool)
      .catch(() =>
        settle()
          .then(settle)
          .then(() => currentCall().step('tool', tool, { retry })),
      ),
  );
  assert.equal(payments, 1);
});

test('a late step is refused if only an earlier run of its function has taken inner steps', async () => {
  let payments = 0;
  await scripted({}).run('k', async () => {
    const gate = new Gate();
    let late = Promise.resolve(0);
    await assert.rejects(currentCall().step('tool', () => currentCall().step('crm', fail)));
    const failsEarly = () => {
      late = gate.opened.then(() => currentCall().step('pay', () => ++payments));
      fail();
    };
    await assert.rejects(currentCall().step('tool', failsEarly, { retry }));
    gate.open();
    await late.catch(() => {});
    await currentCall().step('tool', () => currentCall().step('pay', () => ++payments), { retry });
  });
  assert.equal(payments, 1);
});

test('work that has outlived a failed step takes no step, because a retry would take it again', async () => {
  await scripted({}).run('k', async () => {
    const gate = new Gate();
    let late!: Promise<unknown>;
    const tool = () => {
      late = gate.opened.then(() => currentCall().step('pay', () => 1));
      fail();
    };
    await assert.rejects(currentCall().step('tool', tool));
    gate.open();
    await assert.rejects(late, /outlived the function of the step 'tool'/);
  });
});

test('a failing outer function, or a failing method, lets running steps and their inner steps finish', async () => {
  const { carts, register } = scripted({});
  const effects: string[] = [];
  const slowly = (name: string) => currentCall().step(name, () => settle().then(() => effects.push(name)));
  let tries = 0;
  const action = register(() =>
    Promise.all([
      currentCall().step('slow', () => slowly('a').then(() => slowly('b')), { atMostOnce }),
      currentCall().step('tool', () =>
        Promise.all([slowly('c'), currentCall().step('crm', () => ++tries > 1 || fail())]),
      ),
    ]),
  );
  await carts.key('k').retried(action);
  assert.deepEqual(effects.sort(), ['a', 'b', 'c']);
});

test("the advice for an inner step names its outer steps, and a library's object its JSON form", async () => {
  const failing = scripted({}).run('k', () =>
    currentCall().step('a', () => currentCall().step('b', () => currentCall().step('pay', (): unknown => new Date()))),
  );
  await assert.rejects(failing, { reason: /return its JSON form.*forget 'pay' --in '1:a' --in '1:b' --run/ });
});

test('the text of an inner step, also replayed text, is recorded in its outer steps', async () => {
  const { cluster, carts, register } = scripted({});
  cluster.killWorkerAfterStep('inner');
  const action = register((self) =>
    currentCall().step('outer', async () => {
      await currentCall().step('inner', () => self.stream('a'));
      cluster.killWorkerAfterStep('outer');
      await self.stream('b');
    }),
  );
  assert.equal((await textsOf(await carts.key('k').run.start(action))).join(''), 'a<restart>ab<restart>ab');
});

test('items arrive live as copies, the loop can change the state, and a later attempt needs no function', async () => {
  const { cluster, run, read } = scripted({ items: [] });
  const gate = new Gate();
  let runs = 0;
  cluster.killWorkerAfterStep('model');
  await run('k', async (self) => {
    const model = currentCall().yieldingStep('model', async function* () {
      const item = { n: ++runs };
      yield item;
      await gate.opened;
      item.n++;
      yield item;
    });
    for await (const { n } of model) {
      self.state.items.push(n);
      gate.open();
    }
  });
  assert.deepEqual([await read('k'), runs], [{ items: [1, 2] }, 1]);
});

test('the function can return any iterable or stream, or a promise of one', async () => {
  await scripted({}).run('k', async () => {
    const stream = async () => new Blob(['a']).stream().pipeThrough(new TextDecoderStream());
    assert.deepEqual(await collect(currentCall().yieldingStep('s', stream)), ['a']);
    assert.deepEqual(await collect(currentCall().yieldingStep('s', () => new Set([1, undefined]))), [1, null]);
    assert.deepEqual(await collect(currentCall().yieldingStep('s', () => [])), []);
    await assert.rejects(collect(currentCall().yieldingStep('s', () => 'text' as Loose)), /no iterable/);
    const generator = async function* () {};
    for (const fn of [generator, () => generator(), generator(), stream]) {
      await assert.rejects(currentCall().step('plain', fn as Loose, { retry }), /yieldingStep/);
    }
  });
});

test('leaving the loop waits for the whole result', async () => {
  const { cluster, run } = scripted({});
  const effects: string[] = [];
  async function* model(end: () => unknown) {
    yield 1;
    await settle();
    end();
  }
  cluster.killWorkerAfterStep('end');
  await run('k', async () => {
    for await (const _ of currentCall().yieldingStep('s', () => model(() => effects.push('ended')))) break;
    effects.push('left');
    await currentCall().step('end', () => {});
  });
  assert.deepEqual(effects, ['ended', 'left', 'left']);
});

test('a stored error comes after its items, and the call fails if they are too large', async () => {
  for (const [item, options, fits] of [
    ['a', {}, true],
    ['a', { atMostOnce }, true],
    ['a'.repeat(2 << 20), { atMostOnce }, true],
    ['a'.repeat(2 << 20), {}, false],
  ] as const) {
    const { cluster, run } = scripted({});
    const seen: unknown[] = [];
    let runs = 0;
    function* model() {
      runs++;
      yield item;
      fail();
    }
    cluster.killWorkerAfterStep('end');
    const calling = run('k', async () => {
      await assert.rejects(collect(currentCall().yieldingStep('s', model, options), seen), /no/);
      await currentCall().step('end', () => {});
    });
    await (fits ? calling : assert.rejects(calling, { code: 'limpet.state_limit', reason: /items.*too large/ }));
    assert.deepEqual([seen, runs], [fits ? [item, item] : [item], 1]);
  }
});

test('an item that cannot be stored, the limit, or a cancellation stops the function', async () => {
  const { carts, register, run } = scripted({});
  let stops = 0;
  async function* endless(item: unknown) {
    try {
      for (;;) yield await settle().then(() => item);
    } finally {
      stops++;
    }
  }
  const loop = (item: unknown) => () => collect(currentCall().yieldingStep('s', () => endless(item)));
  await assert.rejects(run('k', loop(new Date())), { code: 'limpet.bad_state', reason: /item 0.*yield its JSON form/ });
  await assert.rejects(run('k', loop('a'.repeat(1 << 20))), { code: 'limpet.state_limit' });
  const call = await carts.key('k').run.start(register(loop(1)));
  await settle();
  await call.cancel();
  await run('k', () => {});
  assert.equal(stops, 3);
});
