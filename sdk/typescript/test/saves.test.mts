import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import type { Loose } from './scripted.mjs';

const rows = new Map<string, number>();

class Account extends Stateful {
  balance = 0;
  override load() {
    this.balance = rows.get(this.key) ?? 0;
  }
  override save() {
    rows.set(this.key, this.balance);
  }
  deposit(cents: number) {
    this.balance += cents;
  }
  read() {
    return this.balance;
  }
}

class Archive extends Stored<object> {
  override save() {}
  look() {}
}

class Plain extends Stateful {
  look() {}
}

test('a class with the hook save must say when it saves', () => {
  for (const [type, options, problem] of [
    [Account, {}, /`saves: 'afterEachCall'` or `saves: 'onLeave'`.*a crash loses confirmed calls/],
    [Account, { methods: { deposit: { save: true } } }, /doesn't say when it saves/],
    [Account, { saves: 'always' }, /saves is 'always'/],
    [Account, { saves: 'afterEachCall', methods: { read: { save: false } } }, /Account\.read: save is false/],
    [Archive, { state: {} }, /write `saves: 'onLeave'`.*state/],
    [Archive, { state: {}, saves: 'afterEachCall' }, /write `saves: 'onLeave'`.*state/],
    [Plain, { saves: 'onLeave' }, /no save hook/],
  ] as Loose[]) {
    assert.throws(() => new App().stateful(type, options), { name: 'TypeError', message: problem });
  }
  new App().stateful(Archive, { state: {}, saves: 'onLeave' });
});

test('a confirmed call survives a crash, unless the class saves when its key leaves', async () => {
  const read = { shared: true };
  for (const [options, balance] of [
    [{ saves: 'afterEachCall', methods: { read } }, 5],
    [{ methods: { deposit: { save: true }, read } }, 5],
    [{ saves: 'onLeave', methods: { deposit: { save: true } } }, 5],
    [{ saves: 'onLeave' }, 0],
  ] as const) {
    rows.clear();
    const app = new App();
    const account = app.stateful(Account, options).key('k');
    const cluster = new FakeCluster(app);
    await account.deposit(5);
    cluster.killWorker();
    assert.equal(await account.read(), balance);
    await cluster.stop();
  }
});

test('a hook save in a field fails the load', async () => {
  class Hidden extends Plain {
    override save = () => {};
  }
  const app = new App();
  const cluster = new FakeCluster(app);
  await assert.rejects(app.stateful(Hidden).key('k').look(), /write it as a method/);
  await cluster.stop();
});
