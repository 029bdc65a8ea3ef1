import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { registrationOf } from '../dist/cluster/workflows.js';
import { Instances } from '../dist/instances/instances.js';
import type { Loose } from './scripted.mjs';

class Order extends Stored<{ charged: number[] }> {
  pay(cents: number) {
    this.timer('charge').charge(cents);
  }
  payAtOnce(cents: number) {
    this.charge(cents);
  }
  charge(cents: number) {
    this.state.charged.push(cents);
  }
}

function declare() {
  const app = new App();
  const orders = app.stateful(Order, { state: { charged: [] }, methods: { charge: { timerOnly: true } } });
  const definition = (app as Loose).definitions[0];
  return { app, orders, definition, charge: definition.methods.at(-1) };
}

const words = /only the timers of its key can call this method/;

test('only timers and the code of its class can call a method with timerOnly', async () => {
  const { app, orders } = declare();
  const cluster = new FakeCluster(app);
  const refusal = { name: 'ClusterError', status: 400, message: words };
  await assert.rejects(orders.key('k').charge(1), refusal);
  await assert.rejects(orders.key('k', { idempotencyKey: 'a' }).charge.start(1), refusal);
  await assert.rejects(cluster.asUser('ann', orders, 'k').charge(1), refusal);
  await orders.key('k').pay(4000);
  await cluster.advance('0s');
  await orders.key('k').payAtOnce(5);
  assert.deepEqual(await orders.readState('k'), { charged: [4000, 5] });
});

test('a worker fails a call with timerOnly that no timer has started, before it loads the key', async () => {
  const { definition, charge } = declare();
  const instances = new Instances(definition, console, async () => []);
  const calling = instances.call(charge, { input: 1 }, { key: 'k', fence: 1, runId: 'run' } as Loose);
  await assert.rejects(calling, { name: 'NonRetryableError', message: words });
  assert.equal(instances.size, 0);
});

test('timerOnly is registered', () => {
  const { definition, charge } = declare();
  const [, request] = registrationOf('order', definition, charge) as Loose;
  assert.equal(request.options.timerOnly, true);
});

test('a subclass inherits timerOnly', async () => {
  const { app } = declare();
  const gifts = app.stateful(class Gift extends Order {}, { state: { charged: [] } });
  new FakeCluster(app);
  await assert.rejects(gifts.key('k').charge(1), words);
});

test('timerOnly is refused where no timer could call the method', () => {
  class Plain extends Stateful {
    tick() {}
  }
  assert.throws(() => new App().stateful(Plain, { methods: { tick: { timerOnly: true } } }), /extend Stored/);
  for (const option of ['shared', 'atMostOnce']) {
    const methods = { charge: { timerOnly: true, [option]: true } };
    const declaring = () => new App().stateful(Order, { state: { charged: [] }, methods });
    assert.throws(declaring, new RegExp(`timerOnly and ${option}`));
  }
});
