import { randomUUID } from 'node:crypto';
import { setMaxListeners } from 'node:events';
import { KeyQueue, Slots } from '../base/key-queue.js';
import { type Log, warnOnce } from '../base/log.js';
import { isObject, show } from '../base/options.js';
import { stackOf } from '../base/stack.js';
import { timed } from '../base/times.js';
import type { Envelope } from '../base/values.js';
import { pause, untilAborted } from '../base/waiting.js';
import { reservedInStored } from '../declare.js';
import { type Definition, encodeResult, type Method } from '../definition.js';
import { AppError, messageOf, NonRetryableError, reasonOf, StateError } from '../errors.js';
import { type FencedKey, Scope, storeOf, type Task } from '../scope.js';
import { KeyState, type LoadedState } from '../state/key-state.js';
import type { StateType } from '../state/state-type.js';
import { type Binding, construct, type Stateful } from '../stateful.js';
import type { Stored } from '../stored.js';
import { withText } from '../streamed-text.js';
import { parseArgument } from '../validation.js';
import { describeFailure } from './failure.js';
import { Fences } from './fences.js';
import { SharedCalls, sharedGraceMs } from './shared-calls.js';

/** freeRetries is how often a failed free run is tried again. */
export const freeRetries = 3;

/** A task waits at least this long for code whose own task has ended. Then the instance is replaced. It also limits close. */
export const stalledSeconds = 20;

/** A call waits this long for a hook. A load goes on after its call has ended, so that the next call finds the instance. */
const stalledHookSeconds = 10 * 60;

const rescuesAtOnce = 100;
const rescuePauseMs = 1000;

const higherFence = 'its key has a higher fence, because it has moved or the cluster was restored';
const stopped = 'the worker has stopped before a free run could save it';
const background = 'a hook or background work';

/** FindStale returns the given keys that certainly aren't bound to this worker with their fence any more. */
export type FindStale = (keys: readonly FencedKey[]) => Promise<FencedKey[]>;

interface Entry extends Binding {
  /** Undefined until the constructor has returned. */
  instance: Stateful | undefined;
  lastUsed: number;
  /** The calls of a stored class's instance, without shared calls. */
  calls: number;
  running: Running | undefined;
  /** True from the end of load until the instance begins to leave. Only then can shared calls enter. */
  isOpen: boolean;
  wasLoaded: boolean;
  /** True if a method never returned. It may still use the instance, so the next call needs a new one. */
  isGivenUp: boolean;
  /** True if a method has started since the last load or save. */
  hasChanges: boolean;
  /** False during a method. */
  needsRescue: boolean;
  /** The content for lastCall, if the latest method has returned without a save. */
  latestCall?: Record<string, unknown> | undefined;
}

type Hook = 'load' | 'save' | 'rollback' | 'close';

/** Running is the method or hook that is using an instance. */
interface Running {
  /** How long a call waits for it after its task has ended. */
  readonly patienceSeconds: number;
  stalledSince?: number;
  giveUp(error: Error): void;
}

/**
 * Instances holds the instances of one class in one worker. Workers and tests without a cluster both use it.
 *
 * The cluster sends one task of a key at a time, but the function of a cancelled task can still be running. So all code
 * that uses or removes an instance runs in the queue of its key. An instance serves only tasks with its own fence: a
 * higher fence means that another worker may have changed the state, and a lower fence belongs to an outdated task.
 *
 * An instance is closed without a save whenever its state may differ from the state that the next load must see. If a
 * method has run since its last save, that is logged and counted.
 *
 * A stopping worker that gets no free runs rescues the instances of a class with the option `fenced`: it saves them, and
 * keeps them in case the cluster returns. The key may have moved meanwhile, so only the store's check makes this safe.
 *
 * The instance of a stored class also has a KeyState, which follows the version that each call names. If it can't, the
 * instance is closed and loaded again.
 *
 * Shared methods are the exception to the queue; see SharedCalls.
 */
export class Instances {
  readonly #entries = new Map<string, Entry>();
  readonly #queue = new KeyQueue((key) => this.#shared.admit(key));
  readonly #shared: SharedCalls;
  readonly #fences: Fences;
  readonly #rescues = new Map<string, Promise<void>>();
  readonly #rescueSlots = new Slots(rescuesAtOnce);
  readonly #closing = new AbortController();
  isStopping = false;
  /** The number of instances that were dropped with changes. */
  unsaved = 0;
  unsavedInStop = 0;
  /** An agent drains the worker before it passes a signal on. So such a drain counts as a part of the stop. */
  #isDrained = false;

  constructor(
    readonly definition: Definition,
    private readonly log: Pick<Log, 'warn' | 'error'>,
    private readonly findStale: FindStale,
    /** A fake cluster passes it. The first call of an instance has the number 1. */
    private readonly isReloadDue?: (instance: Stateful, callNumber: number) => boolean,
  ) {
    this.#fences = new Fences(log);
    this.#shared = new SharedCalls(definition, log, {
      findOpen: (task) => {
        const entry = this.#entries.get(task.key);
        return entry?.isOpen && !entry.isGivenUp && entry.fence === this.#fences.ofTask(task) ? entry : undefined;
      },
      loadOrWait: (task, method, change) => this.#loadOrWait(task, method, change),
    });
  }

  get size(): number {
    return this.#entries.size;
  }

  /** True if there are no instances, or all were rescued or are stored, and needn't stay until they are idle. */
  get hasNothingToLose(): boolean {
    if (this.definition.keepsUntilIdle) return this.size === 0;
    if (this.definition.stateType && !this.#hasSave)
      return ![...this.#entries.keys()].some((key) => this.#queue.isBusy(key));
    const isRescued = ({ key, hasChanges, needsRescue }: Entry) =>
      this.#canRescue && !hasChanges && !needsRescue && !this.#queue.isBusy(key);
    return [...this.#entries.values()].every(isRescued);
  }

  get #hasSave(): boolean {
    return 'save' in this.definition.type.prototype;
  }

  get #canRescue(): boolean {
    return this.definition.isFenced && this.#hasSave;
  }

  get(key: string): Stateful | undefined {
    return this.#entries.get(key)?.instance;
  }

  /** findOutdatedFence returns the fence of the key's instance, if the task shows that the key has left since then. */
  findOutdatedFence(task: Task): number | undefined {
    const entry = this.#entries.get(task.key);
    return entry && entry.fence < this.#fences.ofTask(task) ? entry.fence : undefined;
  }

  /** call runs a method, after loading the instance if necessary, and returns the envelope of the result. */
  call(method: Method, input: Envelope, task: Task): Promise<Envelope> {
    return withText(task, method, () =>
      method.shared ? this.#shared.call(method, input, task) : this.#callInTurn(method, input, task),
    );
  }

  #callInTurn(method: Method, input: Envelope, task: Task): Promise<Envelope> {
    return this.#inTurn(task, 'call', async () => {
      task.signal.throwIfAborted();
      const argument = await parseArgument(method, input);
      const entry = await this.#prepareEntry(task, method);
      const instance = entry.instance ?? (await this.#load(entry, task));
      task.signal.throwIfAborted();
      const invoke = async () => {
        entry.hasChanges = true;
        entry.needsRescue = false;
        entry.latestCall = undefined;
        try {
          const result = await this.#during(entry, task, method, () => method.fn.call(instance, argument));
          return encodeResult(method, result);
        } finally {
          // A method that the stop has interrupted has done half of its work, and starts again on another worker.
          entry.needsRescue = !entry.isGivenUp && !(this.isStopping && task.signal.aborted);
        }
      };
      if (entry.state && this.isReloadDue?.(instance, ++entry.calls)) await this.#reloadState(entry, task);
      if (entry.state) return { output: await this.#callStored(entry, entry.state, task, invoke) };
      const findRecorded = () => {
        const { run_id: runId, ...recorded } = parseLastCall(instance.lastCall) ?? {};
        return runId === task.runId ? { output: null, ...recorded } : undefined;
      };
      if (!method.save) {
        const rescued = this.#canRescue && String(instance.lastCall).includes(task.runId) && findRecorded();
        if (rescued) return rescued;
        const output = await invoke();
        if (this.#canRescue) entry.latestCall = { run_id: task.runId, output };
        return { output };
      }
      try {
        const recorded = findRecorded();
        if (recorded) return recorded;
        const output = await invoke();
        await task.checkCompletion?.(output);
        task.signal.throwIfAborted();
        instance.lastCall = JSON.stringify({ run_id: task.runId, output });
        await this.#save(entry, task);
        return { output };
      } catch (error) {
        // The caller learns of the failure, and earlier changes are saved. So only an interruption fails a stop.
        const reason = `a call of ${method.name} with the option save has failed; earlier calls are saved`;
        this.#reportUnsaved(entry, reason, 'warn', task.signal.aborted);
        await this.#close(entry, task);
        throw error;
      }
    });
  }

  /** free saves and closes the instance of a key. If the save fails, the instance stays for the next attempt. */
  free(task: Task, isLastAttempt: boolean, reason = ''): Promise<void> {
    this.#isDrained ||= reason === 'drained';
    // The cluster has taken these calls back, so they must not load the key again.
    const interruptShared = () =>
      this.#shared.interrupt(task.key, (call) => this.#fences.ofTask(call.task) <= this.#fences.ofTask(task));
    if (!task.signal.aborted) interruptShared();
    return this.#inTurn(task, 'free', async () => {
      task.signal.throwIfAborted();
      const [entry, fence] = [this.#entries.get(task.key), this.#fences.ofTask(task)];
      if (entry && entry.fence > fence) return;
      const leave = async (why: string) => {
        if (entry) await this.#drop(entry, why, task);
        interruptShared();
        this.#fences.forget({ key: task.key, fence });
      };
      if (entry) await this.#dismissShared(entry, 0);
      try {
        if (entry?.fence === fence) await this.#save(entry, task);
      } catch (error) {
        if (isLastAttempt || describeFailure(error).isFinal) await leave('save has failed');
        else if (entry) this.#open(entry);
        throw error;
      }
      await leave(higherFence); // a saved instance has no changes to report
    });
  }

  /** closeLeftovers closes instances whose keys have left without a free run, if they were last used before a time. */
  async closeLeftovers(usedBefore = Number.POSITIVE_INFINITY): Promise<void> {
    const candidates = [...this.#entries.values()].filter((entry) => entry.lastUsed < usedBefore);
    const onlyFences = this.#fences.list().filter(({ key }) => !this.#entries.has(key));
    try {
      for (const { key, fence } of await this.findStale([...candidates, ...onlyFences])) {
        // A load that waited for a busy key could wait for itself, or for a function that never returns.
        if (this.#queue.isBusy(key) || this.#shared.isBusy(key)) continue;
        const entry = this.#entries.get(key);
        const reason = 'its key has moved without a free run, or the cluster was restored';
        if (entry?.fence === fence) await this.#queue.run(key, () => this.#drop(entry, reason));
        this.#fences.forget({ key, fence });
      }
    } catch (error) {
      this.log.warn(`can't check which keys of ${this.definition.name} have left this worker: ${messageOf(error)}`);
    }
  }

  /** startRescues starts to save the instances that run no method, if the class is fenced. It returns all unfinished rescues. */
  startRescues(): Promise<void>[] {
    const due = this.#canRescue ? [...this.#entries.values()].filter((entry) => entry.needsRescue) : [];
    for (const entry of due.sort((a, b) => Number(b.hasChanges) - Number(a.hasChanges))) {
      if (this.#rescues.has(entry.key) || this.#closing.signal.aborted) continue;
      this.#rescues.set(entry.key, this.#rescue(entry));
    }
    return [...this.#rescues.values()];
  }

  /** closeAll closes each instance without a save, as soon as its running call has returned. */
  async closeAll(): Promise<void> {
    this.#closing.abort();
    const close = (entry: Entry) => this.#queue.run(entry.key, () => this.#drop(entry, stopped));
    await Promise.all([...this.#entries.values()].map(close));
  }

  /** reportRemaining logs and counts the instances that still have changes when the worker ends. */
  reportRemaining(): void {
    for (const entry of this.#entries.values()) this.#reportUnsaved(entry, stopped, 'error');
  }

  /** inTurn runs fn in the queue of the task's key. While it waits, it gives up code that doesn't return. */
  #inTurn<T>(task: Task, kind: 'call' | 'free', fn: () => Promise<T>): Promise<T> {
    if (!this.#queue.isBusy(task.key)) return this.#queue.run(task.key, fn);
    const timer = this.#watchForStall(task, kind);
    return this.#queue.run(task.key, () => {
      clearInterval(timer);
      return fn();
    });
  }

  /** loadOrWait is described at Host. */
  async #loadOrWait(task: Task, method: Method, change: Promise<void>): Promise<void> {
    this.#refuseOutdated(task);
    if (this.#queue.isBusy(task.key)) {
      const timer = this.#watchForStall(task, 'call');
      return untilAborted(change, [task.signal]).finally(() => clearInterval(timer));
    }
    await this.#queue.run(task.key, async () => {
      const entry = await this.#prepareEntry(task, method);
      if (!entry.instance) await this.#load(entry, task);
    });
  }

  /** watchForStall gives up the code that has the key's turn if it doesn't return. The caller must clear the timer. */
  #watchForStall(task: Task, kind: 'call' | 'free'): NodeJS.Timeout {
    const check = () => {
      const entry = this.#entries.get(task.key);
      if (task.signal.aborted) clearInterval(timer);
      if (!entry?.running || !entry.task?.signal.aborted) return;
      entry.running.stalledSince ??= Date.now();
      const seconds = Math.max(stalledSeconds, kind === 'call' ? entry.running.patienceSeconds : 0);
      if (Date.now() - entry.running.stalledSince < seconds * 1000) return;
      const error = new Error(
        `${this.#name(task.key)} is replaced: a method or hook is still running ${seconds} s after its call has ended`,
      );
      this.log.error(`${error.message}; pass this.signal to slow work`);
      entry.isGivenUp = true;
      entry.running.giveUp(error);
    };
    const timer = setInterval(check, 1000).unref();
    return timer;
  }

  #refuseOutdated(task: Task): void {
    const entry = this.#entries.get(task.key);
    if (!entry || entry.fence <= this.#fences.ofTask(task)) return;
    throw new Error(
      `${this.#name(task.key)} has the fence ${entry.fence}, so this attempt with the fence ${task.fence} is outdated`,
    );
  }

  #prepareEntry(task: Task, method: Method): Promise<Entry> {
    const { stateType } = this.definition;
    return stateType ? this.#storedEntryFor(task, method, stateType) : this.#entryFor(task, method);
  }

  /** entryFor returns the entry with the task's fence. A new entry has no instance yet. */
  async #entryFor(task: Task, method: Method): Promise<Entry> {
    const { key } = task;
    const [old, taskFence] = [this.#entries.get(key), this.#fences.ofTask(task)];
    if (old?.fence === taskFence) {
      // After a failed save, its write can still arrive. It would erase the changes of any method with this fence.
      const needsRenewal = this.#fences.needsRenewal(task);
      // A failure of a method with the option save must not lose the changes of earlier calls.
      try {
        if (old.isGivenUp || ((method.save || needsRenewal) && old.hasChanges)) await this.#save(old, task);
      } catch (error) {
        if (method.save || old.isGivenUp) throw error;
        return old; // this method may repair what can't be saved
      }
      if (!old.isGivenUp && !needsRenewal) return old;
    }
    this.#refuseOutdated(task);
    if (old) await this.#drop(old, higherFence, task); // a saved instance has no changes to report
    if (this.size >= (this.definition.maxKeys ?? Number.POSITIVE_INFINITY)) await this.closeLeftovers();
    task.times?.begin('load');
    const fence = await this.#fences.forLoad(task);
    task.times?.end(); // after an error, the report ends the step
    this.#isDrained = false; // if the drain goes on, the free run of this key says so
    const dropText = () =>
      warnOnce(
        this.log,
        `${this.definition.title} streams outside of its call; the text is discarded. Only work that load has started can stream to later calls`,
      );
    const unused = { task: undefined, instance: undefined, running: undefined };
    const flags = { isOpen: false, wasLoaded: false, isGivenUp: false, hasChanges: false, needsRescue: false };
    const entry: Entry = { key, fence, lastUsed: Date.now(), calls: 0, dropText, ...unused, ...flags };
    this.#entries.set(key, entry);
    return entry;
  }

  /** storedEntryFor is like entryFor. It also brings the entry to the stored version, or replaces it. */
  async #storedEntryFor(task: Task, method: Method, type: StateType): Promise<Entry> {
    const store = storeOf(task, this.definition);
    let entry = await this.#entryFor(task, method);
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
        this.#discardStrayChange(state, background);
        if (await this.#rollBack(entry, state, task)) return entry;
      }
      await this.#drop(entry, 'its stored state was replaced or deleted', task);
      task.times?.add('load', readingMs);
      entry = await this.#entryFor(task, method);
    }
    task.times?.begin('load');
    try {
      current ??= store.version ? await store.load() : { version: '', cursor: store.cursor, stored: new Map() };
      entry.state = new KeyState(type, this.#name(task.key), current, this.log);
      entry.state.events.begin(current.cursor);
      return entry;
    } catch (error) {
      this.#entries.delete(task.key); // it has no instance yet
      throw error;
    } finally {
      task.times?.end();
    }
  }

  /** reloadState gives an instance a newly decoded state. */
  async #reloadState(entry: Entry, task: Task): Promise<void> {
    const current = await storeOf(task, this.definition).load();
    if (!entry.state?.adopt(current.version)) return; // the state was replaced, so the commit must fail
    this.#discardStrayChange(entry.state, background);
    entry.state = new KeyState(this.definition.stateType as StateType, this.#name(task.key), current, this.log);
    entry.state.events.begin(current.cursor);
  }

  /** callStored runs a method, and attaches its commit to the task, or rolls the state back. */
  async #callStored(entry: Entry, state: KeyState, task: Task, invoke: () => Promise<unknown>): Promise<unknown> {
    timed(task.times, 'save', () => this.#discardStrayChange(state, background));
    state.beginCall(entry.instance as Stateful);
    try {
      const output = await invoke();
      for (const [name, timer] of state.timers) {
        const target = this.definition.methods.find((method) => method.name === timer?.call?.method);
        // Otherwise, the timer would fail for ever.
        await (target &&
          parseArgument(target, { input: timer?.call?.input }).catch((error: unknown) => {
            throw new TypeError(`the timer ${show(name)} can't make its call: ${messageOf(error)}`);
          }));
      }
      task.signal.throwIfAborted();
      const commit = timed(task.times, 'save', () => state.endCall((this.definition.keepSeconds ?? 0) * 1000));
      state.reported = storeOf(task, this.definition).attach(commit);
      return output;
    } catch (error) {
      await this.#rollBack(entry, state, task);
      throw error;
    }
  }

  /** rollBack returns to the committed state, and lets the instance follow. If that fails, it closes the instance. */
  async #rollBack(entry: Entry, state: KeyState, task: Task): Promise<boolean> {
    state.rollBack();
    const instance = entry.instance as Stored<object> | undefined;
    if (!instance?.rollback || entry.isGivenUp) return true;
    this.#discardStrayChange(state, background);
    try {
      await this.#during(entry, task, 'rollback', () => instance.rollback?.());
    } catch (cause) {
      this.#reportFailure('rollback', entry, cause);
      await this.#drop(entry, 'rollback has failed', task);
      return false;
    }
    this.#discardStrayChange(state, 'rollback');
    return true;
  }

  #discardStrayChange(state: KeyState | undefined, culprit: string): void {
    const problem = state?.discardStrayChange(culprit);
    if (problem) this.log.error(problem);
  }

  async #load(entry: Entry, task: Task): Promise<Stateful> {
    try {
      const loaded = await this.#during(entry, task, 'load', async () => {
        const instance = construct(this.definition.type, entry);
        entry.instance = instance;
        const hidden = entry.state && reservedInStored.find((name) => Object.hasOwn(instance, name));
        if (hidden) throw new NonRetryableError(`the field ${hidden} hides a member of Stored; choose another name`);
        await instance.load?.();
        const stray = entry.state?.discardStrayChange('load');
        if (stray) throw new StateError(stray);
        parseLastCall(instance.lastCall);
        entry.needsRescue = true;
        return instance;
      });
      this.#open(entry);
      return loaded;
    } catch (cause) {
      const error = this.#reportFailure('load', entry, cause);
      await this.#close(entry, task);
      throw error;
    }
  }

  #open(entry: Entry): void {
    entry.isOpen = true;
    entry.wasLoaded = true;
    this.#shared.admit(entry.key);
  }

  #dismissShared(entry: Entry, graceMs: number): Promise<void> {
    entry.isOpen = false;
    return this.#shared.dismiss(entry, graceMs);
  }

  async #save(entry: Entry, task: Task): Promise<void> {
    try {
      await this.#during(entry, task, 'save', () => entry.instance?.save?.());
      entry.hasChanges = false;
    } catch (cause) {
      this.#fences.retire(entry, 'failed save');
      throw this.#reportFailure('save', entry, cause);
    }
  }

  /** rescue saves an instance outside of a task, with as many attempts as a free run has. */
  async #rescue(entry: Entry): Promise<void> {
    const { key, fence } = entry;
    const { signal } = this.#closing;
    setMaxListeners(0, signal); // all rescues share it
    const task = { key, fence, runId: randomUUID(), signal, stream: async () => {} };
    for (let retriesLeft = freeRetries; ; retriesLeft--) {
      const attempt = async () => {
        if (!entry.needsRescue || signal.aborted || this.#entries.get(key) !== entry) return false;
        // If the report of this call is lost, the cluster sends the call again.
        if (entry.latestCall && entry.instance) entry.instance.lastCall = JSON.stringify(entry.latestCall);
        entry.needsRescue = await this.#save(entry, task).then(
          () => false,
          (error) => retriesLeft > 0 && !describeFailure(error).isFinal, // #save has logged it
        );
        return entry.needsRescue;
      };
      const mustRetry = await this.#queue.run(key, () => this.#rescueSlots.run(attempt));
      if (!mustRetry) break;
      await pause(rescuePauseMs);
    }
    this.#rescues.delete(key);
  }

  /** drop closes an instance that may have changes. */
  #drop(entry: Entry, reason: string, task?: Task): Promise<void> {
    this.#reportUnsaved(entry, reason, 'error');
    return this.#close(entry, task);
  }

  #reportUnsaved(entry: Entry, reason: string, level: 'warn' | 'error', failsStop = true): void {
    if (entry.hasChanges && this.#hasSave) {
      this.unsaved++;
      if (failsStop && (this.isStopping || this.#isDrained)) this.unsavedInStop++;
      this.log[level](`${this.#name(entry.key)} is dropped without being saved: ${reason}`);
    }
    entry.hasChanges = false;
  }

  /** close closes an instance. If an attempt causes this, it gets the time and the log lines of the hook. */
  async #close(entry: Entry, task: Task | undefined): Promise<void> {
    if (this.#entries.get(entry.key) !== entry) return;
    await this.#dismissShared(entry, sharedGraceMs);
    if (entry.wasLoaded) this.#fences.retire(entry, 'closed instance');
    const giveUp = () => entry.running?.giveUp(new Error(`it hasn't returned within ${stalledSeconds} s`));
    const timer = setTimeout(giveUp, stalledSeconds * 1000).unref();
    try {
      await this.#during(entry, task, 'close', () => entry.instance?.close?.());
    } catch (cause) {
      this.#reportFailure('close', entry, cause);
    }
    clearTimeout(timer);
    this.#discardStrayChange(entry.state, background);
    this.#entries.delete(entry.key);
  }

  /** during runs the user's code. Except in close, the task is available through the instance. */
  async #during<T>(entry: Entry, task: Task | undefined, code: Method | Hook, fn: () => T): Promise<Awaited<T>> {
    const isHook = typeof code === 'string';
    entry.task = code === 'close' ? undefined : task;
    const scope = new Scope(this.definition, entry.key, entry.task, isHook);
    scope.owner = task;
    entry.scope = scope;
    if (!isHook) task?.times?.begin('method');
    else if (code === 'load') task?.times?.begin('load');
    else if (code !== 'rollback' && entry.instance?.[code]) task?.times?.begin('save');
    try {
      return await new Promise<Awaited<T>>((resolve, giveUp) => {
        entry.running = { patienceSeconds: isHook ? stalledHookSeconds : code.timeoutSeconds, giveUp };
        Promise.resolve(scope.run(fn)).then(resolve, giveUp);
      });
    } finally {
      task?.times?.end();
      scope.end();
      entry.task = undefined;
      entry.scope = undefined;
      entry.running = undefined;
      entry.lastUsed = Date.now();
    }
  }

  /** reportFailure logs the failure of a hook, and returns the error for the task. */
  #reportFailure(hook: Hook, entry: Entry, cause: unknown): Error {
    const isForCaller = cause instanceof AppError || cause instanceof StateError;
    if (isForCaller && hook !== 'close' && hook !== 'rollback') return cause;
    const message = `${hook} of ${this.#name(entry.key)} failed: ${reasonOf(cause)}`;
    this.log.error(`${message}\n${stackOf(cause)}`.trimEnd());
    return new (describeFailure(cause).isFinal ? NonRetryableError : Error)(message, { cause });
  }

  #name(key: string): string {
    return `${this.definition.title} ${show(key)}`;
  }
}

/** parseLastCall decodes an instance's lastCall. It returns undefined if the user's store had none. */
function parseLastCall(text: unknown): Record<string, unknown> | undefined {
  if (text === null || text === undefined || text === '') return undefined;
  try {
    const last: unknown = typeof text === 'string' ? JSON.parse(text) : undefined;
    if (isObject(last) && typeof last.run_id === 'string') return last;
  } catch {
    // The error below says more than the parser's error.
  }
  throw new Error(`lastCall is ${show(text)}: load must set it to the text that save has stored, or to null`);
}
