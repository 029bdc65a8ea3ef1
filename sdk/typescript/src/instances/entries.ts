import { KeyQueue } from '../base/key-queue.js';
import type { Log } from '../base/log.js';
import { type Definition, titleOf } from '../definition.js';
import type { Task } from '../scope.js';
import type { Binding, Stateful } from '../stateful.js';
import type { HeldFolder } from './held-folder.js';
import type { HeldPorts } from './held-ports.js';

/** A task waits at least this long for code whose own task has ended. Then the instance is replaced. It also limits close. */
export const stalledSeconds = 20;

/** Entry is an instance in memory, from before its constructor until its close. */
export interface Entry extends Binding {
  /** Undefined until the constructor has returned, and after close. */
  instance: Stateful | undefined;
  folder?: HeldFolder;
  ports?: HeldPorts;
  /** True until the cluster has answered the claim of the resource. */
  isClaiming?: boolean;
  /** Set when the cluster has granted the claim, and the amount is free in this worker. The amount is in the user's unit. */
  resource?: { readonly amount: number; release(): void };
  lastUsed: number;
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

/** Running is the method or hook that is using an instance. */
interface Running {
  /** How long a call waits for it after its task has ended. */
  readonly patienceSeconds: number;
  stalledSince?: number;
  giveUp(error: Error): void;
}

/** Entries is the table of a class's instances by key, with the queue in which the code of each key takes turns. */
export class Entries extends Map<string, Entry> {
  readonly queue: KeyQueue;

  /** onIdle is called when the last function in the queue of a key has ended. */
  constructor(
    private readonly definition: Definition,
    private readonly log: Pick<Log, 'error'>,
    onIdle: (key: string) => void,
  ) {
    super();
    this.queue = new KeyQueue(onIdle);
  }

  /** inTurn runs fn in the queue of the task's key. While it waits, it gives up code that doesn't return. */
  inTurn<T>(task: Task, kind: 'call' | 'free', fn: () => Promise<T>): Promise<T> {
    if (!this.queue.isBusy(task.key)) return this.queue.run(task.key, fn);
    const timer = this.watchForStall(task, kind);
    return this.queue.run(task.key, () => {
      clearInterval(timer);
      return fn();
    });
  }

  /** watchForStall gives up the code that has the key's turn if it doesn't return. The caller must clear the timer. */
  watchForStall(task: Task, kind: 'call' | 'free'): NodeJS.Timeout {
    const check = () => {
      const entry = this.get(task.key);
      if (task.signal.aborted) clearInterval(timer);
      if (entry && (kind === 'free' || entry.fence < task.fence) && this.giveUpLoad(entry)) return;
      if (!entry?.running || !entry.task?.signal.aborted) return;
      entry.running.stalledSince ??= Date.now();
      const seconds = Math.max(stalledSeconds, kind === 'call' ? entry.running.patienceSeconds : 0);
      if (Date.now() - entry.running.stalledSince < seconds * 1000) return;
      this.#giveUp(entry, `a method or hook is still running ${seconds} s after its call has ended`);
    };
    const timer = setInterval(check, 1000).unref();
    return timer;
  }

  /** giveUpLoad frees the amount of a key that has left, if its load has outlasted its call. It reports whether it has done so. */
  giveUpLoad(entry: Entry): boolean {
    if (!entry.resource || entry.wasLoaded || !entry.running || !entry.task?.signal.aborted) return false;
    this.#giveUp(entry, 'its key has left, but its load is still running');
    return true;
  }

  #giveUp(entry: Entry, problem: string): void {
    const error = new Error(`${titleOf(this.definition, entry.key)} is replaced: ${problem}`);
    this.log.error(`${error.message}; pass this.signal to slow work`);
    entry.isGivenUp = true;
    entry.running?.giveUp(error);
  }
}
