import type { FencedKey, Task } from '../scope.js';

interface Renewal {
  /** Tasks that were assigned before a renewal have a fence from first to current. */
  readonly first: number;
  current: number;
  /** True if the current fence must not be used for another load. */
  isRetired: boolean;
}

/**
 * Fences keeps the write of a failed save from erasing later calls. Such a write can still reach the store, and passes
 * its check as long as the key has the same fence. So the worker asks the cluster for a higher fence before it loads the
 * key again. It does the same after it has closed an instance, because callers recognize an instance by its fence. A key
 * has a record from the first such event until it leaves.
 */
export class Fences {
  readonly #renewals = new Map<string, Renewal>();

  list(): FencedKey[] {
    return [...this.#renewals].map(([key, { current }]) => ({ key, fence: current }));
  }

  /** ofTask returns the fence of a task, or the fence that has replaced it in a renewal. */
  ofTask(task: Task): number {
    return this.#find(task)?.current ?? task.fence;
  }

  /** retire makes the next load with this fence renew it first. */
  retire({ key, fence }: FencedKey): void {
    const renewal = this.#renewals.get(key);
    if (!renewal || renewal.current < fence) this.#renewals.set(key, { first: fence, current: fence, isRetired: true });
    else if (renewal.current === fence) renewal.isRetired = true;
  }

  needsRenewal(task: Task): boolean {
    return this.#find(task)?.isRetired ?? false;
  }

  /** forLoad returns the fence for a new instance. If the task's fence is retired, it renews the fence first. */
  async forLoad(task: Task): Promise<number> {
    const renewal = this.#find(task);
    if (renewal?.isRetired) {
      renewal.current = (await task.renewFence?.(renewal.current)) ?? renewal.current;
      renewal.isRetired = false;
    }
    return renewal?.current ?? task.fence;
  }

  /** forget removes the record of a key that has left with this fence. */
  forget({ key, fence }: FencedKey): void {
    if ((this.#renewals.get(key)?.current ?? fence) <= fence) this.#renewals.delete(key);
  }

  #find({ key, fence }: FencedKey): Renewal | undefined {
    const renewal = this.#renewals.get(key);
    return renewal && renewal.first <= fence && fence <= renewal.current ? renewal : undefined;
  }
}
