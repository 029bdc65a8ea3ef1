// Inner and yielding steps. step-kills.test.mts kills the worker inside both, and tests/libraries/contract has the cases of all languages.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { currentCall, StepInterrupted, step, stepId, yieldingStep } from 'limpet';
import { captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle, textsOf } from './support.mjs';

const atMostOnce = true;

async function collect(items: AsyncIterable<unknown>, seen: unknown[] = []): Promise<unknown[]> {
  for await (const item of items) seen.push(item);
  return seen;
}

test('inner names belong to their outer step, and a retry of that step repeats no inner step', async () => {
  const ids: string[] = [];
  const pay = () => step('pay', () => ids.push(stepId()));
  let tries = 0;
  const results = await scripted({}).run('k', async () => {
    const tool = async () => [await pay(), await pay(), ++tries > 1 || fail()];
    const first = await step('tool', tool).catch(() => step('tool', tool));
    return [first, await step('tool', pay), await Promise.all([step('a', pay), step('b', pay)]), await pay()];
  });
  assert.deepEqual([results, new Set(ids).size], [[[1, 2, true], 3, [4, 5], 6], 6]);
});

test('a later attempt takes no fallback of an earlier run of the outer function', async () => {
  const nestings = [(fn: Loose) => fn(), (fn: Loose) => step('checkout', fn)];
  for (const [around, losesFirstRun] of nestings.flatMap((one) => [[one, false] as const, [one, true] as const])) {
    const { cluster, run } = scripted({});
    const ran: string[] = [];
    const pay = (name: string, works: boolean) => step(name, () => (ran.push(name) && works) || fail());
    let attempts = 0;
    await run('k', async () => {
      // If the first run is lost, the failed run gets the card's error from the store.
      const isLost = ++attempts === 1 && losesFirstRun;
      if (isLost) cluster.killWorkerAfterStep('wallet', { stored: false });
      const tool = (cardWorks: boolean) =>
        step('tool', () => around(() => pay('card', cardWorks).catch(() => pay('wallet', isLost))));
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
    return step('tool', () => call.step('card', () => ++charges > 1 || fail()).catch(() => run('wallet', () => {})));
  });
  assert.equal(charges, 1);
});

test('an interrupted inner step can be caught in its outer step, or fails the call', async () => {
  const { cluster, run } = scripted({});
  const pay = () => step('pay', () => 1, { atMostOnce });
  cluster.killWorkerAfterStep('pay', { stored: false });
  const describe = (error: unknown) => error instanceof StepInterrupted && error.stepName;
  assert.equal(await run('k', () => step('tool', () => pay().catch(describe))), 'pay');
  cluster.killWorkerAfterStep('pay', { stored: false });
  const failing = run('k', () => step('tool', pay));
  await assert.rejects(failing, { code: 'limpet.step_interrupted', reason: /'pay' in 'tool' was interrupted/ });
});

test('at most 8 steps are inside each other', async () => {
  const { run } = scripted({});
  const nest = (depth: number): Promise<unknown> => step('s', () => (depth > 1 ? nest(depth - 1) : 'deepest'));
  assert.equal(await run('k', () => nest(8)), 'deepest');
  await assert.rejects(
    run('k', () => nest(9)),
    /at most 8 steps/,
  );
});

test('an inner step that outlives its outer function fails with one warning', async (t) => {
  const warnings = captureWarnings(t);
  await scripted({}).run('k', async () => {
    const gate = new Gate();
    const late: Promise<unknown>[] = [];
    await step('tool', async () => {
      const call = currentCall();
      late.push(
        step('running', () => gate.opened),
        gate.opened.then(() => call.step('later', fail)),
      );
      await settle();
    });
    gate.open();
    await Promise.all(late.map((one) => assert.rejects(one, /outlived the function of the step 'tool'/)));
  });
  assert.deepEqual(
    warnings.map((line) => /'(\w+)' in 'tool' has outlived/.exec(line)?.[1]),
    ['running', 'later'],
  );
});

test('work that has outlived a step takes the steps of the nearest running step, or of the method', async (t) => {
  const warnings = captureWarnings(t);
  const takers = [
    () => step('pay', stepId),
    () => currentCall().step('pay', stepId),
    async () => (await collect(yieldingStep('pay', () => [stepId()])))[0],
  ];
  for (const pay of takers) {
    for (const around of [(fn: Loose) => fn(), (fn: Loose) => step('tool', fn)]) {
      const { cluster, run } = scripted({});
      const ids: unknown[] = [];
      // The first attempt pays in the context of 'listen'. The second one skips that function, and pays directly.
      cluster.killWorkerAfterStep('end');
      const body = async () => {
        const gate = new Gate();
        let late: Promise<unknown> | undefined;
        await step('listen', () => {
          late = gate.opened.then(pay);
        });
        gate.open();
        ids.push(await (late ?? pay()));
        await step('end', () => {});
      };
      await run('k', () => around(body));
      assert.deepEqual([ids, warnings], [[ids[0], ids[0]], []]);
    }
  }
});

test('the next step of a branch is refused if its outer function has failed, so that a retry pays once', async () => {
  let [tries, payments] = [0, 0];
  const branch = async () => {
    await step('reserve', settle);
    await settle();
    return step('pay', () => ++payments);
  };
  const tool = () => Promise.all([branch(), step('crm', () => ++tries > 1 || fail())]);
  await scripted({}).run('k', () =>
    step('tool', tool).catch(() =>
      settle()
        .then(settle)
        .then(() => step('tool', tool)),
    ),
  );
  assert.equal(payments, 1);
});

test('a late step is refused if only an earlier run of its function has taken inner steps', async () => {
  let payments = 0;
  await scripted({}).run('k', async () => {
    const gate = new Gate();
    let late = Promise.resolve(0);
    await assert.rejects(step('tool', () => step('crm', fail)));
    const failsEarly = () => {
      late = gate.opened.then(() => step('pay', () => ++payments));
      fail();
    };
    await assert.rejects(step('tool', failsEarly));
    gate.open();
    await late.catch(() => {});
    await step('tool', () => step('pay', () => ++payments));
  });
  assert.equal(payments, 1);
});

test('a refused step in the work of a failed inner step has no warning that it can be repeated', async (t) => {
  const warnings = captureWarnings(t);
  await scripted({}).run('k', async () => {
    const gate = new Gate();
    let late = Promise.resolve(0);
    const crm = () => {
      late = gate.opened.then(() => step('pay', () => 1));
      fail();
    };
    await assert.rejects(step('tool', () => step('crm', crm)));
    gate.open();
    await assert.rejects(late, /outlived the function of the step 'tool'/);
  });
  assert.doesNotMatch(warnings.join(), /can repeat/);
});

test('a step in work that has outlived a failed step runs with a warning', async (t) => {
  const warnings = captureWarnings(t);
  const paid = await scripted({}).run('k', async () => {
    const gate = new Gate();
    let late: Promise<unknown> | undefined;
    const tool = () => {
      late = gate.opened.then(() => step('pay', () => 1));
      fail();
    };
    await assert.rejects(step('tool', tool));
    gate.open();
    return late;
  });
  assert.equal(paid, 1);
  assert.match(warnings.join(), /'tool' has failed, but work .* takes a step/);
});

test('a failing outer function, or a failing method, lets running steps and their inner steps finish', async () => {
  const { carts, register } = scripted({});
  const effects: string[] = [];
  const slowly = (name: string) => step(name, () => settle().then(() => effects.push(name)));
  let tries = 0;
  const action = register(() =>
    Promise.all([
      step('slow', () => slowly('a').then(() => slowly('b')), { atMostOnce }),
      step('tool', () => Promise.all([slowly('c'), step('crm', () => ++tries > 1 || fail())])),
    ]),
  );
  await carts.key('k').retried(action);
  assert.deepEqual(effects.sort(), ['a', 'b', 'c']);
});

test("the advice for an inner step names its outer steps, and a library's object its JSON form", async () => {
  const failing = scripted({}).run('k', () => step('a', () => step('b', () => step('pay', () => new Date()))));
  await assert.rejects(failing, { reason: /return its JSON form.*forget 'pay' --in '1:a' --in '1:b' --run/ });
});

test('the text of an inner step, also replayed text, is recorded in its outer steps', async () => {
  const { cluster, carts, register } = scripted({});
  cluster.killWorkerAfterStep('inner');
  const action = register((self) =>
    step('outer', async () => {
      await step('inner', () => self.stream('a'));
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
    assert.deepEqual(await collect(yieldingStep('s', stream)), ['a']);
    assert.deepEqual(await collect(yieldingStep('s', () => new Set([1, undefined]))), [1, null]);
    assert.deepEqual(await collect(yieldingStep('s', () => [])), []);
    await assert.rejects(collect(yieldingStep('s', () => 'text' as Loose)), /no iterable/);
    const generator = async function* () {};
    for (const fn of [generator, () => generator(), generator(), stream]) {
      await assert.rejects(step('plain', fn as Loose), /yieldingStep/);
    }
  });
});

test('leaving the loop waits for the whole result, and only logs a later error', async (t) => {
  const warnings = captureWarnings(t);
  const { cluster, run } = scripted({});
  const effects: string[] = [];
  async function* model(end: () => unknown) {
    yield 1;
    await settle();
    end();
  }
  cluster.killWorkerAfterStep('end');
  await run('k', async () => {
    for await (const _ of yieldingStep('s', () => model(() => effects.push('ended')))) break;
    effects.push('left');
    await step('end', () => {});
    for await (const _ of yieldingStep('s', () => model(fail))) break;
  });
  assert.deepEqual([effects, warnings.length], [['ended', 'left', 'left'], 1]);
});

test('a stored error comes after its items, unless they are too large', async (t) => {
  const warnings = captureWarnings(t);
  for (const [item, options, wantRuns] of [
    ['a', {}, 1],
    ['a', { atMostOnce }, 1],
    ['a'.repeat(2 << 20), { atMostOnce }, 1],
    ['a'.repeat(2 << 20), {}, 2],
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
    await run('k', async () => {
      await assert.rejects(collect(yieldingStep('s', model, options), seen), /no/);
      await step('end', () => {});
    });
    assert.deepEqual([seen, runs, warnings.length > 0], [[item, item], wantRuns, wantRuns > 1]);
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
  const loop = (item: unknown) => () => collect(yieldingStep('s', () => endless(item)));
  await assert.rejects(run('k', loop(new Date())), { code: 'limpet.bad_state', reason: /item 0.*yield its JSON form/ });
  await assert.rejects(run('k', loop('a'.repeat(1 << 20))), { code: 'limpet.state_limit' });
  const call = await carts.key('k').run.start(register(loop(1)));
  await settle();
  await call.cancel();
  await run('k', () => {});
  assert.equal(stops, 3);
});
