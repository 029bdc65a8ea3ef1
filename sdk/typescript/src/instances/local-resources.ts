import { pause, untilAborted } from '../base/waiting.js';
import { thousandthsPerUnit } from '../resource.js';

const sweepPauseMs = 500;
const maxWaitSeconds = 20;

/**
 * LocalResources counts the amounts that the instances of all classes in a worker hold, in thousandths.
 *
 * The cluster decides where a key fits. But it frees an amount too early if the key leaves while the worker is cut off, or if
 * `close` outlasts the free run. So a granted load also waits until its amount is free here. Usually, it is.
 * The wait has a limit, because only a failed load sends the key to another worker. A call that times out leaves it here.
 */
export class LocalResources {
  readonly #held = new Map<string, number>();
  readonly #sweeps = new Map<string, (() => Promise<void>)[]>();

  /** A resource without a total has no limit here. */
  constructor(private readonly totals: ReadonlyMap<string, number> = new Map()) {}

  /** addClass adds the function that closes the leftovers of a class with this resource. */
  addClass(name: string, sweep: () => Promise<void>): void {
    let sweeping: Promise<void> | undefined;
    const startOrJoin = () => {
      sweeping ??= sweep().finally(() => {
        sweeping = undefined;
      });
      return sweeping;
    };
    this.#sweeps.set(name, [...(this.#sweeps.get(name) ?? []), startOrJoin]);
  }

  /**
   * hold closes leftovers until an amount is free, and then holds it. It calls onWait once if it must wait, and rejects if
   * the signal aborts, or after maxWaitSeconds. The caller must call the result once, when the instance is gone.
   */
  async hold(name: string, amount: number, signal: AbortSignal, onWait: () => void): Promise<() => void> {
    const held = () => this.#held.get(name) ?? 0;
    const total = this.totals.get(name) ?? Number.POSITIVE_INFINITY;
    const fits = () => held() + amount <= total;
    if (!fits()) {
      onWait();
      let isOverdue = false;
      const deadline = pause(maxWaitSeconds * 1000).then(() => {
        isOverdue = true;
      });
      while (!fits()) {
        if (isOverdue) throw new Error(describeShortage(name, amount, held(), total));
        const paused = Promise.race([pause(sweepPauseMs), deadline]);
        const swept = Promise.all((this.#sweeps.get(name) ?? []).map((sweep) => sweep()));
        await untilAborted(Promise.race([swept, paused]), [signal]); // another key's close may never return
        if (!fits()) await untilAborted(paused, [signal]);
      }
    }
    this.#held.set(name, held() + amount);
    return () => void this.#held.set(name, held() - amount);
  }
}

function describeShortage(name: string, needed: number, held: number, total: number): string {
  const units = (thousandths: number) => thousandths / thousandthsPerUnit;
  return (
    `it has waited ${maxWaitSeconds} s for ${units(needed)} of the resource ${name}, ` +
    `but ${units(held)} of the worker's total of ${units(total)} is still held by other keys; ` +
    "look for a method or hook that doesn't return"
  );
}
