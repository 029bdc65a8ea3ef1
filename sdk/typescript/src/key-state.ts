import { randomUUID } from 'node:crypto';
import { types } from 'node:util';
import { CallEvents } from './call-events.js';
import type { Method } from './definition.js';
import { codes, messageOf, StateError } from './errors.js';
import { show } from './options.js';
import { StateCache } from './state-cache.js';
import { type Fields, findDifference, keepUnknownMembers } from './state-json.js';
import { checkNames, createState, type Reading, type StateType } from './state-type.js';
import type { Commit, FieldChange, TimerSetting } from './wire/generated.js';

export const operations = { set: 1, append: 2, remove: 3 } as const;
export const maxKeyBytes = 1 << 20;

export const emptyCommit: Commit = {
  baseVersion: '',
  version: '',
  destroy: false,
  changes: [],
  timers: [],
  cancelledTimers: [],
  keepMs: 0,
  isShared: false,
  events: [],
};

/** StoredState is the state of a key as the cluster has it. The version is empty if there is none. */
export interface StoredState {
  readonly version: string;
  /** Includes the fields that this code doesn't know. */
  readonly stored: Fields;
}

/** LoadedState is a state together with the cursor for its watchers. */
export interface LoadedState extends StoredState {
  readonly cursor: string;
}

/** Timer is a timer that the running method has set. It has no call until the code has chosen a method. */
export interface Timer extends Pick<TimerSetting, 'afterMs' | 'atUnixMs'> {
  readonly call?: { readonly method: Method; readonly input: unknown };
}

interface Snapshot extends StoredState, Reading {
  /** True if a commit has shown that `stored` is read as `seen` again. */
  readonly isExact: boolean;
  /** Gives the objects of the state their content of that time, and returns the state. */
  readonly restore: () => object;
}

/**
 * KeyState is the state of one instance of a stored class, and makes the commits of its methods.
 *
 * A worker doesn't learn whether its commit has counted, so it keeps two snapshots until the next call names the version:
 *
 *     committed --a method returns--> committed and pending --the pending version is named--> adopt
 *                                                           --the committed one is named----> roll back
 *                                                           --another one is named----------> load again
 *
 * Methods and hooks run one at a time, and share one object. All other code gets a copy, so that background work can't
 * change the state in the middle of a method. The object, the copy and the copy before it are checked for stray changes.
 */
export class KeyState {
  value: object;
  /** The timers of the running method, in the order in which they were set. Undefined cancels a timer. */
  readonly timers = new Map<string, Timer | undefined>();
  readonly events = new CallEvents();
  /** Resolves when the cluster has applied or ignored the latest commit. */
  reported: Promise<void> = Promise.resolve();
  #committed: Snapshot;
  #pending: Snapshot | undefined;
  /** Set from a call of destroy until its outcome is known. */
  #cleared: Snapshot | undefined;
  #copy: object | undefined;
  /** Finds a change in the previous copy, which background work may have kept during a commit. */
  #findChangeInOldCopy: (() => string | undefined) | undefined;
  readonly #cache = new StateCache();

  /** Throws a StateError if the state doesn't fit its type. `title` names the class and the key. */
  constructor(
    private readonly type: StateType,
    private readonly title: string,
    state: StoredState,
  ) {
    [this.value, this.#committed] = this.#read(state);
  }

  get #latest(): Snapshot {
    return this.#pending ?? this.#committed;
  }

  /** The state after the latest method that has returned, for code outside of methods and hooks. */
  get copy(): object {
    this.#copy ??= createState(this.#latest);
    return this.#copy;
  }

  /** adopt continues with the state in memory if it has this version. After destroy, the instance must go instead. */
  adopt(version: string): boolean {
    if (this.#latest.version !== version || this.#cleared) return false;
    this.#committed = this.#latest;
    this.#pending = undefined;
    return true;
  }

  /** findReading returns the state with a version that the cluster has named, if it is in memory. It changes nothing. */
  findReading(version: string): Reading | undefined {
    return [this.#committed, this.#pending].find((snapshot) => snapshot?.version === version);
  }

  /** canReturnTo reports whether the version shows that the pending commit hasn't counted. */
  canReturnTo(version: string): boolean {
    return version === this.#committed.version && version !== this.#pending?.version;
  }

  rollBack(): void {
    if (this.#pending) this.#retireCopy();
    this.#pending = undefined;
    this.#cleared = undefined;
    this.#restore();
  }

  /** discardStrayChange undoes a change that no method has made, and describes it. */
  discardStrayChange(culprit: string): string | undefined {
    const [inCopy, own] = [this.#takeChangeInCopy(), this.#findChange(this.value)];
    if (own) this.#restore();
    const inOldCopy = this.#findChangeInOldCopy?.();
    if (inOldCopy) this.#findChangeInOldCopy = undefined;
    const name = own ?? inCopy ?? inOldCopy;
    return name && `${culprit} has changed ${name} of ${this.title}; this is discarded, as only methods can`;
  }

  /** takeChangeInCopy returns the name of a field that has changed in the copy, and then forgets the copy. */
  #takeChangeInCopy(): string | undefined {
    const name = this.#copy && this.#findChange(this.#copy);
    if (name) this.#copy = undefined;
    return name;
  }

  /** retireCopy is called before the latest snapshot is replaced. */
  #retireCopy(): void {
    if (!this.#copy) return;
    const [copy, seen, cache] = [this.#copy, this.#latest.seen, new StateCache()];
    this.#findChangeInOldCopy = () => findChange(copy, seen, cache);
    this.#copy = undefined;
  }

  #findChange(state: object): string | undefined {
    return findChange(state, this.#latest.seen, this.#cache);
  }

  destroy(): void {
    [this.value, this.#cleared] = this.#read({ version: '', stored: new Map() });
    this.timers.clear();
  }

  /** endCall returns the commit for a method that has returned. After a StateError, the caller must roll back. */
  endCall(keepMs: number): Commit {
    const stray = this.#takeChangeInCopy();
    if (stray) {
      throw new StateError(
        `code outside of the method has changed ${stray} of ${this.title}; nothing is stored, because only methods ` +
          'can change the state. Let a callback resolve a promise, and change the state after awaiting it',
      );
    }
    const timers = [...this.timers].flatMap(([name, timer]) => (timer ? [settingOf(name, timer)] : []));
    const cancelledTimers = [...this.timers].filter(([, timer]) => !timer).map(([name]) => name);
    const base = this.#cleared ?? this.#committed;
    const [seen, changes] = this.#findChanges(base);
    const stored = storedAfter(base, seen, changes);
    const size = sizeOf(stored);
    if (size > maxKeyBytes) {
      const message = `the state of ${this.title} would have ${size} bytes, but the limit is ${maxKeyBytes}`;
      throw new StateError(`${message}; keep larger data in a store of your own`, codes.stateLimit);
    }
    const [baseVersion, destroy] = [this.#committed.version, this.#cleared !== undefined];
    const version = changes.length > 0 ? randomUUID().replaceAll('-', '') : '';
    const unreadable = new Map([...base.unreadable].filter(([name]) => !seen.has(name)));
    const next = { version, stored, seen, unreadable, isExact: true, restore: remember(this.value) };
    if (version || destroy) {
      this.#retireCopy();
      this.#pending = next;
    } else {
      this.#committed = { ...next, version: baseVersion };
    }
    const events = this.events.take();
    return { baseVersion, version, destroy, changes, timers, cancelledTimers, keepMs, isShared: false, events };
  }

  /** read returns a new state, and its snapshot. */
  #read({ version, stored }: StoredState): [object, Snapshot] {
    const reading = this.type.readKey(this.title, stored);
    const [value, seen] = [createState(reading), share(reading.seen, stored)];
    this.#cache.fill(value, seen);
    return [value, { ...reading, version, stored, seen, isExact: false, restore: remember(value) }];
  }

  /** findChanges returns the fields of the state in memory, and the changes after which another worker reads them. */
  #findChanges(base: Snapshot): [Fields, FieldChange[]] {
    try {
      const seen = this.#cache.encode(this.value);
      const hasChanged = findChangedField(seen, base.seen) !== undefined;
      if (!hasChanged && (base.isExact || base === this.#cleared)) return [seen, []];
      checkNames(seen);
      const removals = [...base.stored.keys()]
        .filter((name) => base.seen.has(name) && !seen.has(name))
        .map((name) => ({ name, operation: operations.remove, value: '' }));
      // Missing fields are stored too, so that readers without the class see the defaults.
      const changed = [...seen].filter(([name, json]) => json !== base.seen.get(name) || !base.stored.has(name));
      const small = hasChanged ? [...changed.map(([name, json]) => changeOf(name, base, json)), ...removals] : [];
      if (!this.#findProblem(base, seen, small)) return [seen, small];
      // A schema may convert an old shape, or a default may differ each time. Then fields are stored as seen.
      let whole = [...seen]
        .filter(([name, json]) => json !== base.stored.get(name))
        .map(([name, value]): FieldChange => ({ name, operation: operations.set, value }))
        .concat(removals);
      const problem = this.#findProblem(base, seen, whole);
      if (problem) throw new Error(problem);
      // That would drop unknown members, so a field with objects gets its small change back unless it is the cause.
      for (const [name] of [...base.stored].filter(
        ([name, json]) => json !== base.seen.get(name) && json.includes('{'),
      )) {
        const mixed = [...whole.filter((one) => one.name !== name), ...small.filter((one) => one.name === name)];
        if (!this.#findProblem(base, seen, mixed)) whole = mixed;
      }
      return [seen, whole];
    } catch (error) {
      throw new StateError(`the state of ${this.title} can't be stored exactly: ${messageOf(error)}`);
    }
  }

  /** findProblem says why another worker would not read `seen` after the changes. */
  #findProblem(base: Snapshot, seen: Fields, changes: readonly FieldChange[]): string | undefined {
    try {
      return findDifference(seen, this.type.read(storedAfter(base, seen, changes), this.#cache).seen);
    } catch (error) {
      return messageOf(error);
    }
  }

  /** restore keeps the objects if it can, so that a reference like `this.lines = this.state.lines` holds. */
  #restore(): void {
    const value = this.#latest.restore();
    this.value = this.#findChange(value) ? createState(this.#latest) : value;
  }
}

/** SharedState is the private copy of the committed state that one shared call sees. It is decoded on first use. */
export class SharedState {
  #copy: { readonly value: object; readonly seen: Fields } | undefined;

  /** `title` names the class and the key. */
  constructor(
    private readonly title: string,
    readonly cursor: string,
    private readonly read: () => Reading,
  ) {}

  get value(): object {
    if (!this.#copy) {
      const reading = this.read();
      this.#copy = { value: createState(reading), seen: reading.seen };
    }
    return this.#copy.value;
  }

  /** checkUnchanged throws a StateError if the method has changed its copy. */
  checkUnchanged(method: Method): void {
    const name = this.#copy && findChange(this.#copy.value, this.#copy.seen, new StateCache());
    if (!name) return;
    throw new StateError(
      `${method.title} has changed ${name} of ${this.title}; nothing is stored, because a shared method can only read the state`,
    );
  }
}

/** findChange returns the path of a field in which a state differs from `seen`. */
function findChange(state: object, seen: Fields, cache: StateCache): string | undefined {
  try {
    const name = findChangedField(cache.encode(state), seen);
    return name === undefined ? undefined : `state.${name}`;
  } catch {
    return 'state';
  }
}

/** applyChanges returns the fields that the cluster has after the changes. */
export function applyChanges(fields: Fields, changes: readonly FieldChange[]): Fields {
  const result = new Map(fields);
  for (const { name, operation, value } of changes) {
    if (operation === operations.remove) result.delete(name);
    else if (operation === operations.append) result.set(name, `${fields.get(name)?.slice(0, -1)},${value.slice(1)}`);
    else result.set(name, value);
  }
  return result;
}

/** storedAfter is like applyChanges. If a longer list is stored as it is seen, it avoids a second copy of the text. */
function storedAfter(base: Snapshot, seen: Fields, changes: readonly FieldChange[]): Fields {
  const asSeen = (change: FieldChange): FieldChange => {
    const { name, operation } = change;
    if (operation !== operations.append || base.stored.get(name) !== base.seen.get(name)) return change;
    return { name, operation: operations.set, value: seen.get(name) as string };
  };
  return applyChanges(base.stored, changes.map(asSeen));
}

export function sizeOf(fields: Iterable<readonly [string, string]>): number {
  return [...fields].reduce((sum, [name, json]) => sum + Buffer.byteLength(name) + Buffer.byteLength(json), 0);
}

function changeOf(name: string, base: Snapshot, json: string): FieldChange {
  const [stored, seen] = [base.stored.get(name), base.seen.get(name)];
  const isList = stored?.startsWith('[') && stored !== '[]' && seen?.startsWith('[');
  if (isList && seen && json[seen.length - 1] === ',' && json.slice(0, seen.length - 1) === seen.slice(0, -1)) {
    return { name, operation: operations.append, value: `[${json.slice(seen.length)}` };
  }
  return { name, operation: operations.set, value: keepUnknownMembers(stored, seen, json) };
}

function settingOf(name: string, { call, afterMs, atUnixMs }: Timer): TimerSetting {
  if (!call) {
    throw new StateError(
      `the timer ${show(name)} has no method: write this.timer(${show(name)}, ...).METHOD(argument)`,
    );
  }
  const argument = JSON.stringify(call.input) ?? '';
  return { name, method: call.method.name.toLowerCase(), argument, hints: '', afterMs, atUnixMs };
}

/** share saves the memory of a second copy of each text. */
function share(seen: Fields, stored: Fields): Fields {
  return new Map([...seen].map(([name, json]) => [name, (stored.get(name) === json && stored.get(name)) || json]));
}

function findChangedField(now: Fields, before: Fields): string | undefined {
  return [...now.keys(), ...before.keys()].find((name) => now.get(name) !== before.get(name));
}

/** remember returns a function that gives all objects in a state their present content again, unless they are frozen. */
function remember(state: object): () => object {
  const contents = new Map<object, object>();
  const visit = (value: unknown) => {
    if (typeof value !== 'object' || value === null) return;
    const copy = types.isUint8Array(value) ? new Uint8Array(value) : Array.isArray(value) ? [...value] : { ...value };
    contents.set(value, copy);
    if (!types.isUint8Array(copy)) Object.values(copy).forEach(visit);
  };
  visit(state);
  return () => {
    for (const [value, copy] of contents) {
      if (types.isUint8Array(value)) {
        if (value.length === (copy as Uint8Array).length) value.set(copy as Uint8Array);
      } else if (Object.isExtensible(value)) {
        for (const name of Object.keys(value)) Reflect.deleteProperty(value, name);
        // An assignment would treat a member named __proto__ as the prototype.
        for (const [name, member] of Object.entries(Object.getOwnPropertyDescriptors(copy))) {
          Reflect.defineProperty(value, name, member);
        }
      }
    }
    return state;
  };
}
