import type { Log } from '../base/log.js';
import { show } from '../base/options.js';
import { timed } from '../base/times.js';
import type { Envelope } from '../base/values.js';
import { untilAborted } from '../base/waiting.js';
import { type Definition, type Method, titleOf } from '../definition.js';
import { messageOf } from '../errors.js';
import { storeOf, type Task, throwIfAborted } from '../scope.js';
import { KeyState, type LoadedState } from '../state/key-state.js';
import type { StateType } from '../state/state-type.js';
import type { Stateful } from '../stateful.js';
import type { Stored } from '../stored.js';
import { parseArgument } from '../validation.js';
import type { Entries, Entry } from './entries.js';
import { givesUpChanges } from './failure.js';
import type { Hooks } from './hooks.js';
import { fieldsReach } from './reachable.js';
import { sharedGraceMs } from './shared-calls.js';

const hookNames = ['load', 'save', 'rollback', 'close'];

/**
 * StoredCalls has the steps that a call of a stored class adds: it follows the stored version, and then commits or rolls
 * back. KeyState explains the versions. The caller must have the turn of the key.
 */
export class StoredCalls {
  constructor(
    private readonly definition: Definition,
    private readonly log: Pick<Log, 'warn'>,
    private readonly entries: Entries,
    private readonly hooks: Hooks,
  ) {}

  /**
   * followVersion brings the key's entry to the stored version, or replaces it. getEntry returns or creates that entry.
   * isReload is true if this task has closed an instance, whose state can be newer than the assignment.
   */
  async followVersion(task: Task, getEntry: () => Promise<Entry>, isReload: boolean): Promise<Entry> {
    const store = storeOf(task, this.definition);
    let entry = await getEntry();
    let current: LoadedState | undefined;
    const { state } = entry;
    if (state) {
      if (state.adopt(store.version)) {
        state.events.begin(store.cursor);
        return entry;
      }
      // The assignment can be older than the latest commit, so only a node can say that it hasn't counted.
      await untilAborted(state.reported, [task.signal]);
      const began = performance.now();
      current = await store.load();
      const readingMs = performance.now() - began;
      state.events.begin(current.cursor);
      if (state.adopt(current.version)) return entry;
      if (state.canReturnTo(current.version)) {
        this.hooks.discardStrayChange(state);
        if (await this.#rollBack(entry, state, task)) return entry;
      }
      await this.hooks.drop(entry, 'its stored state was replaced or deleted', task);
      task.times?.add('load', readingMs);
      entry = await getEntry();
    }
    task.times?.begin('load');
    try {
      if (isReload) current = await store.load();
      current ??= store.readSent?.();
      current ??= store.version ? await store.load() : { version: '', cursor: store.cursor, stored: new Map() };
      entry.state = this.#createState(task.key, current);
      return entry;
    } catch (error) {
      this.entries.delete(task.key); // it has no instance yet
      throw error;
    } finally {
      task.times?.end();
    }
  }

  /**
   * callAndCommit runs a method, and attaches its commit to the task, or rolls the state back. It returns undefined if it has
   * closed the instance instead, so that the method needs a new one.
   */
  async callAndCommit(
    entry: Entry,
    state: KeyState,
    task: Task,
    method: Method,
    argument: unknown,
  ): Promise<Envelope | undefined> {
    timed(task.times, 'save', () => this.hooks.discardStrayChange(state));
    if (state.replaced.size > 0 && !(await this.#keepIfCurrent(entry, state, task))) return undefined;
    state.beginCall();
    try {
      const output = await this.hooks.runMethod(entry, task, method, argument);
      for (const [name, timer] of state.timers) {
        const target = this.definition.methods.find((other) => other.name === timer?.call?.method);
        // Otherwise, the timer would fail for ever.
        await (target &&
          parseArgument(target, { input: timer?.call?.input }).catch((error: unknown) => {
            throw new TypeError(`the timer ${show(name)} can't make its call: ${messageOf(error)}`);
          }));
      }
      throwIfAborted(task);
      const commit = timed(task.times, 'save', () => state.endCall((this.definition.keepSeconds ?? 0) * 1000));
      const waiting = state.checkOtherCalls();
      if (waiting) await waiting.then(() => throwIfAborted(task));
      const store = storeOf(task, this.definition);
      const isDropped = store.isLastCall && !hookNames.some((name) => name in (entry.instance as Stateful));
      state.reported = store.attach(isDropped ? { ...commit, hasDroppedInstance: true } : commit);
      // If the commit doesn't count and the key stays, the next instance gets a higher fence.
      if (isDropped) await this.hooks.close(entry, task);
      return { output };
    } catch (error) {
      await this.#rollBack(entry, state, task);
      throw error;
    }
  }

  /** rollBack returns to the committed state. Its result is false if it has closed the instance. */
  async #rollBack(entry: Entry, state: KeyState, task: Task): Promise<boolean> {
    state.rollBack();
    const isOpen = await this.#runRollbackHook(entry, state, task);
    if (isOpen && !isStale(entry, state)) state.replaced.clear();
    return isOpen;
  }

  /**
   * keepIfCurrent saves and closes a stale instance, and then returns false. The failed call can't do this itself: if it was
   * cancelled, its key may have moved. After a failed save, it throws the error, and the next call tries again.
   */
  async #keepIfCurrent(entry: Entry, state: KeyState, task: Task): Promise<boolean> {
    if (!(await this.#runRollbackHook(entry, state, task))) return false;
    if (!isStale(entry, state)) {
      state.replaced.clear();
      return true;
    }
    await this.hooks.dismissShared(entry, sharedGraceMs);
    await this.hooks.save(entry, task).catch((error: unknown) => {
      if (!givesUpChanges(error)) throw error;
    });
    await this.hooks.drop(entry, 'save has failed', task); // a saved instance has no changes to report
    return false;
  }

  /** runRollbackHook closes the instance and returns false if the hook fails. */
  async #runRollbackHook(entry: Entry, state: KeyState, task: Task): Promise<boolean> {
    const instance = entry.instance as Stored<object> | undefined;
    if (!instance?.rollback || entry.isGivenUp) return true;
    this.hooks.discardStrayChange(state);
    try {
      await this.hooks.during(entry, task, 'rollback', () => instance.rollback?.());
    } catch (cause) {
      this.hooks.reportFailure('rollback', entry, cause);
      await this.hooks.drop(entry, 'rollback has failed', task);
      return false;
    }
    this.hooks.discardStrayChange(state, 'rollback');
    return true;
  }

  #createState(key: string, current: LoadedState): KeyState {
    const owner = { type: this.definition.stateType as StateType, key, title: titleOf(this.definition, key) };
    const state = new KeyState(owner, current, this.log);
    state.events.begin(current.cursor);
    return state;
  }
}

/** isStale reports whether a field still reaches an object that the state has replaced. Writes to it would be confirmed, but never stored. */
function isStale({ instance, isGivenUp }: Entry, state: KeyState): boolean {
  return !!instance && !isGivenUp && state.replaced.size > 0 && fieldsReach(instance, state.replaced);
}
