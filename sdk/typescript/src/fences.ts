import type { Task } from './scope.js';

export interface FencedKey {
  readonly key: string;
  readonly fence: number;
}

interface Renewal {
  /** Tasks that were assigned before a renewal have a fence from first to current. */
  readonly first: number;
  current: number;
  isNeeded: boolean;
}

/**
 * Fences keeps the write of a failed save from erasing later calls. Such a write can still reach the store, and passes
 * its check as long as the key has the same fence. So the worker asks the cluster for a higher fence before it loads the
 * key again. A key has a record from a failed save until it leaves.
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

  noteFailedSave({ key, fence }: FencedKey): void {
    const renewal = this.#renewals.get(key);
    if (!renewal || renewal.current < fence) this.#renewals.set(key, { first: fence, current: fence, isNeeded: true });
    else if (renewal.current === fence) renewal.isNeeded = true;
  }

  needsRenewal(task: Task): boolean {
    return this.#find(task)?.isNeeded ?? false;
  }

  /** forLoad returns the fence for a new instance. After a failed save, it renews the fence first. */
  async forLoad(task: Task): Promise<number> {
    const renewal = this.#find(task);
    if (renewal?.isNeeded) {
      renewal.current = (await task.renewFence?.(renewal.current)) ?? renewal.current;
      renewal.isNeeded = false;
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
