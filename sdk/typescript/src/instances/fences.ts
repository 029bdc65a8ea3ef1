import type { Log } from '../base/log.js';
import type { FencedKey, Task } from '../scope.js';

interface Renewal {
  /** Tasks that were assigned before a renewal have a fence from first to current. */
  readonly first: number;
  current: number;
  /** Why the current fence must not be used for another load. */
  need: 'failed save' | 'closed instance' | undefined;
}

/**
 * Fences keeps the write of a failed save from erasing later calls. Such a write can still reach the store, and passes
 * its check as long as the key has the same fence. So the worker asks the cluster for a higher fence before it loads the
 * key again. It does the same after it has closed an instance, because callers recognize an instance by its fence. A key
 * has a record from the first such event until it leaves.
 */
export class Fences {
  readonly #renewals = new Map<string, Renewal>();

  constructor(private readonly log: Pick<Log, 'warn'>) {}

  list(): FencedKey[] {
    return [...this.#renewals].map(([key, { current }]) => ({ key, fence: current }));
  }

  /** ofTask returns the fence of a task, or the fence that has replaced it in a renewal. */
  ofTask(task: Task): number {
    return this.#find(task)?.current ?? task.fence;
  }

  /** retire makes the next load with this fence renew it first. */
  retire({ key, fence }: FencedKey, need: NonNullable<Renewal['need']>): void {
    const renewal = this.#renewals.get(key);
    if (!renewal || renewal.current < fence) this.#renewals.set(key, { first: fence, current: fence, need });
    else if (renewal.current === fence && renewal.need !== 'failed save') renewal.need = need;
  }

  needsRenewal(task: Task): boolean {
    return this.#find(task)?.need !== undefined;
  }

  /** forLoad returns the fence for a new instance. If the task's fence is retired, it renews the fence first. */
  async forLoad(task: Task): Promise<number> {
    const renewal = this.#find(task);
    if (renewal?.need) {
      const renewed = await task.renewFence?.(renewal.current);
      if (renewed === renewal.current && renewal.need === 'failed save') {
        this.log.warn(
          'the cluster is too old to renew a fence, so the write of a failed save can still arrive and erase later calls; ' +
            'upgrade its nodes',
        );
      }
      renewal.current = renewed ?? renewal.current;
      renewal.need = undefined;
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
