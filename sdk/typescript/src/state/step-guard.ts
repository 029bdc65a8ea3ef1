import type { StateCopy } from './copy.js';
import type { Fields } from './json.js';
import type { KeyState } from './key-state.js';

/**
 * StepGuard finds the changes that one step makes in the state. The method may change the state while the step waits, so
 * a difference counts only in these cases:
 *
 * - It is in the copy that `this.state` returns inside the step.
 * - It appears in the real state before the function's first await.
 * - It appears in the real state later, and the method has neither used `this.state` meanwhile nor run steps in parallel.
 */
export class StepGuard {
  readonly #usesBefore: number;
  #before: Fields | undefined;
  #copy: StateCopy | undefined;
  #earlyChange: string | undefined;
  #isAsync = true;

  constructor(private readonly state: KeyState) {
    this.#usesBefore = state.uses;
  }

  /** The state for the step's function. It is the real state only if that can't be encoded at the moment. */
  get value(): object {
    this.#copy ??= this.state.copyForStep();
    return this.#copy?.value ?? this.state.value;
  }

  /** call calls the step's function, and checks its synchronous part. */
  call(fn: () => unknown): unknown {
    this.#before = this.state.encodeNow();
    let result: unknown;
    try {
      result = fn();
      return result;
    } finally {
      this.#earlyChange = this.#findRealChange();
      this.#isAsync = typeof (result as PromiseLike<unknown> | undefined)?.then === 'function';
    }
  }

  /** findChange returns the path of a field that the function has changed. Call it when the function has ended. */
  findChange(hasParallelSteps: boolean): string | undefined {
    const change = this.#earlyChange ?? this.#copy?.findChange();
    const wasAlone = !hasParallelSteps && this.state.uses === this.#usesBefore;
    return change ?? (this.#isAsync && wasAlone ? this.#findRealChange() : undefined);
  }

  #findRealChange(): string | undefined {
    return this.#before && this.state.findChangeSince(this.#before);
  }
}
