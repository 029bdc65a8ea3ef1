// The cases of steps that only TypeScript has. tests/libraries/contract/test_steps.py has those of all languages.
import assert from 'node:assert/strict';
import { AsyncResource } from 'node:async_hooks';
import { test } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import { inspect } from 'node:util';
import { AppError, CallError, currentCall, RetryAfterError, StateError, StepInterrupted } from 'limpet';
import { stackOf } from '../dist/base/stack.js';
import { type Action, captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate, settle, textsOf } from './support.mjs';

const atMostOnce = true;

test('each attempt gets an equal copy of the result', async () => {
  const { cluster, run } = scripted({});
  const original = { text: 'a', absent: undefined, zero: -0, large: 2 ** 60, bytes: Buffer.from('b'), list: [null] };
  const results: unknown[] = [];
  let runs = 0;
  cluster.killWorkerAfterStep('nothing');
  await run('k', async () => {
    results.push(await currentCall().step('value', () => ++runs && original));
    assert.equal(await currentCall().step('nothing', () => void runs++), null);
  });
  const { absent: _, ...expected } = original;
  assert.deepEqual(results, [expected, expected]);
  assert.equal(runs, 2);
});

test('a result that stored state would refuse fails at once, with its path', async () => {
  const { run } = scripted({});
  for (const at of [new Date(), new Map(), Number.NaN, 1n, () => {}, [undefined], '\ud800']) {
    const storing = run('k', () => currentCall().step('s', (): unknown => ({ response: { at } })));
    await assert.rejects(storing, { code: 'limpet.bad_state', reason: /result\.response\.at/ });
  }
});

test('bad arguments run no function', async () => {
  const { cluster, run } = scripted({});
  const cases = [
    ['', fail],
    ['é'.repeat(129), fail],
    ['s', Promise.resolve()],
    ['s', fail, { retries: 1 }],
  ];
  await run('k', async () => {
    for (const args of cases) await assert.rejects((currentCall() as Loose).step(...args), TypeError);
  });
  assert.throws(() => cluster.killWorkerAfterStep('s', { count: 0 }), TypeError);
  assert.throws(() => cluster.killWorkerAfterStep(undefined, { count: 2 }), TypeError);
});

test('a payment that is still loading does not begin after its method has failed', async () => {
  const { run } = scripted({});
  const effects: string[] = [];
  const failing = run('k', () => {
    void currentCall().step('pay', () => effects.push('pay'), { atMostOnce: true });
    throw new Error('no mail');
  });
  await assert.rejects(failing, /no mail/);
  assert.deepEqual(effects, []);
});

/** rebuilt returns the value that a later attempt catches, after a step has thrown the given one. */
async function rebuilt(thrown: unknown): Promise<Loose> {
  const { cluster, run } = scripted({});
  const caught: unknown[] = [];
  cluster.killWorkerAfterStep('end');
  await run('k', async () => {
    await currentCall()
      .step('s', () => Promise.reject(thrown), { atMostOnce })
      .catch((error) => caught.push(error));
    await currentCall().step('end', () => {});
  });
  assert.equal(caught.length, 2);
  assert.equal(inspect({ ...Object(caught[0]) }), inspect({ ...Object(caught[1]) }));
  return caught[1];
}

test('a stored error keeps its class and its members', async () => {
  for (const error of [
    new AppError('declined', 'no money'),
    new StateError('too large', 'limpet.state_limit'),
    new RetryAfterError('later', { after: '3s' }),
    new CallError('run', 'FAILED', 'why', 'sold_out'),
    new StepInterrupted('pay', 'id'),
    Object.assign(new RangeError('far', { cause: new TypeError('inner') }), { code: 'E_FAR', body: { at: [1] } }),
    new AggregateError([new SyntaxError('a')], 'all'),
    'text',
    { status: 2 },
  ]) {
    assert.deepEqual(await rebuilt(error), error);
  }
  const timeout = await rebuilt(new DOMException('slow', 'TimeoutError'));
  assert.ok(timeout instanceof DOMException);
  assert.deepEqual([timeout.name, timeout.message, timeout.code], ['TimeoutError', 'slow', DOMException.TIMEOUT_ERR]);
});

test('an error of an unknown class keeps its base, and loses only the members that cannot be stored', async () => {
  class Declined extends AppError {
    self = this;
    huge = 'x'.repeat(2 << 20);
    status = 402;
  }
  const original = new Declined('declined', 'no money');
  original.cause = original;
  const error = await rebuilt(original);
  assert.ok(error instanceof AppError);
  assert.equal(error.constructor.name, 'Declined');
  assert.deepEqual({ ...error }, { name: 'AppError', code: 'declined', status: 402 });
});

test('the stack of a stored error says that it is stored', async () => {
  const error = await rebuilt(new RangeError('far'));
  const note = "stored error of the step 's'; its function didn't run again";
  for (const stack of [error.stack, stackOf(error)]) assert.equal(stack.split(note).length, 2, stack);
});

test('a step that has lost its outcome names itself', async () => {
  const { cluster, run } = scripted({});
  const ids: string[] = [];
  cluster.killWorkerAfterStep(undefined, { stored: false });
  const paying = run('k', () => currentCall().step('pay', ({ id }) => ids.push(id), { atMostOnce }));
  const error = await paying.catch((failure) => failure);
  assert.equal(error.code, 'limpet.step_interrupted');
  assert.deepEqual([error.cause.stepName, [error.cause.stepId]], ['pay', ids]);
});

test('a character that two chunks share is streamed again', async () => {
  const { cluster, carts, register } = scripted({});
  cluster.killWorkerAfterStep();
  const action = register((self) =>
    currentCall().step('s', () => ['a\ud83d', '\ude00', '",]'].forEach(self.stream, self)),
  );
  const texts = ['a', '😀', '",]'];
  assert.deepEqual(await textsOf(await carts.key('k').run.start(action)), [...texts, '<restart>', ...texts]);
});

test('a change of the state in a step is found', async () => {
  const { run, read } = scripted({ lines: [] });
  const later = (change: () => unknown) => () => tick().then(change);
  const beside = (fn: () => unknown) =>
    Promise.all([currentCall().step('other', () => tick()), currentCall().step('s', fn)]);
  const actions: ((self: Loose, lines: string[]) => unknown)[] = [
    (self) => currentCall().step('s', () => self.state.lines.push('a')),
    (self) => beside(later(() => self.state.lines.push('a'))),
    (self) =>
      currentCall().step(
        's',
        later(() => self.state.lines.push('a')),
      ),
    (_, lines) => currentCall().step('s', () => lines.push('a')),
    (_, lines) => beside(() => lines.push('a')),
  ];
  for (const action of actions) {
    const changing = run('k', (self) => action(self, self.state.lines));
    await assert.rejects(changing, { code: 'limpet.bad_state', reason: /state\.lines/ });
  }
  assert.equal(await read('k'), undefined);
});

test('a method can change the state while its steps run', async () => {
  const { run, read } = scripted({ lines: [] });
  await run('k', async (self) => {
    const slow = currentCall().step('slow', () => tick(self.state.lines.length));
    await null;
    self.state.lines.push('beside');
    await slow;
    const { lines } = self.state;
    const branch = async (name: string, count: number) => {
      for (let i = 0; i < count; i++) lines.push(await currentCall().step(name, () => tick(name)));
    };
    await Promise.all([branch('a', 1), branch('b', 2)]);
    assert.equal(await currentCall().step('read', () => self.cursor && self.state.lines.length), 4);
  });
  assert.deepEqual((await read('k')).lines, ['beside', 'a', 'b', 'b']);
});

test('a step that nobody awaits stores nothing after its attempt, and leaves no unhandled rejection', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { carts, register } = scripted({});
  const [began, gate] = [new Gate(), new Gate()];
  let attempts = 0;
  const action = register(async () => {
    if (++attempts === 2) {
      gate.open();
      await tick();
      return currentCall().step('s', () => 'second');
    }
    void currentCall().step('s', () => {
      began.open();
      return gate.opened.then(() => 'first');
    });
    await began.opened;
    return fail();
  });
  const calling = carts.key('k').retried(action);
  await settle();
  t.mock.timers.tick(10_000);
  assert.equal(await calling, 'second');
});

test('a step that runs again finds its calls, also after a call with an idempotency key', async () => {
  const { cluster, carts, register, run, read } = scripted({ count: 0 });
  const add = register((self) => ++self.state.count);
  cluster.killWorkerAfterStep('s', { stored: false });
  await run('k', async () => {
    await currentCall().step('s', async () => {
      await carts.key('other', { idempotencyKey: 'a' }).run(add);
      await carts.key('other').run(add);
    });
    await carts.key('other').run(add);
  });
  assert.deepEqual(await read('other'), { count: 3 });
});

test('a retry continues a failed call without its stored step, also two keys deep', async () => {
  for (const [options, depth] of [
    [{ atMostOnce }, 1],
    [{ atMostOnce }, 2],
    [{}, 1],
    [{}, 2],
  ] as const) {
    const { carts, register } = scripted({});
    const failedRuns = new Set<unknown>();
    let [payments, attempts] = [0, 0];
    const pay = register(() =>
      currentCall()
        .step('pay', () => ++payments, options)
        .then(fail),
    );
    const forward = register(() => carts.key('payer').run(pay));
    const action = register(async () => {
      await carts
        .key('child')
        .run(depth === 1 ? pay : forward)
        .catch((error: CallError) => failedRuns.add(error.runId));
      if (++attempts === 1) fail();
    });
    await carts.key('k').retried(action);
    assert.deepEqual([payments, failedRuns.size], [1, 2]);
  }
});

test('a branch without a step can change the state through a reference that is older than a running step', async () => {
  const { run, read } = scripted({ lines: [] });
  const [began, changed] = [new Gate(), new Gate()];
  const pay = () => {
    began.open();
    return changed.opened;
  };
  await run('k', async (self) => {
    const add = async () => {
      self.state.lines.push(await began.opened.then(() => 'fetched'));
      changed.open();
    };
    await Promise.all([add(), currentCall().step('pay', pay, { atMostOnce })]);
  });
  assert.deepEqual(await read('k'), { lines: ['fetched'] });
});

test('a step that runs again finds its calls in any order, also in the same attempt', async () => {
  const { cluster, carts, register, run, read } = scripted({ count: 0 });
  const add = register((self) => ++self.state.count);
  const keys = ['a', 'b', 'b'];
  const callAll = async () => {
    for (const key of keys.reverse()) await carts.key(key).run(add);
  };
  cluster.killWorkerAfterStep('s', { stored: false });
  await run('k', () => currentCall().step('s', callAll));
  assert.deepEqual([await read('a'), await read('b')], [{ count: 1 }, { count: 2 }]);
  await run('k', () =>
    currentCall()
      .step('s', () => callAll().then(fail))
      .catch(() => currentCall().step('s', callAll, { retry: true })),
  );
  assert.deepEqual([await read('a'), await read('b')], [{ count: 2 }, { count: 4 }]);
});

test('work that has outlived its step can read the state, but cannot change the key', async () => {
  const { run, read } = scripted({ lines: [] });
  const afterStep = (work: Action) =>
    run('k', async (self) => {
      const gate = new Gate();
      let late: unknown;
      await currentCall().step('s', () => {
        late = gate.opened.then(() => work(self));
      });
      self.state.lines.push('method');
      gate.open();
      return late;
    });
  const changes: [Action, RegExp][] = [
    [(self) => self.state.lines.push('late'), /state\.lines/],
    [(self) => Object.assign(self, { state: { lines: [] } }), /'s' can't replace the state/],
    [(self) => self.timer('t').run(0), /'s' can't set a timer/],
    [(self) => self.cancelTimer('t'), /'s' can't cancel a timer/],
    [(self) => self.publish(1), /'s' can't publish/],
    [(self) => self.destroy(), /'s' can't destroy/],
  ];
  for (const [work, reason] of changes) await assert.rejects(afterStep(work), { code: 'limpet.bad_state', reason });
  assert.equal(await read('k'), undefined);
  assert.deepEqual(await afterStep((self) => self.state.lines), ['method']);
});

test('a method can change its key when work of an ended step wakes it, or a socket of that step calls back', async () => {
  const { run, read } = scripted({ lines: [] });
  await run('k', async (self) => {
    const change = (line: string) => {
      self.state.lines.push(line);
      self.publish(line);
    };
    const gate = new Gate();
    let [late, socket]: Loose[] = [];
    await currentCall().step('s', () => {
      late = gate.opened.then(() => tick());
      socket = new AsyncResource('Socket');
    });
    gate.open();
    await late.then(() => change('then'));
    change('await');
    socket.runInAsyncScope(() => change('callback'));
  });
  assert.deepEqual(await read('k'), { lines: ['then', 'await', 'callback'] });
});

test('errors for a promise and for an unknown option say what to pass', async () => {
  const loose = (...args: unknown[]) => scripted({}).run('k', () => (currentCall() as Loose).step(...args));
  await assert.rejects(loose('s', Promise.resolve('secret')), /argument is a promise; pass a function without calling/);
  await assert.rejects(loose('s', fail, { once: true }), /atMostOnce, retry/);
});

test('a failed method lets its payment run, but starts no new step', async () => {
  const { carts, register } = scripted({});
  const effects: string[] = [];
  let attempts = 0;
  const action = register(() => {
    const attempt = ++attempts;
    const order = async () => {
      for (const name of ['pay', 'ship']) {
        await currentCall().step(name, () => tick().then(() => effects.push(`${name} ${attempt}`)), { atMostOnce });
      }
    };
    return Promise.all([currentCall().step('mail', () => attempt > 1 || fail()), order()]).then(() => {});
  });
  await carts.key('k').retried(action);
  assert.deepEqual(effects, ['pay 1', 'ship 2']);
});

for (const options of [{}, { atMostOnce }]) {
  test(`a failed method waits 10 seconds for a step with the options ${JSON.stringify(options)}`, async (t) => {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    const { run } = scripted({});
    let hasFailed = false;
    const calling = run('k', () =>
      Promise.all([currentCall().step('s', () => new Gate().opened, options), currentCall().step('mail', fail)]),
    );
    const failing = assert.rejects(calling, { reason: 'no' }).then(() => {
      hasFailed = true;
    });
    for (const ms of [9999, 1]) {
      await settle();
      assert.equal(hasFailed, false);
      t.mock.timers.tick(ms);
    }
    await failing;
  });
}

test('a method that has returned waits 10 seconds for its step, and then logs one warning', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const warnings = captureWarnings(t);
  const calling = scripted({}).run('k', () => void currentCall().step('forgotten', () => new Gate().opened));
  for (const ms of [9999, 1]) {
    await settle();
    assert.deepEqual(warnings, []);
    t.mock.timers.tick(ms);
  }
  await calling;
  assert.match(warnings.join('\n'), /^.*step 'forgotten' is still running.*await the step$/);
});

test('a planned kill whose step never occurs is an error', async () => {
  const { cluster, run } = scripted({});
  cluster.killWorkerAfterStep('pya');
  await run('k', () => currentCall().step('pay', () => {}));
  await assert.rejects(cluster.stop(), /no step 'pya'/);
});
