// A field of an instance can refer to an object of its state that the library later replaces with a copy.
// biome-ignore-all lint/suspicious/noAssignInExpressions: an expression is the body of an action
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Stored, StoredList } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { fail, type Loose, scripted } from './scripted.mjs';

type Note = { text: string };

/** start returns a key that has stored a note, and keeps a reference to it in the field that `wrap` returns. */
async function start(wrap = (note: Note): unknown => note, unwrap = (field: Loose): Note => field) {
  const hooks: string[] = [];
  class Notes extends Stored<{ notes: Note[] }> {
    model = Array.from({ length: 20_000 }, () => ({}));
    field: unknown;
    override load() {
      hooks.push('load');
      this._take();
    }
    override save() {
      hooks.push('save');
    }
    override close() {
      hooks.push('close');
    }
    _take() {
      this.field = wrap(this.state.notes.at(-1) as Note);
    }
    begin() {
      this.state.notes.push({ text: '' });
      this._take();
    }
    write() {
      unwrap(this.field).text += 'x';
    }
    fail(text: string) {
      unwrap(this.field).text += text;
      fail();
    }
  }
  const app = new App();
  const notes = app.stateful(Notes, { state: { notes: [] }, saves: 'onLeave' });
  const cluster = new FakeCluster(app);
  const key = notes.key('k');
  await key.begin();
  await key.write();
  hooks.length = 0;
  return { Notes, key, cluster, hooks, read: async () => (await notes.readState('k'))?.notes };
}

const fields: Record<string, Parameters<typeof start>> = {
  'the object': [],
  'a list in an object': [(note) => ({ all: [note] }), (field) => field.all[0]],
  'a Map': [(note) => new Map([[1, note]]), (field) => field.get(1)],
  'a Set': [(note) => new Set([note]), (field) => [...field][0]],
};
for (const [name, access] of Object.entries(fields)) {
  test(`an instance whose field reaches a replaced object as ${name} is saved, closed and loaded again`, async () => {
    const { key, hooks, read, cluster } = await start(...access);
    await assert.rejects(key.fail('y'), { reason: /no/ });
    await key.write();
    assert.deepEqual([await read(), hooks, cluster.errors], [[{ text: 'xx' }], ['save', 'close', 'load'], []]);
  });
}

test('a stale instance stays until its save succeeds, and the failed call itself saves nothing', async () => {
  const { Notes, key, hooks, read } = await start();
  const { save } = Notes.prototype;
  await assert.rejects(key.fail('y'), { reason: /no/ });
  assert.deepEqual(hooks, []);
  Notes.prototype.save = () => {
    throw new Error('the store is down');
  };
  for (let tries = 0; tries < 5; tries++) await assert.rejects(key.write(), { reason: /the store is down/ });
  Notes.prototype.save = save;
  await key.write();
  assert.deepEqual([await read(), hooks], [[{ text: 'xx' }], ['save', 'close', 'load']]);
});

test('save does not get the item of a refused key', async () => {
  const starter: string[] = [];
  const saved: Record<string, string[]> = {};
  class Cart extends Stored<{ items: string[] }> {
    log = new StoredList<string>();
    add(item: string) {
      this.log.append(item);
      this.state.items = starter;
      starter.push(item);
    }
    override save() {
      saved[this.key] = [...this.state.items];
    }
    override async rollback() {
      this.state.items.push(...(await this.log.last(5)), 'never confirmed');
    }
  }
  const app = new App();
  const carts = app.stateful(Cart, { state: { items: [] }, saves: 'onLeave' });
  const cluster = new FakeCluster(app);
  await carts.key('ann').add('a');
  await assert.rejects(carts.key('bob').add('b'), { code: 'limpet.bad_state' });
  await cluster.release(carts, 'ann');
  assert.deepEqual(saved, { ann: ['a'] });
});

test('an instance stays if the failed call has left the object unchanged', async () => {
  const { key, hooks, read } = await start();
  await assert.rejects(key.fail(''));
  await key.write();
  assert.deepEqual([await read(), hooks], [[{ text: 'xx' }], []]);
});

for (const takesAgain of [true, false]) {
  test(`an instance stays only if its hook rollback takes the reference again: ${takesAgain}`, async () => {
    const { Notes, key, hooks, read } = await start();
    Notes.prototype.rollback = takesAgain ? Notes.prototype._take : () => {};
    await assert.rejects(key.fail('y'));
    await key.write();
    assert.deepEqual([await read(), hooks.includes('load')], [[{ text: 'xx' }], !takesAgain]);
  });
}

test('after a stray change, the same call loads a new instance, and its write is stored', async () => {
  let latest = { text: '' };
  const { key, hooks, read, cluster } = await start((note) => (latest = note));
  latest.text += 'stray';
  await key.write();
  assert.deepEqual([await read(), hooks, cluster.errors.length], [[{ text: 'xx' }], ['save', 'close', 'load'], 1]);
});

test('an object that only the failed call has assigned closes no instance, and the search runs no getter', async () => {
  let loads = 0;
  const { run } = scripted({ lines: [] }, (self) => {
    loads++;
    self.traps = [Object.defineProperty({}, 'trap', { get: fail }), new Proxy({}, { ownKeys: fail }), self];
  });
  await run('k', (self) => (self.state.lines = []));
  await assert.rejects(run('k', (self) => [self.state.lines.push((self.note = {})), fail()]));
  assert.deepEqual([await run('k', (self) => self.state.lines), loads], [[], 1]);
});
