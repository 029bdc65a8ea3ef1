// Tests the manual's recipes at their failures. tests/documents runs the commands of their pages on a real node.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { type App, CallError, ClusterError, currentCall, log } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import * as deletion from '../examples/recipes/delete-user.mjs';
import * as listing from '../examples/recipes/list-conversations.mjs';
import * as history from '../examples/recipes/long-history.mjs';
import * as outbox from '../examples/recipes/outbox.mjs';
import * as payment from '../examples/recipes/pay-once.mjs';
import * as presence from '../examples/recipes/presence.mjs';
import * as renaming from '../examples/recipes/rename-field.mjs';
import * as approval from '../examples/recipes/wait-for-approval.mjs';

function startCluster(t: TestContext, { app }: { app: App }) {
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  return cluster;
}

const statusesByFault = {
  none: 'paid',
  'kill after the step': 'paid',
  'kill in the step': 'unknown',
  error: 'unknown',
};
for (const [fault, status] of Object.entries(statusesByFault)) {
  test(`an order is charged once, with the fault: ${fault}`, async (t) => {
    const cluster = startCluster(t, payment);
    const charges: string[] = [];
    const logError = t.mock.method(log, 'error', () => {});
    t.mock.method(console, 'log', (line: string) => {
      charges.push(line);
      if (fault === 'error') throw new Error('no answer');
    });
    if (fault.startsWith('kill')) cluster.killWorkerAfterStep('bank', { stored: fault === 'kill after the step' });
    const order = payment.orders.key('17');
    assert.equal(await order.pay(4000), 'paying');
    await cluster.advance('1h');
    assert.equal(await order.pay(4000), status);
    await assert.rejects(order.charge(4000), ClusterError);
    // In the fake, the method of a killed worker continues in this process, and catches the end of its attempt.
    const lines = logError.mock.calls.map((call) => `${call.arguments}`).filter((line) => !line.includes('was killed'));
    const reports = lines.filter((line) => line.startsWith('ask the bank about the order 17'));
    assert.equal(reports.length, status === 'unknown' ? 1 : 0);
    await cluster.advance('1h');
    assert.deepEqual(charges, ['charging 4000 cents for 17']);
    assert.deepEqual(cluster.timers(payment.orders, '17'), {});
  });
}

for (const [delay, status] of Object.entries({ '71h59m59s': 'approved', '72h': 'declined' })) {
  test(`a refund that is approved after ${delay} is ${status}`, async (t) => {
    const cluster = startCluster(t, approval);
    const refund = approval.refunds.key('17');
    assert.equal(await refund.ask(4000), 'waiting');
    await assert.rejects(refund.decide('no' as never), { code: 'limpet.bad_argument' });
    cluster.killWorker();
    await cluster.advance(delay);
    assert.equal(await refund.decide(true), status);
    assert.equal(await refund.decide(false), status);
    assert.deepEqual(cluster.timers(approval.refunds, '17'), {});
  });
}

test('wishes arrive once and in order, although the answers are lost', async (t) => {
  const cluster = startCluster(t, outbox);
  const warehouse = outbox.warehouses.key('main');
  const batches: number[] = [];
  const receive = async (wishes: Parameters<typeof warehouse.receive>[0]) => {
    await warehouse.receive(wishes);
    if (batches.push(wishes.length) <= 2) throw new Error('no answer');
  };
  t.mock.method(outbox.warehouses, 'key', () => ({ receive }));
  const items = Array.from({ length: 150 }, (_, n) => (n % 3 === 1 ? 'rug' : 'lamp'));
  await outbox.customers.key('ada').buy('lamp');
  await cluster.advance('1ms');
  // These calls leave the timer alone, so it still waits for its second try.
  for (const item of items.slice(1)) await outbox.customers.key('ada').buy(item);
  await cluster.advance('1m');
  assert.deepEqual(batches, [1, 100, 100, 50]);
  assert.deepEqual(await warehouse.show(), items);
  assert.deepEqual(cluster.timers(outbox.customers, 'ada'), {});
});

test('wishes are sent again if the outcome of their call is gone', async (t) => {
  const cluster = startCluster(t, outbox);
  const warehouse = outbox.warehouses.key('main');
  let firstTimer: string | undefined;
  const receive = async (wishes: Parameters<typeof warehouse.receive>[0]) => {
    firstTimer ??= currentCall().id;
    if (currentCall().id === firstTimer) throw new CallError('run', 'FAILED', 'it is gone', 'limpet.not_recorded');
    await warehouse.receive(wishes);
  };
  t.mock.method(outbox.warehouses, 'key', () => ({ receive }));
  await outbox.customers.key('ada').buy('lamp');
  await cluster.advance('1m');
  assert.deepEqual(await warehouse.show(), ['lamp']);
  assert.deepEqual(cluster.timers(outbox.customers, 'ada'), {});
});

test('the wishes of a deleted and reused key arrive', async (t) => {
  const cluster = startCluster(t, outbox);
  for (const item of ['lamp', 'rug']) {
    assert.equal(await outbox.customers.key('ada').buy(item), 1);
    await cluster.advance('1ms');
    await outbox.customers.deleteKey('ada');
  }
  assert.deepEqual(await outbox.warehouses.key('main').show(), ['lamp', 'rug']);
});

test('a history is longer than a state, and has each message once', async (t) => {
  startCluster(t, history).killWorkerAfterStep('model');
  const assistant = history.assistants.key('ada');
  const texts = Array.from({ length: 60 }, (_, n) => `${n} ${'x'.repeat(9_990)}`);
  for (const text of texts) await assistant.say(text);
  const stored = (await Promise.all([0, 50, 100].map((start) => assistant.page(start)))).flat().map(({ text }) => text);
  const want = texts.flatMap((text) => [text, `You said ${text}`]);
  assert.deepEqual(stored, want);
});

test('a list has only the threads of its user', async (t) => {
  startCluster(t, listing);
  const want = Array.from({ length: 25 }, (_, n) => ({ key: `ada:${n + 10}`, title: `topic ${n}` }));
  for (const { key, title } of [...want, { key: 'adam:1', title: 'secret' }]) await listing.threads.key(key).say(title);
  assert.deepEqual(await listing.listThreads('ada'), want.slice(0, 20));
  assert.deepEqual(await listing.listThreads('ada', 'ada:29'), want.slice(20));
});

test('a renamed field keeps its value', async (t) => {
  const cluster = startCluster(t, renaming);
  await cluster.setState(renaming.profiles, 'ada', { name: 'Ada' });
  const profile = renaming.profiles.key('ada');
  assert.equal(await profile.greet(), 'Hello, Ada');
  await profile.rename('');
  cluster.killWorker();
  assert.equal(await profile.greet(), 'Hello, ');
});

test('a deletion removes all keys of one user', async (t) => {
  startCluster(t, deletion);
  const keys = [...Array.from({ length: 101 }, (_, n) => `ada:${n}`), 'adam:1'];
  for (const key of keys) await deletion.diaries.key(key).write('secret');
  t.mock.method(Date, 'now', () => Date.parse('2027-03-01T12:00Z'));
  assert.deepEqual(await deletion.deleteUser('ada'), new Date('2027-03-09T12:00Z'));
  assert.deepEqual(await deletion.diaries.listKeys(), ['adam:1']);
  assert.deepEqual((await deletion.diaries.readList('ada:0', 'entries')).items, []);
  assert.throws(() => deletion.keyOf('ada:7', '1'), /colon/);
});

test('a silent user leaves at the second sweep', async (t) => {
  const cluster = startCluster(t, presence);
  const updates = await presence.lobbies.watch('main');
  const here = (user: string) => cluster.asUser(user, presence.lobbies, 'main').here();
  await here('ada');
  await here('bob');
  for (const pause of ['20s', '20s', '19s']) {
    await cluster.advance(pause);
    assert.deepEqual(await here('ada'), ['ada', 'bob']);
  }
  cluster.killWorker();
  await cluster.advance('1s');
  assert.deepEqual((await presence.lobbies.readState('main'))?.present, ['ada']);
  await cluster.advance('30s');
  assert.deepEqual(cluster.timers(presence.lobbies, 'main'), {});
  const events: unknown[] = [];
  for await (const update of updates) if (events.push(update.kind === 'event' && update.value) === 4) break;
  assert.deepEqual(events, [['ada'], ['ada', 'bob'], ['ada'], []]);
});
