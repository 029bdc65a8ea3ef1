import type { StateCopy } from './copy.js';
import type { KeyState } from './key-state.js';

/**
 * StepGuard finds the changes that one step makes in the state. The method may change the state while the step waits, even
 * through an older reference. So a difference counts only if it is certainly the step's:
 *
 * - It is in the copy that `this.state` returns inside the step.
 * - It appears in the real state before the function's first await.
 */
export class StepGuard {
  #copy: StateCopy | undefined;
  #earlyChange: string | undefined;

  constructor(private readonly state: KeyState) {}

  /** The state for the step's function. It is the real state only if that can't be encoded at the moment. */
  get value(): object {
    this.#copy ??= this.state.copyForStep();
    return this.#copy?.value ?? this.state.value;
  }

  /** call calls the step's function, and checks its synchronous part. */
  call(fn: () => unknown): unknown {
    const before = this.state.encodeNow();
    try {
      return fn();
    } finally {
      this.#earlyChange = before && this.state.findChangeSince(before);
    }
  }

  /** findChange returns the path of a field that the function has changed. Call it when the function has ended. */
  findChange(): string | undefined {
    return this.#earlyChange ?? this.#copy?.findChange();
  }
}
