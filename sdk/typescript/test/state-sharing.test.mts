// biome-ignore-all lint/suspicious/noAssignInExpressions: a list of expressions is the body of a method
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { type Action, captureWarnings, fail, type Loose, scripted } from './scripted.mjs';
import { Gate } from './support.mjs';

const refusal = { code: 'limpet.bad_state', reason: /state\.lines/ };
const add =
  (line: string): Action =>
  (self) =>
    self.state.lines.push(line);

const resets: Record<string, (self: Loose, initial: Loose) => unknown> = {
  'a spread': (self, initial) => (self.state = { ...initial }),
  'the object itself': (self, initial) => (self.state = initial),
  'a spread of the state': (self, initial) => (self.state = { ...self.state, lines: initial.lines }),
  'a field': (self, initial) => (self.state.lines = initial.lines),
  'Object.assign': (self, initial) => Object.assign(self.state, initial),
};
const options: Record<string, (initial: object) => unknown> = {
  'the same defaults': (initial) => initial,
  'equal defaults': (initial) => structuredClone(initial),
  'a schema': () => z.object({ lines: z.array(z.string()).default([]) }),
};

for (const [resetName, reset] of Object.entries(resets)) {
  for (const [optionName, optionOf] of Object.entries(options)) {
    const title = `a reset by ${resetName}, with ${optionName}`;
    const setUp = () => {
      const initial = { lines: [] };
      const cluster = scripted(optionOf(initial));
      const linesOf = (...keys: string[]) => Promise.all(keys.map(async (key) => (await cluster.read(key))?.lines));
      return { ...cluster, initial, linesOf, clear: (self: Loose) => reset(self, initial) };
    };

    test(`${title}: overlapping calls keep their own lines`, async () => {
      const { run, clear, linesOf, initial, cluster } = setUp();
      for (const key of ['ann', 'bob']) await run(key, clear);
      await run('ann', add('a1'));
      const [started, gate] = [new Gate(), new Gate()];
      const slow = run('ann', (self) => [add('a2')(self), started.open(), gate.opened].at(-1));
      await started.opened;
      await run('bob', add('b'));
      await assert.rejects(
        run('bob', (self) => [clear(self), add('x')(self), fail()]),
        { reason: 'no' },
      );
      await run('cat', (self) => [clear(self), add('c')(self)]);
      gate.open();
      await slow;
      assert.deepEqual(await linesOf('ann', 'bob', 'cat'), [['a1', 'a2'], ['b'], ['c']]);
      assert.deepEqual([initial, cluster.errors], [{ lines: [] }, []]);
    });

    test(`${title}: a later key never gets the lines of the first`, async () => {
      for (const order of ['later call', 'same call', 'released']) {
        const { run, clear, linesOf, carts, cluster } = setUp();
        // During the first call, a constant can't be told from a new object that a variable of the method holds.
        const isRecognized = optionName === 'the same defaults' || order !== 'same call';
        if (order === 'same call') await run('ann', (self) => [clear(self), add('a')(self)]);
        else for (const action of [clear, add('a')]) await run('ann', action);
        if (order === 'released') await cluster.release(carts, 'ann');
        const bob = run('bob', (self) => [clear(self), add('b')(self)]);
        await (isRecognized ? bob : assert.rejects(bob, refusal));
        await run('ann', add('a2'));
        assert.deepEqual(await linesOf('ann', 'bob'), [['a', 'a2'], isRecognized ? ['b'] : undefined]);
        await (isRecognized ? run('ann', clear) : assert.rejects(run('ann', clear), refusal));
        assert.deepEqual(await linesOf('ann'), [isRecognized ? [] : ['a', 'a2']]);
      }
    });

    test(`${title}: a failed call leaves the constant unchanged`, async () => {
      const { run, clear, linesOf } = setUp();
      await assert.rejects(
        run('ann', (self) => [clear(self), add('a')(self), fail()]),
        { reason: 'no' },
      );
      await run('bob', (self) => [clear(self), add('b')(self)]);
      assert.deepEqual(await linesOf('bob'), [['b']]);
    });
  }
}

test('keys of two classes get their own copies of a nested constant', async () => {
  const template = Object.freeze({ tags: ['new'], bytes: Buffer.from([0]), more: { note: undefined } });
  const classes = [scripted({ lines: [] }), scripted({ lines: [] })];
  for (const { run } of classes) await run('k', (self) => self.state.lines.push(template));
  for (const [index, { run, read }] of classes.entries()) {
    await run('k', ({ state }) => [state.lines[0].tags.push(index), state.lines[0].bytes[0]++]);
    assert.deepEqual(await read('k'), { lines: [{ tags: ['new', index], bytes: Buffer.from([1]), more: {} }] });
  }
  assert.deepEqual([template.tags, template.bytes[0]], [['new'], 0]);
});

test('a write through a reference to a shared object fails, and reaches no key', async () => {
  const { run, read } = scripted({ lines: [] });
  const shared = ['start'];
  for (const key of ['ann', 'bob']) await run(key, (self) => (self.state.lines = shared));
  await assert.rejects(
    run('bob', () => shared.push('b')),
    refusal,
  );
  await assert.rejects(
    run('cat', (self) => (self.state.lines = shared)),
    refusal,
  );
  for (const key of ['ann', 'bob']) {
    await run(key, add(key));
    assert.deepEqual(await read(key), { lines: ['start', key] });
  }
});

test("a running call doesn't store a line that another key has written into its list", async () => {
  const { run } = scripted({ lines: [] });
  const shared: string[] = [];
  await run('ann', (self) => (self.state.lines = shared));
  const intrude = () => run('bob', ({ state }) => [Object.assign(state, { lines: shared }), state.lines.push('b')]);
  await assert.rejects(
    run('ann', () => assert.rejects(intrude(), refusal)),
    refusal,
  );
  assert.deepEqual(await run('ann', (self) => self.state.lines), []);
});

test('discarding a stray change leaves an object of the program alone', async () => {
  const { run, cluster } = scripted({ lines: [] });
  const prices = [1];
  await run('ann', (self) => (self.state.lines = prices));
  prices.push(2);
  assert.deepEqual([await run('ann', (self) => self.state.lines), prices, cluster.errors.length], [[1], [1, 2], 1]);
});

test('keys take a product that the program has updated, but not one that a key has changed', async () => {
  const { run, read } = scripted({ lines: [] });
  const [lamp, rug] = [{ price: 0 }, { price: 0 }];
  for (const key of ['ann', 'bob', 'cat', 'ann']) {
    lamp.price++;
    await run(key, (self) => self.state.lines.push(lamp));
  }
  assert.deepEqual(await read('ann'), { lines: [{ price: 1 }, { price: 4 }] });
  assert.deepEqual(await read('cat'), { lines: [{ price: 3 }] });
  await run('dan', (self) => self.state.lines.push(rug));
  await run('dan', (self) => self.state.lines[0].price--);
  await assert.rejects(
    run('eve', (self) => self.state.lines.push(rug)),
    refusal,
  );
});

const references: Record<string, (self: Loose, holder: Loose) => unknown> = {
  'after a reset': (self, holder) => [(self.state = { lines: [] }), (holder.lines = self.state.lines)],
  'before a reset': (self, holder) => [(holder.lines = []), (self.state = { lines: holder.lines })],
  'in an assignment': (self, holder) => (holder.lines = self.state.lines = []),
};
for (const [name, take] of Object.entries(references)) {
  for (const where of ['field', 'closure']) {
    test(`a reference that a ${where} has got ${name} stays valid`, async () => {
      const { run, read, cluster } = scripted({ lines: [] });
      const closure = {};
      const holderOf = (self: Loose): Loose => (where === 'field' ? self : closure);
      await run('k', (self) => take(self, holderOf(self)));
      await assert.rejects(run('k', (self) => [holderOf(self).lines.push('x'), fail()]));
      await run('k', (self) => [add('a')(self), holderOf(self).lines.push('b'), add('c')(self)]);
      await assert.rejects(run('k', (self) => [holderOf(self).lines.push('x'), fail()]));
      assert.deepEqual(await run('k', (self) => holderOf(self).lines), ['a', 'b', 'c']);
      assert.deepEqual([await read('k'), cluster.errors], [{ lines: ['a', 'b', 'c'] }, []]);
    });
  }
}

test('a method can fill a new state after assigning it', async () => {
  const { run, read } = scripted({ lines: [], count: 0 });
  await run('k', (self) => {
    const next: Loose = { lines: [], count: 0 };
    self.state = next;
    for (const line of ['a', 'b']) {
      next.lines.push(line);
      next.count++;
      self.state.lines.push('-');
    }
  });
  assert.deepEqual(await read('k'), { lines: ['a', '-', 'b', '-'], count: 2 });
  const next = { lines: [], count: 0 };
  await run('k', (self) => [(self.state = next), self.state.count++, next.count++]);
  assert.deepEqual(await read('k'), { lines: [], count: 2 });
});

test('a field with a reference follows when its key gets a copy of a constant', async () => {
  const { run, read } = scripted({ lines: [] });
  const empty: string[] = [];
  for (const key of ['ann', 'bob'])
    await run(key, (self) => [(self.state.lines = empty), (self.lines = self.state.lines)]);
  for (const key of ['ann', 'bob']) {
    await run(key, (self) => self.lines.push(key));
    assert.deepEqual(await read(key), { lines: [key] });
  }
});

test("a method's variables stay a part of the state that it has assigned", async () => {
  const { run, read } = scripted({ lines: [], count: 0 });
  const result = await run('k', (self) => {
    const next = { lines: [], count: 1 };
    self.state = next;
    self.state.lines.push('a', 'b');
    next.lines.shift();
    self.state.count++;
    next.count++;
    return next;
  });
  for (const state of [result, await read('k')]) assert.deepEqual(state, { lines: ['b'], count: 3 });
});

test('a constant is copied after a method has reset a part of the state, once or often', async () => {
  for (const times of [1, 100]) {
    const initial = { lines: [], count: 0 };
    const { run, read } = scripted(structuredClone(initial));
    await run('k', (self) => {
      for (let count = 1; count <= times; count++) self.state = { ...initial, count };
    });
    await run('k', add('a'));
    assert.deepEqual([await read('k'), initial.lines], [{ lines: ['a'], count: times }, []]);
  }
});

test('a private field and a helper object see the state that a reset has made of them', async () => {
  abstract class Queue extends Stored<{ lines: string[] }> {
    add(line: string) {
      this.state.lines.push(line);
    }
  }
  class WithPrivateField extends Queue {
    #lines: string[] = [];
    reset() {
      this.#lines = [];
      this._assign(this.#lines);
    }
    _assign(lines: string[] = []) {
      this.state = { lines };
    }
    take() {
      return this.#lines.shift();
    }
  }
  class WithHelper extends Queue {
    helper = { lines: [] as string[] };
    reset() {
      this.state = { lines: this.helper.lines };
    }
    take() {
      return this.helper.lines.shift();
    }
  }
  for (const type of [WithPrivateField, WithHelper]) {
    const app = new App();
    const queues = app.stateful(type as typeof WithHelper, { state: { lines: [] } });
    new FakeCluster(app);
    await queues.key('k').reset();
    for (const line of ['a', 'b']) await queues.key('k').add(line);
    assert.deepEqual([await queues.key('k').take(), await queues.readState('k')], ['a', { lines: ['b'] }]);
  }
});

test('each key finds a constant that its method has just put into the state', async () => {
  const { run } = scripted({ lines: [], plan: { name: 'free' } });
  const [lamp, pro] = [{ tags: [] }, { name: 'pro' }];
  for (const key of ['ann', 'bob', 'cat']) {
    const found = await run(key, (self) => {
      self.state.lines.push(lamp);
      self.state.plan = pro;
      return [self.state.lines.indexOf(lamp), self.state.plan === pro];
    });
    assert.deepEqual(found, [0, true]);
  }
  await run('cat', ({ state }) => state.lines[0].tags.push('c'));
  assert.deepEqual(lamp, { tags: [] });
});

test('a change of a borrowed constant fails its call, and each call that takes the constant meanwhile', async () => {
  const { run } = scripted({ lines: [] });
  const lamp = { offer: { price: 1 } };
  const take: Action = (self) => self.state.lines.push(lamp);
  await run('ann', take);
  const bob = run('bob', async (self) => {
    take(self);
    self.state.lines[0].offer.price = 0;
    await assert.rejects(run('cat', take), refusal);
  });
  await assert.rejects(bob, refusal);
  assert.deepEqual(await run('ann', (self) => self.state.lines), [{ offer: { price: 1 } }]);
});

test('a constant that the first key has filled unseen causes a warning for the next key', async (t) => {
  const warnings = captureWarnings(t);
  const { run } = scripted({ lines: [] });
  const [filled, empty] = [[], []];
  for (const key of ['ann', 'bob']) await run(key, ({ state }) => (state.lines = empty));
  await run('ann', ({ state }) => [(state.lines = filled), state.lines.push('a')]);
  assert.deepEqual(warnings, []);
  await run('bob', ({ state }) => (state.lines = filled));
  assert.match(warnings.join(), /state\.lines of Cart .bob./);
});

test('a reset is copied although the instance has other objects', async () => {
  const initial = { lines: [] };
  const { run, read } = scripted({ lines: [] }, (self) => (self.client = { started: new Date(), send() {} }));
  for (const key of ['ann', 'ann', 'bob']) {
    await run(key, (self) => (self.state = { ...initial }));
    await run(key, add(key));
    assert.deepEqual([await read(key), initial], [{ lines: [key] }, { lines: [] }]);
  }
});

test('a variable that load maintains follows a new list', async () => {
  let lines: string[] = [];
  const remember: Action = (self) => (lines = self.state.lines);
  const { run } = scripted({ lines: [] }, remember);
  await run('k', (self) => [(self.state.lines = []), remember(self)]);
  await run('k', add('a'));
  assert.deepEqual(lines, ['a']);
});

test('a field follows the copy of a borrowed constant', async () => {
  const { run, read } = scripted({ plan: null });
  const pro = { seats: 5 };
  for (const key of ['ann', 'bob']) await run(key, (self) => [(self.state.plan = pro), (self.plan = self.state.plan)]);
  await run('bob', (self) => self.plan.seats++);
  assert.deepEqual([await read('bob'), pro], [{ plan: { seats: 6 } }, { seats: 5 }]);
});

test('a reset is copied although other methods use a private field', async () => {
  const initial = { lines: [] };
  class Cart extends Stored<{ lines: string[] }> {
    readonly #seen = new Set<string>();
    clear() {
      this.state = { ...initial };
    }
    add(line: string) {
      this.#seen.add(line);
      return this.state.lines.push(line);
    }
  }
  const app = new App();
  const carts = app.stateful(Cart, { state: { lines: [] } });
  new FakeCluster(app);
  for (const key of ['ann', 'ann', 'bob']) {
    await carts.key(key).clear();
    assert.equal(await carts.key(key).add(key), 1);
  }
});

for (const start of [[], ['a']]) {
  const setUp = () => {
    const plan = { features: [...start] };
    const cluster = scripted({ lines: [], plan: { features: [] } });
    const take = (key: string) => cluster.run(key, (self) => (self.state.plan = { ...plan }).features);
    return { ...cluster, plan, take };
  };
  const situations: Record<string, (keys: ReturnType<typeof setUp>) => unknown> = {
    has: () => {},
    'has removed': ({ run }) => run('ann', (self) => (self.state.plan = { features: ['own'] })),
    'has left with': ({ cluster, carts }) => cluster.release(carts, 'ann'),
  };
  for (const [situation, prepare] of Object.entries(situations)) {
    const title = `a list with ${start.length} items changes after a key ${situation} it`;

    test(`${title}: that key and the next get the new value`, async () => {
      const keys = setUp();
      await keys.take('ann');
      await prepare(keys);
      keys.plan.features.push('b');
      for (const key of ['ann', 'bob', 'ann']) assert.deepEqual(await keys.take(key), [...start, 'b']);
    });

    test(`${title}: another key takes it during a later call of that key`, async () => {
      const keys = setUp();
      await keys.take('ann');
      await prepare(keys);
      keys.plan.features.push('b');
      assert.deepEqual(await keys.run('ann', () => keys.take('bob')), [...start, 'b']);
    });
  }
}

test('a part of the defaults that the program has changed can be assigned', async () => {
  const free = { features: ['a'] };
  const { run } = scripted({ plan: free });
  free.features.push('b');
  assert.deepEqual(await run('ann', (self) => (self.state.plan = { ...free })), { features: ['a', 'b'] });
});

test('a program that loads equal data again is no reason to blame a key', async () => {
  const { run } = scripted({ lines: [] });
  const lamp = { tags: ['new'] };
  await run('ann', (self) => self.state.lines.push(lamp));
  lamp.tags = ['new'];
  await run('ann', () => {});
  assert.deepEqual(await run('bob', (self) => (self.state.lines = [lamp])), [{ tags: ['new'] }]);
});

test('a key that has surely changed an object keeps the blame, even if it removes the object and leaves', async () => {
  const { run, cluster, carts } = scripted({ lines: [] });
  const shared = ['start'];
  await run('ann', (self) => (self.state.lines = shared));
  await run('ann', (self) => [add('a')(self), (self.state.lines = [])]);
  await cluster.release(carts, 'ann');
  shared.push('more');
  await assert.rejects(
    run('bob', (self) => (self.state.lines = shared)),
    { ...refusal, reason: /state\.lines.*method.*other code/ },
  );
});

test('a change that no key is known to have made causes a warning', async (t) => {
  const warnings = captureWarnings(t);
  const { run } = scripted({ lines: [] });
  const empty: string[] = [];
  await run('ann', (self) => (self.state.lines = empty));
  await run('bob', ({ state }) => [(state.lines = empty), state.lines.push('b')]);
  assert.match(warnings.join(), /state\.lines of Cart .bob./);
});

test('an entry that has changed during a waiting method causes a warning after its key has left', async (t) => {
  const warnings = captureWarnings(t);
  const { run, cluster, carts } = scripted({ lines: [] });
  const template = { owner: '' };
  await run('ann', (self) => self.state.lines.push(template));
  await run('ann', async (self) => (self.state.lines[0].owner = 'ann'));
  await cluster.release(carts, 'ann');
  await run('bob', (self) => self.state.lines.push(template));
  assert.match(warnings.join(), /state\.lines\.0 of Cart .bob./);
});
