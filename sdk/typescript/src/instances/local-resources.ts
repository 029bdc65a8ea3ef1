import { pause, untilAborted } from '../base/waiting.js';

const sweepPauseMs = 500;

/**
 * LocalResources counts the amounts that the instances of all classes in a worker hold, in thousandths.
 *
 * The cluster decides where a key fits. But it frees an amount too early if the key leaves while the worker is cut off, or if
 * `close` outlasts the free run. So a granted load also waits until its amount is free here. Usually, it is.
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

  /**
   * hold closes leftovers until an amount is free, and then holds it. It calls onWait once if it must wait, and rejects if
   * the signal aborts. The caller must call the result once, when the instance is gone.
   */
  async hold(name: string, amount: number, signal: AbortSignal, onWait: () => void): Promise<() => void> {
    const held = () => this.#held.get(name) ?? 0;
    const fits = () => held() + amount <= (this.totals.get(name) ?? Number.POSITIVE_INFINITY);
    if (!fits()) onWait();
    while (!fits()) {
      await untilAborted(Promise.all((this.#sweeps.get(name) ?? []).map((sweep) => sweep())), [signal]);
      if (!fits()) await untilAborted(pause(sweepPauseMs), [signal]);
    }
    this.#held.set(name, held() + amount);
    return () => void this.#held.set(name, held() - amount);
  }
}
