import { pause, untilAborted } from '../base/waiting.js';
import { stalledSeconds } from './entries.js';

const sweepPauseMs = 200;

/**
 * LocalResources counts the amounts that the instances of all classes in a worker hold, in thousandths.
 *
 * The cluster decides where a key fits. But it no longer counts the instances of a worker that was lost and has returned. So
 * before a load that exceeds the total here, the worker closes such leftovers.
 */
export class LocalResources {
  readonly #held = new Map<string, number>();
  readonly #sweeps = new Map<string, (() => Promise<void>)[]>();

  /** A resource without a total has no limit here. */
  constructor(private readonly totals: ReadonlyMap<string, number> = new Map()) {}

  get names(): string[] {
    return [...this.totals.keys()];
  }

  /** addClass adds the function that closes the leftovers of a class with this resource. */
  addClass(name: string, sweep: () => Promise<void>): void {
    this.#sweeps.set(name, [...(this.#sweeps.get(name) ?? []), sweep]);
  }

  /** hold counts an amount that the cluster has granted. The caller must call the result once, when the instance is gone. */
  hold(name: string, amount: number): () => void {
    const add = (change: number) => void this.#held.set(name, (this.#held.get(name) ?? 0) + change);
    add(amount);
    return () => add(-amount);
  }

  /** waitForRoom closes leftovers until the held amounts fit. The wait is limited, because a leftover's method may never return. */
  async waitForRoom(name: string, signal: AbortSignal): Promise<void> {
    const isOver = () => (this.#held.get(name) ?? 0) > (this.totals.get(name) ?? Number.POSITIVE_INFINITY);
    const deadline = Date.now() + stalledSeconds * 1000;
    while (isOver() && Date.now() < deadline) {
      await untilAborted(Promise.all((this.#sweeps.get(name) ?? []).map((sweep) => sweep())), [signal]);
      if (isOver()) await untilAborted(pause(sweepPauseMs), [signal]);
    }
  }
}
