import type { Log } from '../base/log.js';
import { show } from '../base/options.js';
import { codes, messageOf, StateError } from '../errors.js';
import type { Commit, TimerSetting } from '../wire/generated.js';
import { StateCache } from './cache.js';
import { type Base, ChangePlanner, diffFields } from './changes.js';
import { StateCopy } from './copy.js';
import { type Fields, findChangedFields } from './json.js';
import { describeLargest, describeNearlyFull, maxKeyBytes, sizeOf } from './limits.js';
import { ListChanges, type ListView, viewOf } from './list-changes.js';
import { createLists, type ListHead, type Lists } from './list-version.js';
import { createVersion, readDeleted, recordsDeletions } from './nested-defaults.js';
import { StateObjects } from './objects.js';
import { addRunning, type RunningState, runningStates, scanNow, scanSoon } from './running-states.js';
import type { Owner, Reading, StateType, VersionedFields } from './state-type.js';

/** The names of fields can come from data, so a class logs a limited number of warnings about them. */
const maxWarnings = 20;
const maxEvents = 250;
const maxEventBytes = 256 << 10;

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
  hasDroppedInstance: false,
};

/** StoredState is the state of a key together with the heads of its lists. */
export interface StoredState extends VersionedFields {
  readonly lists?: readonly ListHead[];
}

/** LoadedState is a state together with the cursor for its watchers. */
export interface LoadedState extends StoredState {
  readonly cursor: string;
}

/** Timer is a timer that the running method has set. It has no call until the code has chosen a method. */
export interface Timer extends Pick<TimerSetting, 'afterMs' | 'atUnixMs'> {
  readonly call?: { readonly method: string; readonly input: unknown };
}

interface Snapshot extends Reading, Base {
  readonly lists: Lists;
  objects: StateObjects;
}

/** CallEvents collects the events of the running method of one key, and computes the method's cursor. */
class CallEvents {
  #events: string[] = [];
  #bytes = 0;
  /** The cursor before these events: a prefix, a dot, and the number of earlier events. */
  #base = '';

  get cursor(): string {
    return this.#base.replace(/\d+$/, (count) => String(Number(count) + this.#events.length));
  }

  /** begin discards the collected events, and continues after a cursor that the cluster has named. */
  begin(cursor: string): void {
    this.#events = [];
    this.#bytes = 0;
    this.#base = cursor;
  }

  /** add accepts the JSON of an event. At a limit, it throws a StateError and adds nothing. */
  add(json: string): void {
    const bytes = this.#bytes + Buffer.byteLength(json);
    for (const [count, limit, unit] of [
      [this.#events.length + 1, maxEvents, 'events'],
      [bytes, maxEventBytes, 'bytes of events'],
    ] as const) {
      if (count <= limit) continue;
      throw new StateError(`the call would publish ${count} ${unit}, but the limit is ${limit}`, codes.stateLimit);
    }
    this.#events.push(json);
    this.#bytes = bytes;
  }

  /** take returns the events for a commit. An idle instance must not keep them in memory. */
  take(): string[] {
    const events = this.#events;
    this.#events = [];
    return events;
  }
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
export class KeyState implements RunningState {
  /** The timers of the running method, in the order in which they were set. Undefined cancels a timer. */
  readonly timers = new Map<string, Timer | undefined>();
  readonly events = new CallEvents();
  /** The objects of the committed state that have got copies in their place. The instance may still refer to them. */
  readonly replaced = new Set<object>();
  /** Resolves when the cluster has applied or ignored the latest commit. */
  reported: Promise<void> = Promise.resolve();
  #committed: Snapshot;
  #pending: Snapshot | undefined;
  /** Set from a call of destroy until its outcome is known. */
  #cleared: Snapshot | undefined;
  /** Set once the running method changes a list. */
  #listChanges: ListChanges | undefined;
  #value: object;
  #copy: StateCopy | undefined;
  /** The previous copy, which background work may have kept during a commit. */
  #oldCopy: StateCopy | undefined;
  /** A copy with the changes of the running method. */
  #liveCopy: StateCopy | undefined;
  /** True until the method can have run again, so that a loop in a listener compares the state only once. */
  #isLiveCopyCurrent = false;
  #hasWarnedOfSize = false;
  #varyingDefaults: ReadonlyMap<string, string> | undefined;
  #isInMethod = false;
  /** Why the running method or hook must fail, if its state has had an object of another key. */
  #refusal: string | undefined;
  readonly #cache = new StateCache();
  private readonly type: StateType;
  private readonly title: string;

  /** Throws a StateError if the state doesn't fit its type. */
  constructor(
    private readonly owner: Owner,
    state: StoredState,
    private readonly log?: Pick<Log, 'warn'>,
  ) {
    this.type = owner.type;
    this.title = owner.title;
    this.#committed = this.#read(state);
    this.#value = this.#committed.objects.root;
    if (!recordsDeletions(state.version)) this.#warnOfMissingDefaults(state.stored);
  }

  #warnOfMissingDefaults(stored: Fields): void {
    const listed = readDeleted(stored);
    for (const path of this.type.findDeleted(this.#value, stored).filter((missing) => !listed.has(missing))) {
      this.#warnOnce(
        `missing ${path}`,
        `state.${path} of ${this.title} doesn't get its default, because an older release, another language or an ` +
          'import has stored the key, and may have deleted this member. If so, nothing needs to be done. If the default ' +
          'is new, set the member in your methods with ??=. This is logged only for the first such key',
      );
    }
  }

  get #latest(): Snapshot {
    return this.#pending ?? this.#committed;
  }

  /** The state for methods and hooks. */
  get value(): object {
    this.#isLiveCopyCurrent = false;
    return this.#value;
  }

  set value(value: object) {
    this.#isLiveCopyCurrent = false;
    this.#value = value;
  }

  /** The state after the latest method that has returned, for work that has outlived its method. */
  get copy(): object {
    const { seen, unreadable } = this.#latest;
    this.#copy ??= new StateCopy(this.owner, { seen, unreadable });
    return this.#copy.value;
  }

  /** Like copy, but with the changes that the running method has made so far, because it may be waiting for the reader. */
  get liveCopy(): object {
    if (this.#isInMethod && !this.#isLiveCopyCurrent) {
      this.#updateLiveCopy();
      this.#isLiveCopyCurrent = true;
      queueMicrotask(() => {
        this.#isLiveCopyCurrent = false;
      });
    }
    return this.#liveCopy?.value ?? this.copy;
  }

  #updateLiveCopy(): void {
    let seen: Fields;
    try {
      seen = this.#cache.encode(this.#value);
    } catch {
      return; // the method can still repair the value, and otherwise fails
    }
    const shown = this.#liveCopy?.reading ?? this.#latest;
    // A changed copy stays, so that the end of the call finds the change.
    if (findChangedFields(seen, shown.seen).length === 0 || this.#liveCopy?.findChange()) return;
    this.#liveCopy = new StateCopy(this.owner, { seen, unreadable: shown.unreadable });
  }

  /** encodeNow returns the fields with the running method's changes, or undefined if they can't be stored at the moment. */
  encodeNow(): Fields | undefined {
    try {
      return this.#cache.encode(this.#value);
    } catch {
      return undefined; // the method can still repair the value, and otherwise fails
    }
  }

  /** findChangeSince returns the path of a field that differs from a result of encodeNow. */
  findChangeSince(before: Fields): string | undefined {
    return this.type.findChange(this.#value, before, this.#cache);
  }

  /** copyForStep returns a new copy of the result of encodeNow. */
  copyForStep(): StateCopy | undefined {
    const seen = this.encodeNow();
    return seen && new StateCopy(this.owner, { seen, unreadable: (this.#cleared ?? this.#latest).unreadable });
  }

  /** changeLists returns the running method's changes of the lists. */
  changeLists(): ListChanges {
    this.#listChanges ??= new ListChanges(this.title, (this.#cleared ?? this.#committed).lists);
    return this.#listChanges;
  }

  /** viewList returns a list for the running method. */
  viewList(name: string): ListView {
    return this.#listChanges?.view(name) ?? viewOf((this.#cleared ?? this.#committed).lists.get(name));
  }

  /** possibleLists returns the lists of the snapshots with the stored version, or of all snapshots if it is unknown. */
  possibleLists(version: string | undefined): Lists[] {
    const snapshots = [this.#committed, this.#latest].filter((one) => version === undefined || one.version === version);
    return snapshots.map(({ lists }) => lists);
  }

  /** beginCall prepares the state for a method. Stray changes must have been discarded. endCall or rollBack must follow. */
  beginCall(): void {
    this.timers.clear();
    this.#isInMethod = true;
    addRunning(this);
  }

  /** beginHook and endHook surround each hook, because a hook can assign objects too. */
  beginHook(): void {
    addRunning(this);
  }

  endHook(): void {
    runningStates.delete(this);
    this.claimNewObjects();
  }

  claimNewObjects(): void {
    const { objects } = this.#cleared ?? this.#latest;
    const refusal = objects.claimNew(this.#value);
    this.#refusal ??= refusal;
  }

  /** adopt continues with the state in memory if it has this version. After destroy, the instance must go instead. */
  adopt(version: string): boolean {
    if (this.#latest.version !== version || this.#cleared) return false;
    this.#committed = this.#latest;
    this.#pending = undefined;
    return true;
  }

  /** findReading returns the state with a version that the cluster has named for a shared call, if it is in memory. */
  findReading(version: string): (Reading & { readonly lists: Lists }) | undefined {
    const found = [this.#committed, this.#pending].find((snapshot) => snapshot?.version === version);
    if (!found?.version || found.isExact) return found;
    this.#varyingDefaults ??= this.#findVaryingDefaults(found);
    return { ...found, unreadable: new Map([...found.unreadable, ...this.#varyingDefaults]) };
  }

  /** findVaryingDefaults returns the problems of the fields with a generated default, such as an ID, that isn't stored yet. */
  #findVaryingDefaults({ version, stored, seen }: Snapshot): ReadonlyMap<string, string> {
    if (findChangedFields(seen, stored).length === 0) return new Map();
    const names = findChangedFields(this.type.readKey(this.title, { version, stored }).seen, seen);
    const describe = (name: string) =>
      `state.${name} of ${this.title} has a default that differs after each load, and a shared method can't store it: ` +
      "call a method that isn't shared once for this key";
    return new Map(names.map((name) => [name, describe(name)]));
  }

  /** canReturnTo reports whether the version shows that the pending commit hasn't counted. */
  canReturnTo(version: string): boolean {
    return version === this.#committed.version && version !== this.#pending?.version;
  }

  rollBack(): void {
    this.claimNewObjects();
    this.#endMethod();
    if (this.#pending) this.#retireCopy();
    this.#pending = undefined;
    this.#cleared = undefined;
    this.#listChanges = undefined;
    this.#retireLiveCopy();
    this.#restore();
  }

  #endMethod(): void {
    this.#isInMethod = false;
    runningStates.delete(this);
  }

  /** discardStrayChange undoes a change that no method has made, and describes it. It also replaces lost objects. */
  discardStrayChange(culprit: string): string | undefined {
    const [inCopy, inOldCopy] = [this.#takeChangeInCopy(), this.#oldCopy?.findChange()];
    if (inOldCopy) this.#oldCopy = undefined;
    const describe = (name: string | undefined) =>
      name && `${culprit} has changed ${name} of ${this.title}; this is discarded, as only methods can`;
    return this.#repairValue(describe) ?? describe(inCopy ?? inOldCopy);
  }

  /** repairValue returns the state of methods and hooks to its latest snapshot, and returns the problem, if there was one. */
  #repairValue(describeChange: (name: string | undefined) => string | undefined): string | undefined {
    const latest = this.#latest;
    const isIntact = latest.objects.isIntact(this.#value);
    if (!isIntact) this.claimNewObjects();
    const change = isIntact ? undefined : this.#findChange(this.#value);
    if (change) scanNow(); // a running method of another key can have made the change
    // A lost object is the fault of the key that has taken it, and that key's call fails.
    const isLost = latest.objects.findLoss() !== undefined;
    let problem = this.#refusal ?? (isLost ? undefined : describeChange(change));
    if (!isIntact && !isLost && !problem) {
      try {
        // The code has assigned objects with the same content.
        latest.objects = latest.objects.normalize(this.#value);
        this.#value = latest.objects.root;
      } catch (error) {
        problem = this.#toStateError(error).message;
      }
    }
    if (isLost || problem) this.#restore();
    return problem;
  }

  /** takeChangeInCopy returns the name of a field that has changed in the copy, and then forgets the copy. */
  #takeChangeInCopy(): string | undefined {
    const name = this.#copy?.findChange(this.#cache);
    if (name) this.#copy = undefined;
    return name;
  }

  /** retireCopy is called before the latest snapshot is replaced. */
  #retireCopy(): void {
    this.#oldCopy = this.#copy ?? this.#oldCopy;
    this.#copy = undefined;
  }

  #retireLiveCopy(): void {
    if (this.#liveCopy && !this.#liveCopy.findChange()) this.#oldCopy = this.#liveCopy;
    this.#liveCopy = undefined;
  }

  #findChange(state: object): string | undefined {
    return this.type.findChange(state, this.#latest.seen, this.#cache);
  }

  destroy(): void {
    this.claimNewObjects();
    this.#cleared = this.#read({ version: '', stored: new Map() });
    this.#value = this.#cleared.objects.root;
    this.#listChanges = undefined;
    this.timers.clear();
  }

  /** endCall returns the commit for a method that has returned. After a StateError, the caller must roll back. */
  endCall(keepMs: number): Commit {
    const stray = this.#takeChangeInCopy() ?? this.#liveCopy?.findChange();
    if (stray) {
      throw new StateError(
        `code outside of the method has changed ${stray} of ${this.title}; nothing is stored, because only methods ` +
          'can change the state. Let a callback resolve a promise, and change the state after awaiting it',
      );
    }
    this.#checkOwnership();
    const timers = [...this.timers].flatMap(([name, timer]) => (timer ? [settingOf(name, timer)] : []));
    const cancelledTimers = [...this.timers].filter(([, timer]) => !timer).map(([name]) => name);
    const listChanges = this.#listChanges?.encode();
    // Items keep a destroyed key alive, so defaults such as a random ID must be stored too.
    const base = this.#cleared ? { ...this.#cleared, isExact: !listChanges?.length } : this.#committed;
    const { stored, seen, objects } = this.#prepareToStore(base);
    this.#checkSize(stored, seen, base.stored);
    const changes = diffFields(base.stored, stored);
    const isMigrated = base.isMigrated || changes.length > 0;
    if (listChanges) changes.push(...listChanges);
    const [baseVersion, destroy] = [this.#committed.version, this.#cleared !== undefined];
    // A commit that only changes lists doesn't record the members that an unmarked key lacks.
    const isMarked = isMigrated || recordsDeletions(base.version);
    const version = changes.length > 0 ? createVersion(isMarked) : '';
    const unreadable = new Map([...base.unreadable].filter(([name]) => !seen.has(name)));
    const lists = this.#listChanges?.apply(version) ?? base.lists;
    this.#listChanges = undefined;
    const next = { version, stored, lists, seen, unreadable, objects, isExact: true, isMigrated };
    if (version || destroy) {
      this.#retireCopy();
      this.#pending = next;
    } else {
      this.#committed = { ...next, version: baseVersion };
    }
    this.#retireLiveCopy();
    this.#endMethod();
    const events = this.events.take();
    return { ...emptyCommit, baseVersion, version, destroy, changes, timers, cancelledTimers, keepMs, events };
  }

  /**
   * checkOtherCalls follows endCall, because a commit can have data that a running method of another key has written. If that
   * method has an object of this state, it throws or rejects with a StateError. The caller must then roll back.
   *
   * A method that has changed only decoded objects needs no scan. That misses a decoded object that the program has passed to
   * a running method of another key.
   */
  checkOtherCalls(): Promise<void> | undefined {
    if (!this.#pending?.objects.hasAssignedChanges || runningStates.size === 0) return undefined;
    const scanning = scanSoon();
    return scanning ? scanning.then(() => this.#checkOwnership()) : void this.#checkOwnership();
  }

  /** checkOwnership also checks the objects that the method has removed, because it may have copied their content. */
  #checkOwnership(): void {
    const snapshots = [this.#pending, this.#cleared, this.#committed];
    const problem = snapshots.reduce((found, snapshot) => found ?? snapshot?.objects.findLoss(), this.#refusal);
    if (problem) throw new StateError(problem);
  }

  /** read returns the snapshot of a new state. */
  #read({ version, stored, lists }: StoredState): Snapshot {
    const reading = this.type.readKey(this.title, { version, stored });
    const [value, seen] = [this.type.createState(reading), share(reading.seen, stored)];
    if (!this.#hasGetters) this.#cache.fill(value, seen);
    const objects = StateObjects.record(this.owner, value);
    return { ...reading, version, stored, lists: createLists(lists), seen, objects, isExact: false, isMigrated: false };
  }

  /** The result of a getter can differ from its stored value. */
  get #hasGetters(): boolean {
    return this.type.shape.computedPaths.size > 0;
  }

  /** prepareToStore returns the stored form of the state, and makes the state in memory equal to a load of that form. */
  #prepareToStore(base: Snapshot): Pick<Snapshot, 'stored' | 'seen' | 'objects'> {
    try {
      let seen = this.#cache.encode(this.#value);
      const objects = base.objects.normalize(this.#value);
      this.#value = objects.root;
      if (this.#hasGetters) seen = this.#cache.encode(this.#value);
      const { stored, order } = new ChangePlanner(this.type, this.#cache, base, this.#value, seen).plan();
      objects.orderFields(order);
      const ordered = order.filter((name) => seen.has(name)).map((name) => [name, ''] as const);
      return { stored, seen: new Map([...ordered, ...seen]), objects };
    } catch (error) {
      throw this.#toStateError(error);
    }
  }

  #toStateError(error: unknown): StateError {
    if (error instanceof StateError) return error;
    return new StateError(`the state of ${this.title} can't be stored exactly: ${messageOf(error)}`);
  }

  #checkSize(stored: Fields, seen: Fields, before: Fields): void {
    const size = sizeOf(stored);
    if (size > maxKeyBytes) {
      const message = `the state of ${this.title} would have ${size} bytes, but the limit is ${maxKeyBytes}`;
      // An optional field needs no default, so a field that the method has changed isn't a removed one.
      const isInUse = (name: string) => this.type.declares(name, seen) || stored.get(name) !== before.get(name);
      const largest = describeLargest(stored, isInUse);
      const advice = 'keep larger data in a StoredList, or in a store of your own';
      throw new StateError(`${message}; ${largest}; ${advice}`, codes.stateLimit);
    }
    const warning = !this.#hasWarnedOfSize && describeNearlyFull(this.title, stored, size);
    if (!warning) return;
    this.#hasWarnedOfSize = true;
    this.log?.warn(warning);
  }

  #warnOnce(topic: string, problem: string): void {
    const { warnedOf } = this.type;
    if (warnedOf.has(topic) || warnedOf.size >= maxWarnings) return;
    warnedOf.add(topic);
    this.log?.warn(problem);
  }

  /** restore keeps the objects if it can, so that a reference like `this.lines = this.state.lines` stays valid. */
  #restore(): void {
    const latest = this.#latest;
    const before = latest.objects;
    const restored = before.restore();
    // The record doesn't show all changes, such as a symbol as a key.
    const isExact = !this.#findChange(restored.root);
    latest.objects = isExact ? restored : StateObjects.record(this.owner, this.type.createState(latest));
    this.#value = latest.objects.root;
    for (const object of before.findMissingIn(latest.objects)) this.replaced.add(object);
    this.#refusal = undefined;
  }
}

function settingOf(name: string, { call, afterMs, atUnixMs }: Timer): TimerSetting {
  if (!call) {
    throw new StateError(
      `the timer ${show(name)} has no method: write this.timer(${show(name)}, ...).METHOD(argument)`,
    );
  }
  const argument = JSON.stringify(call.input) ?? '';
  return { name, method: call.method.toLowerCase(), argument, hints: '', afterMs, atUnixMs, callId: '' };
}

/** share saves the memory of a second copy of each text. */
function share(seen: Fields, stored: Fields): Fields {
  return new Map([...seen].map(([name, json]) => [name, (stored.get(name) === json && stored.get(name)) || json]));
}
