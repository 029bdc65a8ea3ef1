import assert from 'node:assert/strict';
import { test } from 'node:test';
import { applyChanges } from '../dist/state/changes.js';
import { KeyState } from '../dist/state/key-state.js';
import { StateType, type VersionedFields } from '../dist/state/state-type.js';
import type { Loose } from './scripted.mjs';

const older = { views: 0, access: { everyone: 'read' } };
const newer = { views: 0, access: { everyone: 'read', owner: 'write' } };

/** Key is a stored key that a new worker loads for each call. */
class Key {
  readonly warnings: string[] = [];
  #state: VersionedFields = { version: '', stored: new Map() };

  get fields(): object {
    return Object.fromEntries([...this.#state.stored].map(([name, json]) => [name, JSON.parse(json)]));
  }

  /** writeElsewhere sets a field as a writer that lists no deletions does, such as another language or an import. */
  writeElsewhere(name: string, value: unknown): this {
    this.#state = { version: 'a1', stored: new Map(this.#state.stored).set(name, JSON.stringify(value)) };
    return this;
  }

  /** call runs a method, and returns the names in state.access afterwards. */
  call(defaults: object, method: (state: Loose, key: KeyState) => unknown = () => {}): string[] {
    const log = { warn: (line: string) => this.warnings.push(line) };
    const key = new KeyState({ type: new StateType('Doc', defaults), key: 'k', title: 'Doc' }, this.#state, log);
    method(key.value, key);
    const { version, changes } = key.endCall(0);
    if (version) this.#state = { version, stored: applyChanges(this.#state.stored, changes) };
    return Object.keys((key.value as Loose).access);
  }
}

const view = (state: Loose) => state.views++;
const appendToList = (_: Loose, key: KeyState) => key.changeLists().add('notes', ['"a"'], 3);

test('a key of this library gets a new nested default, and has no field for its mark', () => {
  const key = new Key();
  key.call(older, view);
  assert.deepEqual(key.call(newer, appendToList), ['everyone', 'owner']);
  assert.deepEqual([key.call(newer), key.fields, key.warnings], [['everyone', 'owner'], { ...older, views: 1 }, []]);
});

test('new nested defaults are filled in at any depth, but a deleted member stays deleted', () => {
  const [key, defaults] = [new Key(), { access: { kept: 0, b: { count: 1 } } }];
  key.call({ access: { kept: 0, b: {} } }, ({ access }) => Object.assign(access, { kept: 5 }));
  key.call(defaults, ({ access }) => access.b.count++);
  assert.deepEqual(key.fields, { access: { kept: 5, b: { count: 2 } } });
  key.call(defaults, ({ access }) => delete access.kept);
  assert.deepEqual(
    key.call(defaults, ({ access }) => access.b.count++),
    ['b'],
  );
  key.call(defaults, ({ access }) => Object.assign(access, { kept: 6 }));
  assert.deepEqual(key.fields, { access: { kept: 6, b: { count: 3 } } });
});

for (const [name, method] of Object.entries({ view, appendToList, read: () => {} })) {
  test(`a member that another writer has deleted stays deleted after ${name}`, () => {
    const key = new Key().writeElsewhere('access', {});
    assert.deepEqual(key.call(older, method), []);
    assert.equal(key.warnings.length, 1);
    assert.match(key.warnings.join(), /^state\.access\.everyone of Doc /);
    assert.deepEqual(key.call(older), []);
  });
}

test('a change marks the key of another writer, so that later defaults arrive', () => {
  const [whole, reduced] = [new Key().writeElsewhere('access', older.access), new Key().writeElsewhere('access', {})];
  for (const key of [whole, reduced]) key.call(older, view);
  assert.deepEqual([whole.call(newer), reduced.call(newer)], [['everyone', 'owner'], ['owner']]);
  assert.deepEqual([whole.warnings.length, reduced.warnings.length], [0, 1]);
});

test('a deletion by another writer counts after this library has marked the key, and has listed another one', () => {
  const key = new Key();
  key.call(newer, (state) => delete state.access.owner);
  assert.deepEqual(key.writeElsewhere('access', {}).call(newer), []);
  assert.deepEqual(
    key.warnings.map((line) => line.split(' ')[0]),
    ['state.access.everyone'],
  );
});
