import type { Log } from '../base/log.js';
import { isObject, show } from '../base/options.js';
import { stackOf } from '../base/stack.js';
import { untilAborted } from '../base/waiting.js';
import { reservedInStored } from '../declare.js';
import { type Definition, encodeResult, type Method, titleOf } from '../definition.js';
import { AppError, messageOf, NonRetryableError, reasonOf, StateError } from '../errors.js';
import { constructWithFolder } from '../folder.js';
import { type DeclaredPort, findPorts } from '../port.js';
import { amountFor, amountInThousandths, constructWithResource, type ResourcePolicy } from '../resource.js';
import { type FolderStore, type LockedFolder, type OpenPorts, Scope, type Task } from '../scope.js';
import type { KeyState } from '../state/key-state.js';
import { checkTextEnd, type Stateful } from '../stateful.js';
import type { Stored } from '../stored.js';
import { bindLists } from '../stored-list.js';
import type { Declarations } from '../trial.js';
import { type Entries, type Entry, stalledSeconds } from './entries.js';
import { describeFailure } from './failure.js';
import type { Fences } from './fences.js';
import { HeldFolder, lostFolder } from './held-folder.js';
import { HeldPorts, lostPorts } from './held-ports.js';
import type { LocalResources } from './local-resources.js';
import { type SharedCalls, sharedGraceMs } from './shared-calls.js';
import { finishSteps, stepsOf } from './steps.js';

/** A call waits this long for a hook. A load goes on after its call has ended, so that the next call finds the instance. */
const stalledHookSeconds = 10 * 60;

type Hook = 'load' | 'save' | 'rollback' | 'close';

/**
 * Hooks runs the user's code of one class's instances: their hooks and their methods. It counts the instances that lose
 * their changes. The caller must have the turn of the key, except for a report of unsaved changes.
 */
export class Hooks {
  isStopping = false;
  /** When the drain of a stopping worker ends, by performance.now. */
  stopDeadline = Number.POSITIVE_INFINITY;
  /** An agent drains the worker before it passes a signal on. So such a drain counts as a part of the stop. */
  isDrained = false;
  /** The number of instances that were dropped with changes. */
  unsaved = 0;
  unsavedInStop = 0;

  constructor(
    private readonly definition: Definition,
    private readonly log: Pick<Log, 'warn' | 'error'>,
    private readonly entries: Entries,
    private readonly fences: Fences,
    private readonly shared: SharedCalls,
    private readonly declared: Declarations,
    private readonly resources: LocalResources,
  ) {}

  get hasSave(): boolean {
    return 'save' in this.definition.type.prototype;
  }

  get canRescue(): boolean {
    return this.definition.isFenced && this.hasSave;
  }

  async load(entry: Entry, task: Task): Promise<Stateful> {
    if (this.declared.resource) await this.#claimResource(entry, task, this.declared.resource);
    if (this.declared.folder) await this.#awaitFolder(entry, task, (folders) => this.#openFolder(entry, folders));
    const instance = await this.#runLoad(entry, task);
    const folder = entry.folder?.locked;
    if (folder) await this.#awaitFolder(entry, task, () => confirmFolder(folder));
    if (entry.ports) await entry.ports.admit();
    this.open(entry);
    task.times?.noteLoaded();
    return instance;
  }

  /** claimResource gets the key's amount from the cluster. Unlike `load`, it ends with its call. A failure closes the entry. */
  async #claimResource(entry: Entry, task: Task, policy: ResourcePolicy): Promise<void> {
    try {
      const evaluate = () => untilAborted(amountFor(this.definition, policy, entry.key), [task.signal]);
      const amount = await this.during(entry, task, 'load', evaluate);
      const thousandths = amountInThousandths(amount);
      task.times?.begin('load');
      entry.isClaiming = true;
      await task.claimResource?.(entry.fence, thousandths);
      entry.isClaiming = false;
      const warn = () =>
        this.log.warn(
          `${titleOf(this.definition, entry.key)} waits for the resource ${policy.name}, ` +
            'until the instances whose keys have left this worker are closed',
        );
      entry.resource = { amount, release: await this.resources.hold(policy.name, thousandths, task.signal, warn) };
      task.times?.end();
    } catch (cause) {
      task.times?.end();
      const error = task.signal.aborted ? task.signal.reason : this.reportFailure('load', entry, cause);
      await this.close(entry, task);
      throw error;
    }
  }

  async #runLoad(entry: Entry, task: Task): Promise<Stateful> {
    let loading: Promise<unknown> | undefined;
    try {
      return await this.during(entry, task, 'load', async () => {
        const { definition, declared } = this;
        const instance = constructWithResource(definition, declared, entry.resource?.amount, () =>
          constructWithFolder(definition, entry, entry.folder?.locked, declared),
        );
        entry.instance = instance;
        const hidden = entry.state && reservedInStored.find((name) => Object.hasOwn(instance, name));
        if (hidden) throw new NonRetryableError(`the field ${hidden} hides a member of Stored; choose another name`);
        if (instance.save && !this.hasSave) {
          throw new NonRetryableError('the hook save is a field: write it as a method, as in `async save() { ... }`');
        }
        bindLists(definition, instance);
        const ports = findPorts(definition, instance, declared);
        if (ports.length > 0) await this.#openPorts(entry, task, ports);
        loading = Promise.resolve(instance.load?.());
        await loading;
        if (entry.ports?.isLost) throw new Error(lostPorts);
        const stray = entry.state?.discardStrayChange('load');
        if (stray) throw new StateError(stray);
        parseLastCall(instance.lastCall);
        entry.needsRescue = true;
        return instance;
      });
    } catch (cause) {
      // The deletion of a key with a folder cancels its load, which isn't the class's fault.
      const isCancelled = entry.folder && task.signal.aborted && isCausedBy(cause, task.signal.reason);
      const error = isCancelled ? cause : this.reportFailure('load', entry, cause);
      const { instance } = entry;
      await this.close(entry, task);
      if (entry.isGivenUp && entry.resource && loading) void this.#closeAfter(loading, entry, instance);
      throw error;
    }
  }

  /** closeAfter runs `close` again when a load that was given up ends, because the load can have taken more memory since. */
  async #closeAfter(loading: Promise<unknown>, entry: Entry, instance: Stateful | undefined): Promise<void> {
    await Promise.allSettled([loading]);
    const scope = new Scope(this.definition, this.log, entry.key, undefined, true);
    try {
      await scope.run(() => instance?.close?.());
    } catch (cause) {
      this.reportFailure('close', entry, cause);
    }
    scope.end();
  }

  /** awaitFolder makes a request about a folder, whose result is false if the key has left. A failure closes the entry. */
  async #awaitFolder(entry: Entry, task: Task, request: (folders: FolderStore) => Promise<boolean>): Promise<void> {
    const folders = task.folders as FolderStore;
    let error: unknown;
    task.times?.begin('load');
    try {
      if (await request(folders)) return;
      folders.cancelAttempt();
    } catch (cause) {
      const message = `can't use the folder of ${titleOf(this.definition, entry.key)}: ${messageOf(cause)}`;
      error = new (describeFailure(cause).isFinal ? NonRetryableError : Error)(message);
    } finally {
      task.times?.end();
    }
    await this.close(entry, task);
    throw task.signal.aborted ? task.signal.reason : error;
  }

  async #openFolder(entry: Entry, folders: FolderStore): Promise<boolean> {
    const locked = await folders.open(entry.fence, () => this.#dropForLostFolder(entry));
    if (locked) entry.folder = new HeldFolder(locked);
    return !!locked;
  }

  #openPorts(entry: Entry, task: Task, ports: readonly DeclaredPort[]): Promise<void> {
    const onLost = () => held.lose();
    const request = { fence: entry.fence, folder: entry.folder?.locked, ports, onLost };
    const held: HeldPorts = new HeldPorts(task.openPorts?.(request) as OpenPorts, ports);
    entry.ports = held; // before the wait, so that close finds the ports of a load that is given up
    return held.connect();
  }

  /** dropForLostFolder interrupts the code of an instance whose files another process may be using, and closes the instance. */
  #dropForLostFolder(entry: Entry): void {
    if (this.entries.get(entry.key) !== entry) return;
    const message = `${titleOf(this.definition, entry.key)} is closed: ${lostFolder}`;
    this.log.warn(message);
    entry.ports?.cancelStarts(lostFolder);
    entry.task?.interrupt?.(new Error(message));
    void this.dismissShared(entry, 0);
    void this.entries.queue.run(entry.key, () => this.drop(entry, lostFolder));
  }

  /** open admits shared calls to an instance. */
  open(entry: Entry): void {
    entry.isOpen = true;
    entry.wasLoaded = true;
    this.shared.admit(entry.key);
  }

  dismissShared(entry: Entry, graceMs: number): Promise<void> {
    entry.isOpen = false;
    return this.shared.dismiss(entry, graceMs);
  }

  /** runMethod runs a method that isn't shared, and returns the JSON values of its result. */
  async runMethod(entry: Entry, task: Task, method: Method, argument: unknown): Promise<unknown> {
    const instance = entry.instance as Stateful;
    entry.hasChanges = true;
    entry.needsRescue = false;
    entry.latestCall = undefined;
    try {
      const result: unknown = await this.during(entry, task, method, () => method.fn.call(instance, argument));
      checkTextEnd(task);
      return encodeResult(method, result);
    } finally {
      // A method that the stop has interrupted has done half of its work, and starts again on another worker.
      const wasInterrupted = this.isStopping && task.signal.aborted;
      entry.needsRescue = !entry.isGivenUp && !wasInterrupted;
      entry.ports?.noteCallEnd();
    }
  }

  async save(entry: Entry, task: Task): Promise<void> {
    const instance = entry.instance as Stored<object> | undefined;
    const state = instance?.save && !entry.isGivenUp ? entry.state : undefined;
    try {
      this.discardStrayChange(state); // the hook must not get another key's change
      if (state?.replaced.size && instance?.rollback) {
        await this.during(entry, task, 'save', () => instance.rollback?.()); // it must see the lists as save does
        this.discardStrayChange(state, 'rollback');
      }
      await this.during(entry, task, 'save', () => instance?.save?.());
      entry.hasChanges = false;
    } catch (cause) {
      this.fences.retire(entry);
      throw this.reportFailure('save', entry, cause);
    }
  }

  /** close closes an instance. If an attempt causes this, it gets the time and the log lines of the hook. */
  async close(entry: Entry, task: Task | undefined): Promise<void> {
    if (this.entries.get(entry.key) !== entry) return;
    await this.dismissShared(entry, sharedGraceMs);
    if (entry.ports) await entry.ports.cut();
    if (entry.wasLoaded) this.fences.retire(entry);
    // When the free run ends, the cluster gives the amount of a resource to other keys.
    const seconds = entry.resource ? stalledHookSeconds : stalledSeconds;
    const giveUp = () => entry.running?.giveUp(new Error(`it hasn't returned within ${seconds} s`));
    const timer = setTimeout(giveUp, seconds * 1000).unref();
    /** Defined while the hook runs, also after it was given up. */
    let closing: Promise<unknown> | undefined;
    const runClose = () => {
      const returned = entry.instance?.close?.();
      closing = Promise.resolve(returned).finally(() => {
        closing = undefined;
      });
      return closing;
    };
    try {
      await this.during(entry, task, 'close', runClose);
    } catch (cause) {
      this.reportFailure('close', entry, cause);
    }
    clearTimeout(timer);
    if (entry.ports) await entry.ports.close();
    this.discardStrayChange(entry.state);
    entry.folder?.release();
    const release = () => entry.resource?.release();
    if (closing) closing.then(release, release);
    else release();
    entry.instance = undefined; // a timer or a connection that a shared method has created can still refer to the entry
    this.entries.delete(entry.key);
  }

  /** drop closes an instance that may have changes. */
  drop(entry: Entry, reason: string, task?: Task): Promise<void> {
    this.reportUnsaved(entry, reason, 'error');
    return this.close(entry, task);
  }

  reportUnsaved(entry: Entry, reason: string, level: 'warn' | 'error', failsStop = true): void {
    if (entry.hasChanges && this.hasSave) {
      this.unsaved++;
      const isPartOfStop = this.isStopping || this.isDrained;
      if (failsStop && isPartOfStop) this.unsavedInStop++;
      this.log[level](`${titleOf(this.definition, entry.key)} is dropped without being saved: ${reason}`);
    }
    entry.hasChanges = false;
  }

  discardStrayChange(state: KeyState | undefined, culprit = 'a hook or background work'): void {
    const problem = state?.discardStrayChange(culprit);
    if (problem) this.log.error(problem);
  }

  /** during runs the user's code. Except in close, the task is available through the instance. */
  async during<T>(entry: Entry, task: Task | undefined, code: Method | Hook, fn: () => T): Promise<Awaited<T>> {
    const isHook = typeof code === 'string';
    entry.task = code === 'close' ? undefined : task;
    const scope = new Scope(this.definition, this.log, entry.key, entry.task, isHook);
    scope.owner = task;
    scope.state = entry.state;
    if ((code === 'save' || code === 'close') && task?.key === entry.key) {
      scope.storedVersion = task.freedVersion ?? task.store?.version;
    }
    entry.scope = scope;
    if (isHook) scope.state?.beginHook();
    if (!isHook) task?.times?.begin('method');
    else if (code === 'load') task?.times?.begin('load');
    else if (code !== 'rollback' && entry.instance?.[code]) task?.times?.begin('save');
    try {
      const result = await new Promise<Awaited<T>>((resolve, giveUp) => {
        entry.running = { patienceSeconds: isHook ? stalledHookSeconds : code.timeoutSeconds, giveUp };
        const running = Promise.resolve(scope.run(fn));
        // If resolve got the promise of afterReturn, giveUp would have no effect.
        running.then((value) => scope.afterReturn?.().then(() => resolve(value)) ?? resolve(value), giveUp);
        entry.folder?.keepFor(running);
      });
      const finishing = task && !isHook && finishSteps(scope, task);
      if (finishing) await finishing;
      scope.hasReturned = true;
      return result;
    } catch (error) {
      const steps = stepsOf(scope);
      if (steps && !entry.isGivenUp) await steps.waitForRunning();
      throw scope.refusal ? scope.refusal.error : error;
    } finally {
      task?.times?.end();
      scope.end();
      if (isHook) scope.state?.endHook();
      entry.task = undefined;
      entry.scope = undefined;
      entry.running = undefined;
      entry.lastUsed = Date.now();
    }
  }

  /** reportFailure logs the failure of a hook, and returns the error for the task. */
  reportFailure(hook: Hook, entry: Entry, cause: unknown): Error {
    const isForCaller = cause instanceof AppError || cause instanceof StateError;
    if (isForCaller && hook === 'load') return cause;
    const message = `${hook} of ${titleOf(this.definition, entry.key)} failed: ${reasonOf(cause)}`;
    this.log.error(`${message}\n${stackOf(cause)}`.trimEnd());
    if (isForCaller && hook === 'save') return cause;
    return new (describeFailure(cause).isFinal ? NonRetryableError : Error)(message, { cause });
  }
}

/** confirmFolder ends a load by marking a new folder as complete. It returns false if the key has left. */
async function confirmFolder(folder: LockedFolder): Promise<boolean> {
  if (folder.isLost) throw new Error(lostFolder);
  return !folder.isNew || folder.markLoaded();
}

function isCausedBy(error: unknown, reason: unknown): boolean {
  return error === reason || Object(error).cause === reason;
}

/** parseLastCall decodes an instance's lastCall. It returns undefined if the user's store had none. */
export function parseLastCall(text: unknown): Record<string, unknown> | undefined {
  if (text === null || text === undefined || text === '') return undefined;
  try {
    const last: unknown = typeof text === 'string' ? JSON.parse(text) : undefined;
    if (isObject(last) && typeof last.run_id === 'string') return last;
  } catch {
    // The error below says more than the parser's error.
  }
  throw new Error(`lastCall is ${show(text)}: load must set it to the text that save has stored, or to null`);
}
