import type { Log } from '../base/log.js';
import { show } from '../base/options.js';
import type { Envelope } from '../base/values.js';
import { pause, untilAborted, within } from '../base/waiting.js';
import { type Definition, encodeResult, type Method, titleOf } from '../definition.js';
import { Scope, storeOf, type Task } from '../scope.js';
import { SharedState } from '../state/copy.js';
import { emptyCommit } from '../state/key-state.js';
import { createLists } from '../state/list-version.js';
import { checkTextEnd, type Stateful } from '../stateful.js';
import { parseArgument } from '../validation.js';
import type { Entry } from './entries.js';
import { throwIfRefused } from './refusals.js';
import { stepsOf } from './steps.js';

/** Running shared calls have this time to return before their instance is closed. */
export const sharedGraceMs = 5000;

/** A method has this time to return after its signal has aborted. Then its call ends without it. */
const abandonSeconds = 2;

/** Host is the owner of the instances. */
export interface Host {
  /** Returns the instance that admits the task now, if there is one. */
  findOpen(task: Task): Entry | undefined;
  /** Loads an instance for the task if no other code has or awaits the key's turn. Otherwise, it awaits `change`. */
  loadOrWait(task: Task, method: Method, change: Promise<void>): Promise<unknown>;
}

interface SharedCall {
  readonly task: Task;
  /** Set when the call is admitted. */
  entry?: Entry | undefined;
  scope?: Scope;
  /** Resolves when the call has left. */
  ended?: Promise<unknown>;
  wake?(): void;
}

/**
 * SharedCalls executes the calls of a class's shared methods. They run beside the key's queue, so a long method can't
 * delay them. Each call passes through these steps:
 *
 *     waiting --an instance with its fence is open--> admitted --the method returns--> gone
 *
 * An instance is open from the end of `load` until it begins to leave. A waiting call never joins a busy queue: the code
 * in the queue either opens an instance, or ends. The host calls `admit` in both cases. If the queue is empty, the call
 * loads the instance itself.
 *
 * Before `close`, and before the `save` of a free run, the host stops admitting calls, and awaits `dismiss`. So shared
 * methods delay these hooks only for a limited time. Only an abandoned method, which has ignored its signal, overlaps them.
 */
export class SharedCalls {
  readonly #byKey = new Map<string, Set<SharedCall>>();

  constructor(
    private readonly definition: Definition,
    private readonly log: Pick<Log, 'warn' | 'error'>,
    private readonly host: Host,
  ) {}

  isBusy(key: string): boolean {
    return this.#byKey.has(key);
  }

  /** call runs a shared method, and returns the envelope of the result. */
  call(method: Method, input: Envelope, task: Task): Promise<Envelope> {
    const call: SharedCall = { task };
    const calls = this.#byKey.get(task.key) ?? new Set();
    this.#byKey.set(task.key, calls.add(call));
    const result = this.#execute(call, method, input).finally(() => {
      call.scope?.end();
      if (!call.scope?.hasReturned) call.scope?.shared?.state?.noteFailure();
      if (call.entry) call.entry.lastUsed = Date.now();
      if (calls.delete(call) && calls.size === 0) this.#byKey.delete(task.key);
    });
    call.ended = result.catch(() => {});
    return result;
  }

  /** admit lets the waiting calls of a key enter its instance if it is open. The others check the queue again. */
  admit(key: string): void {
    for (const call of this.#byKey.get(key) ?? []) {
      call.entry ??= this.host.findOpen(call.task);
      call.wake?.();
    }
  }

  /** interrupt fails the waiting and running attempts of a key that match. It doesn't wait for their methods. */
  interrupt(key: string, matches: (call: Pick<SharedCall, 'task' | 'entry'>) => boolean): void {
    for (const call of this.#byKey.get(key) ?? []) {
      if (!matches(call)) continue;
      call.task.interrupt?.(
        new Error(`the shared call was interrupted, because ${titleOf(this.definition, key)} is being closed`),
      );
    }
  }

  /** dismiss waits until no call uses an instance. It interrupts the calls after graceMs. */
  async dismiss(entry: Entry, graceMs: number): Promise<void> {
    const calls = [...(this.#byKey.get(entry.key) ?? [])].filter((call) => call.entry === entry);
    if (calls.length === 0) return;
    const ended = Promise.all(calls.map((call) => call.ended));
    if (graceMs > 0 && (await Promise.race([ended, pause(graceMs)]))) return;
    this.interrupt(entry.key, (call) => call.entry === entry);
    await ended;
  }

  async #execute(call: SharedCall, method: Method, input: Envelope): Promise<Envelope> {
    const { task } = call;
    const argument = await parseArgument(method, input);
    call.entry ??= this.host.findOpen(task);
    while (!call.entry) {
      task.signal.throwIfAborted();
      const change = new Promise<void>((resolve) => {
        call.wake = resolve;
      });
      await this.host.loadOrWait(task, method, change);
      call.entry ??= this.host.findOpen(task);
    }
    const { entry } = call;
    const state = await this.#stateFor(entry, task);
    task.signal.throwIfAborted();
    const scope = new Scope(this.definition, this.log, task.key, task, false, { binding: entry, state });
    call.scope = scope;
    const run = async () => scope.run(() => method.fn.call(entry.instance as Stateful, argument));
    task.times?.begin('method');
    const running = run();
    entry.folder?.keepFor(running);
    const result = await this.#awaitOrAbandon(running, method, task).finally(async () => {
      await stepsOf(scope)?.waitForRunning(); // for calls of other keys that the method hasn't awaited
      throwIfRefused(scope);
    });
    scope.hasReturned = true;
    task.times?.end(); // after an error, the report ends the step
    task.signal.throwIfAborted();
    state?.checkUnchanged(method.title);
    checkTextEnd(task);
    const output = encodeResult(method, result);
    void task.store?.attach({ ...emptyCommit, isShared: true });
    return { output };
  }

  /** awaitOrAbandon returns the result of a method. After an abort, it waits only for a limited time, and throws. */
  async #awaitOrAbandon(running: Promise<unknown>, method: Method, task: Task): Promise<unknown> {
    try {
      return await untilAborted(running, [task.signal]);
    } catch (error) {
      if (await within(abandonSeconds * 1000, Promise.allSettled([running]))) throw error;
      this.log.error(
        `the shared method ${method.title} of the key ${show(task.key)} is abandoned, because it is still running ` +
          `${abandonSeconds} s after its interruption; pass this.signal to slow work`,
      );
      throw error;
    }
  }

  /** stateFor returns the committed state for a call, if the class is stored. */
  async #stateFor({ state }: Entry, task: Task): Promise<SharedState | undefined> {
    const { stateType } = this.definition;
    if (!stateType) return undefined;
    const [store, title] = [storeOf(task, this.definition), titleOf(this.definition, task.key)];
    const owner = { type: stateType, key: task.key, title };
    const known = state?.findReading(store.version);
    if (known) return new SharedState(owner, store.cursor, known.lists, () => known);
    const loaded = await untilAborted(store.load(), [task.signal]);
    const read = () => stateType.readKey(title, loaded);
    return new SharedState(owner, loaded.cursor, createLists(loaded.lists), read);
  }
}
