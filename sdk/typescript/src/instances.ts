import { AsyncLocalStorage } from 'node:async_hooks';
import { randomInt } from 'node:crypto';
import { NonRetryableError } from '@hatchet-dev/typescript-sdk/v1';
import { parentRunContextManager } from '@hatchet-dev/typescript-sdk/v1/parent-run-context-vars';
import type { Definition, Method } from './definition.js';
import { KeyQueue } from './key-queue.js';
import { isObject, show } from './options.js';
import { type Binding, construct, type Stateful, type Task } from './stateful.js';
import { copyAsJson, messageOf, parseArgument } from './values.js';

/** freeRetries is how often a failed free run is tried again. */
export const freeRetries = 3;

export interface Log {
  warn(message: string): unknown;
  error(message: string): unknown;
}

export interface FencedKey {
  readonly key: string;
  readonly fence: number;
}

/** FindStale returns the given keys that certainly aren't bound to this worker with their fence any more. */
export type FindStale = (keys: readonly FencedKey[]) => Promise<FencedKey[]>;

interface Entry extends Binding {
  /** Undefined until the constructor has returned. */
  instance: Stateful | undefined;
  lastUsed: number;
}

const running = new AsyncLocalStorage<{ definition: Definition; key: string; isHook: boolean; hasEnded: boolean }>();

/** isInsideKey reports whether the calling code is part of an unfinished method or hook of this key. */
export function isInsideKey(definition: Definition, key: string): boolean {
  const store = running.getStore();
  return store?.definition === definition && store.key === key && !store.hasEnded;
}

/** isInsideHook reports whether the calling code is part of a hook. */
export function isInsideHook(): boolean {
  return running.getStore()?.isHook ?? false;
}

/**
 * Instances holds the instances of one class in one worker. Workers and tests without a cluster both use it.
 *
 * The cluster sends one task of a key at a time, but the function of a cancelled task can still be running. So all code
 * that uses or removes an instance runs in the queue of its key. An instance serves only tasks with its own fence: a
 * higher fence means that another worker may have changed the state, and a lower fence belongs to an outdated task.
 *
 * An instance is closed without a save whenever its state may differ from the state that the next load must see.
 */
export class Instances {
  readonly #entries = new Map<string, Entry>();
  readonly #queue = new KeyQueue();

  constructor(
    readonly definition: Definition,
    private readonly log: Log,
    private readonly findStale: FindStale,
  ) {}

  get size(): number {
    return this.#entries.size;
  }

  get(key: string): Stateful | undefined {
    return this.#entries.get(key)?.instance;
  }

  /** call runs a method, after loading the instance if necessary, and returns the result as a JSON value. */
  call(method: Method, input: unknown, task: Task): Promise<unknown> {
    return this.#queue.run(task.key, async () => {
      task.signal.throwIfAborted();
      const argument = await parseArgument(method, input);
      const entry = await this.#entryFor(task);
      const instance = entry.instance ?? (await this.#load(entry, task));
      task.signal.throwIfAborted();
      const invoke = async () => {
        const result = await this.#during(entry, task, 'method', () => method.fn.call(instance, argument));
        return copyAsJson(result, `the result of ${method.title}`);
      };
      if (!method.save) return invoke();
      try {
        const last = parseLastCall(instance.lastCall);
        if (last?.run_id === task.runId) return last.output;
        const output = await invoke();
        task.signal.throwIfAborted();
        instance.lastCall = JSON.stringify({ run_id: task.runId, output });
        await this.#save(entry, task);
        return output;
      } catch (error) {
        await this.#close(entry);
        throw error;
      }
    });
  }

  /** free saves and closes the instance of a key. If the save fails, the instance stays for the next attempt. */
  free(task: Task, isLastAttempt: boolean): Promise<void> {
    return this.#queue.run(task.key, async () => {
      task.signal.throwIfAborted();
      const entry = this.#entries.get(task.key);
      if (!entry || entry.fence > task.fence) return;
      try {
        if (entry.fence === task.fence) await this.#save(entry, task);
      } catch (error) {
        if (isLastAttempt || error instanceof NonRetryableError) {
          this.log.error(`${this.#name(task.key)} leaves this worker without being saved`);
          await this.#close(entry);
        }
        throw error;
      }
      await this.#close(entry);
    });
  }

  /** closeLeftovers closes instances whose keys have left without a free run, if they were last used before a time. */
  async closeLeftovers(usedBefore = Number.POSITIVE_INFINITY): Promise<void> {
    const candidates = [...this.#entries.values()].filter((entry) => entry.lastUsed < usedBefore);
    try {
      for (const { key, fence } of await this.findStale(candidates)) {
        const entry = this.#entries.get(key);
        // A load that waited for a busy key could wait for itself, or for a function that never returns.
        if (entry?.fence === fence && !this.#queue.isBusy(key)) await this.#queue.run(key, () => this.#close(entry));
      }
    } catch (error) {
      this.log.warn(`can't check which keys of ${this.definition.name} have left this worker: ${messageOf(error)}`);
    }
  }

  /** closeAll closes each instance without a save, as soon as its running call has returned. */
  async closeAll(): Promise<void> {
    await Promise.all([...this.#entries.values()].map((entry) => this.#queue.run(entry.key, () => this.#close(entry))));
  }

  /** entryFor returns the entry with the task's fence. A new entry has no instance yet. */
  async #entryFor({ key, fence }: Task): Promise<Entry> {
    const old = this.#entries.get(key);
    if (old?.fence === fence) return old;
    if (old && old.fence > fence) {
      throw new Error(
        `${this.#name(key)} has the fence ${old.fence}, so this attempt with the fence ${fence} is outdated`,
      );
    }
    if (old) await this.#close(old);
    if (this.size >= (this.definition.maxKeys ?? Number.POSITIVE_INFINITY)) await this.closeLeftovers();
    const entry: Entry = { key, fence, task: undefined, instance: undefined, lastUsed: Date.now() };
    this.#entries.set(key, entry);
    return entry;
  }

  async #load(entry: Entry, task: Task): Promise<Stateful> {
    try {
      return await this.#during(entry, task, 'hook', async () => {
        const instance = construct(this.definition.type, entry);
        entry.instance = instance;
        await instance.load?.();
        parseLastCall(instance.lastCall);
        return instance;
      });
    } catch (cause) {
      const error = this.#reportFailure('load', entry, cause);
      await this.#close(entry);
      throw error;
    }
  }

  async #save(entry: Entry, task: Task): Promise<void> {
    try {
      await this.#during(entry, task, 'hook', () => entry.instance?.save?.());
    } catch (cause) {
      throw this.#reportFailure('save', entry, cause);
    }
  }

  async #close(entry: Entry): Promise<void> {
    if (this.#entries.get(entry.key) !== entry) return;
    try {
      await this.#during(entry, undefined, 'hook', () => entry.instance?.close?.());
    } catch (cause) {
      this.#reportFailure('close', entry, cause);
    }
    this.#entries.delete(entry.key);
  }

  /** during runs the user's code, with the task available through the instance. */
  async #during<T>(entry: Entry, task: Task | undefined, kind: 'method' | 'hook', fn: () => T): Promise<Awaited<T>> {
    const store = { definition: this.definition, key: entry.key, isHook: kind === 'hook', hasEnded: false };
    entry.task = task;
    try {
      return await running.run(store, () => (store.isHook ? withOwnChildNumbers(fn) : fn()));
    } finally {
      store.hasEnded = true;
      entry.task = undefined;
      entry.lastUsed = Date.now();
    }
  }

  /** reportFailure logs the failure of a hook, and returns the error for the task. */
  #reportFailure(hook: string, entry: Entry, cause: unknown): Error {
    const failed = `${hook} of ${this.#name(entry.key)} failed`;
    this.log.error(`${failed}: ${(cause instanceof Error && cause.stack) || messageOf(cause)}`);
    const message = `${failed}: ${messageOf(cause)}`;
    return cause instanceof NonRetryableError ? new NonRetryableError(message) : new Error(message, { cause });
  }

  #name(key: string): string {
    return `${this.definition.title} ${show(key)}`;
  }
}

/**
 * withOwnChildNumbers calls a hook. The cluster recognizes a child run by its number, and only some attempts run a hook.
 * With shared numbers, the method would get the children of `load` in the next attempt.
 */
function withOwnChildNumbers<T>(hook: () => T): T {
  const parent = parentRunContextManager.getContext();
  if (!parent) return hook();
  return parentRunContextManager.runWithContext({ ...parent, childIndex: randomInt(2 ** 20, 2 ** 30) }, hook);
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
  throw new TypeError(`lastCall is ${show(text)}: load must set it to the text that save has stored, or to null`);
}
