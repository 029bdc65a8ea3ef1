import { nextTurn } from '../base/waiting.js';

/** Slot is the position of one outcome or error among those that the method is waiting for. */
export interface Slot {
  /**
   * Reports that the outcome is ready. The promise resolves when the method may get it. wasWritten is true if a node has just
   * confirmed the outcome, and isAlone if the method waits for no other step.
   */
  awaitTurn(wasWritten: boolean, isAlone: boolean): Promise<void>;
}

interface Waiter {
  readonly order: number;
  /** Undefined while the outcome is being stored or streamed. */
  release?: () => void;
}

/**
 * StepOrder hands the outcomes and errors of steps to a method in the order in which their functions have ended, so that a
 * race has the same winner in each attempt. Live outcomes pass through it too, because their writes can overtake each other.
 *
 * It releases one outcome in each turn of the event loop. Otherwise, the lengths of two promise chains would decide the race.
 * After each turn, it chooses again: the branch that has continued may have asked for a step with a lower number.
 *
 * Only requested steps with a number take part. So no step waits for a running function, or for a step that the code has lost.
 */
export class StepOrder {
  /** The lowest number is last. */
  readonly #waiters: Waiter[] = [];
  #isInTurn = false;

  /** hasUnrequested reports whether the method can still ask for a stored step, which would come before all live ones. */
  constructor(private readonly hasUnrequested: () => boolean) {}

  /** reserve makes all higher numbers wait. The caller must call awaitTurn, also after an error. */
  reserve(order: number): Slot {
    const waiter: Waiter = { order };
    const index = this.#waiters.findIndex((other) => other.order <= order);
    this.#waiters.splice(index < 0 ? this.#waiters.length : index, 0, waiter);
    return {
      awaitTurn: (wasWritten, isAlone) =>
        new Promise((resolve) => {
          waiter.release = resolve;
          if (this.#isInTurn) return;
          // Other branches get the rest of this turn to ask for their stored steps.
          if (!wasWritten || this.hasUnrequested()) this.#finishTurn();
          // Steps in a row need no turns of their own, because the write of the next step takes one.
          else if (isAlone) this.#waiters.pop()?.release?.();
          else this.#releaseFirst();
        }),
    };
  }

  #releaseFirst(): void {
    const release = this.#waiters.at(-1)?.release;
    if (!release) return;
    this.#waiters.pop();
    release();
    this.#finishTurn();
  }

  #finishTurn(): void {
    this.#isInTurn = true;
    void nextTurn().then(() => {
      this.#isInTurn = false;
      this.#releaseFirst();
    });
  }
}
