// A program for release 0.3.0, which uses only public names. It must work with every later release, so never change it.
// It uses the members and options that this release has added. released-0.3.0.types.mts has the types.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { after, before, beforeEach, describe, test } from 'node:test';
import {
  App,
  AppError,
  currentCallId,
  currentUser,
  NonRetryableError,
  RetryAfterError,
  StepInterrupted,
  Stored,
  StoredList,
  step,
  stepId,
} from 'limpet';
import { connect, LimpetError } from 'limpet/browser';
import { DevCluster, FakeCluster } from 'limpet/testing';
import { z } from 'zod';

const message = z.object({ text: z.string(), likes: z.number().default(0) });

class Chat extends Stored<{ title: string }> {
  messages = new StoredList<z.infer<typeof message>>();
  numbers = new StoredList<number>();

  say(text: string) {
    this.messages.append({ text, likes: 0 });
    this.publish({ text, user: currentUser() ?? null });
    if (text === 'rude') throw new AppError('too_rude', 'be polite');
    return this.messages.length;
  }
  count(end: number) {
    this.numbers.clear();
    this.numbers.extend(Array(end).keys());
    this.numbers.append(end);
    return this.numbers.read(1, 2);
  }
  async total() {
    let sum = 0;
    for await (const number of this.numbers) sum += number;
    return sum;
  }
  async recent() {
    return { texts: (await this.messages.last(2)).map(({ text }) => text), cursor: this.cursor };
  }
  mirror(picture: Uint8Array) {
    return Uint8Array.from(picture).reverse();
  }
}

/** The name and the ID of each side effect. */
const effects: [string, string][] = [];
const idsOf = (name: string) => effects.filter(([effect]) => effect === name).map(([, id]) => id);

async function askModel(text: string) {
  effects.push(['plan', stepId()]);
  return text.length;
}

function pay(amount: number) {
  effects.push(['pay', stepId()]);
  return { amount };
}

class Order extends Stored<{ paid: number }> {
  async refund(text: string) {
    const amount = await step('plan', () => askModel(text));
    try {
      this.state.paid = (await step('pay', () => pay(amount), { atMostOnce: true })).amount;
    } catch (error) {
      if (error instanceof StepInterrupted) return `${error.stepName} ${error.stepId}`;
      throw error;
    }
    return 'paid';
  }
  async split() {
    const receipts = await Promise.all([step('first', () => pay(1)), step('second', () => pay(3))]);
    for (const amount of [4, 5]) receipts.push(await step('again', () => pay(amount)));
    assert.equal(await step('nothing', () => {}), null);
    effects.push(['split', currentCallId()]);
    if (idsOf('split').length === 1) throw new Error('try again');
    return receipts.map(({ amount }) => amount);
  }
  async twice() {
    for (const amount of [1, 2]) await step('pay', () => pay(amount), { atMostOnce: true });
  }
  subscribe() {
    this.timer('renewal').renew();
  }
  async renew() {
    const { amount } = await step('pay', () => pay(7));
    effects.push(['renew', currentCallId()]);
    if (idsOf('renew').length === 1) throw new RetryAfterError('later', { after: '1s' });
    this.publish(amount);
  }
}

function declareClasses() {
  const app = new App();
  const chats = app.stateful(Chat, {
    name: 'v3-chat',
    state: { title: '' },
    lists: { messages: message },
    methods: { recent: { shared: true } },
  });
  const orders = app.stateful(Order, { name: 'v3-order', state: { paid: 0 }, methods: { split: { retries: 1 } } });
  return { app, chats, orders };
}

type Classes = ReturnType<typeof declareClasses>;

async function useLists({ chats }: Classes) {
  const chat = chats.key('lists');
  const empty = await chats.readList('lists', 'messages');
  assert.deepEqual([empty.items, empty.length, empty.generation], [[], 0, '']);
  assert.deepEqual([await chat.say('one'), await chat.say('two'), await chat.say('three')], [1, 2, 3]);
  await assert.rejects(chat.say('rude'), { code: 'too_rude' });
  assert.deepEqual((await chat.recent()).texts, ['two', 'three']);
  const page = await chats.readList('lists', 'messages', { start: 1, limit: 1 });
  assert.deepEqual([page.items, page.length], [[{ text: 'two', likes: 0 }], 3]);

  assert.deepEqual([await chat.count(3), await chat.total()], [[1, 2], 6]);
  const older = await chats.readList('lists', 'numbers', { start: 2 });
  assert.deepEqual(await chat.count(1), [1]);
  const newer = await chats.readList('lists', 'numbers');
  assert.deepEqual([older.items, newer.items, older.generation === newer.generation], [[2, 3], [0, 1], false]);
}

async function useDeletions({ chats }: Classes) {
  await chats.key(7).say('hello');
  assert.deepEqual([await chats.deleteKey(7), await chats.deleteKey('7')], [true, false]);
  assert.equal((await chats.readList(7, 'messages')).length, 0);
  assert.equal(await chats.key(7).say('again'), 1);
}

async function useSteps({ orders }: Classes) {
  const order = orders.key('steps');
  const call = await order.split.start();
  assert.deepEqual(await call.result(), [1, 3, 4, 5]);
  assert.deepEqual([idsOf('pay').length, new Set(idsOf('pay')).size, idsOf('split')], [4, 4, [call.runId, call.runId]]);
  assert.equal(await order.refund('lamp'), 'paid');
  assert.deepEqual(await orders.readState('steps'), { paid: 4 });
}

function checkRenewal() {
  assert.deepEqual([idsOf('pay').length, idsOf('renew').length, new Set(idsOf('renew')).size], [1, 2, 1]);
}

function forgetEffects() {
  effects.length = 0;
}

test('the published package has the entry points of 0.3.0', () => {
  const require = createRequire(new URL('../../../package.json', import.meta.url));
  const added = { currentCallId, StepInterrupted, StoredList, step, stepId };
  for (const [name, value] of Object.entries(added)) assert.equal(require('limpet')[name], value, name);
  const error = new StepInterrupted('pay', 'id');
  assert.deepEqual([error.stepName, error.stepId, error.code], ['pay', 'id', 'limpet.step_interrupted']);
  assert.ok(error instanceof NonRetryableError);
});

describe('a program for 0.3.0 works with a FakeCluster', () => {
  beforeEach(forgetEffects);

  for (const use of [useLists, useDeletions, useSteps]) {
    test(use.name, async (t) => {
      const classes = declareClasses();
      const cluster = new FakeCluster(classes.app);
      t.after(() => cluster.stop());
      await use(classes);
    });
  }

  test('the tries of a timer share their steps and their ID', async (t) => {
    const { app, orders } = declareClasses();
    const cluster = new FakeCluster(app);
    t.after(() => cluster.stop());
    await orders.key('k').subscribe();
    await cluster.advance('1m');
    checkRenewal();
  });

  test('workers die after steps', async (t) => {
    const { app, orders } = declareClasses();
    const cluster = new FakeCluster(app);
    t.after(() => cluster.stop());
    const order = orders.key('k');
    cluster.killWorkerAfterStep();
    assert.deepEqual([await order.refund('lamp'), idsOf('plan').length, idsOf('pay').length], ['paid', 1, 1]);

    forgetEffects();
    cluster.killWorkerAfterStep('plan', { stored: false });
    assert.deepEqual([await order.refund('lamp'), idsOf('plan').length, new Set(idsOf('plan')).size], ['paid', 2, 1]);

    forgetEffects();
    cluster.killWorkerAfterStep('pay', { stored: false });
    assert.equal(await order.refund('lamp'), `pay ${idsOf('pay')}`);

    forgetEffects();
    cluster.killWorkerAfterStep('pay', { count: 2, stored: false });
    await assert.rejects(order.twice(), { code: 'limpet.step_interrupted' });
    assert.equal(effects.length, 2);
  });
});

describe('a program for 0.3.0 works with a DevCluster', { timeout: 200_000 }, () => {
  const classes = declareClasses();
  const { app, chats, orders } = classes;
  let cluster: DevCluster;

  before(async () => {
    cluster = await DevCluster.start();
    await cluster.startWorker(app);
  });
  after(() => cluster.stop());
  beforeEach(forgetEffects);

  for (const use of [useLists, useDeletions, useSteps]) test(use.name, () => use(classes));

  test('the tries of a timer share their steps and their ID', async (t) => {
    const updates = await orders.watch('timer');
    t.after(() => updates.close());
    await orders.key('timer').subscribe();
    assert.equal((await updates.next()).value.value, 7);
    checkRenewal();
  });

  test('a page shows a list, watches its key, and sends binary data', async (t) => {
    const methods = ['say', 'recent', 'mirror'] as const;
    const page = connect(() => chats.createTicket('page', { user: 'ada', methods, watch: true }));
    await page.call('say', 'before');
    let shown: string[] = [];
    const event = await new Promise((onEvent, onError) => {
      const load = async () => {
        const { texts, cursor } = await page.call<{ texts: string[]; cursor: string }>('recent');
        shown = texts;
        return cursor;
      };
      const watcher = page.watch({ load, onEvent, onError });
      t.after(() => watcher.close());
      watcher.ready.then(() => page.call('say', 'hello')).catch(onError);
    });
    assert.deepEqual([shown, event], [['before'], { text: 'hello', user: 'ada' }]);
    assert.deepEqual(await page.call('mirror', new Uint8Array([0, 255])), new Uint8Array([255, 0]));
  });

  test('a page learns that its call waits for a worker', async (t) => {
    const other = new App();
    const absent = other.stateful(Order, { name: 'v3-absent', state: { paid: 0 } });
    await (await cluster.startWorker(other)).stop();
    const page = connect(() => absent.createTicket('k', { user: 'ada', methods: ['refund'], watch: true }));
    const problem = await new Promise((resolve, onError) => {
      const load = ({ signal }: { signal: AbortSignal }) => page.call<string>('refund', 'lamp', { signal });
      const watcher = page.watch({ load, onStatus: (status) => status && resolve(status), onError });
      watcher.ready.catch(() => {});
      t.after(() => watcher.close());
    });
    assert.ok(problem instanceof LimpetError);
    assert.equal(problem.code, 'limpet.no_worker');
  });
});
