import { messageOf } from '../errors.js';
import type { Scope, StepScope } from '../scope.js';
import { maxStepErrors } from '../state/limits.js';
import type { MethodStep } from '../wire/generated.js';
import { titleOfStep } from './step-values.js';

/** Kept has the unstored errors of the current step of one name. */
interface Kept {
  readonly errors: MethodStep[];
  /** The latest execution that has failed. */
  failed: StepScope;
  /** Why one of the step's errors isn't among them. */
  problem?: string;
}

/**
 * KeptErrors has the errors of ordinary steps that an attempt hasn't stored yet.
 *
 * A method that catches an error can take another path, such as paying with the wallet after the card has failed. If the
 * worker then dies, the next attempt must get the error again, or it would also charge the card. So the errors are stored
 * before the method begins anything else that lasts: a step of another name, or a call of another key. Storing each error
 * at once would cost a write in each round of a retry loop, and would protect nothing there.
 *
 * But if a failed execution has stored or replayed errors of inner steps, its own error is stored before the next execution.
 * That makes a later attempt discard those inner errors. Otherwise, it would get the card's error from the first execution,
 * and pay with the wallet, although the second execution has charged the card.
 *
 * An inexact copy could take the next attempt down a third path, so such an error causes a warning instead.
 */
export class KeptErrors {
  readonly #byName = new Map<string, Kept>();
  #storing: Promise<void> | undefined;

  constructor(
    private readonly scope: Scope,
    private readonly put: (error: MethodStep) => Promise<unknown>,
    private readonly isAttemptOver: () => boolean,
  ) {}

  /** keep adds an error. `lacks` names the parts that its copy wouldn't have. */
  keep(failed: StepScope, error: MethodStep, lacks: readonly string[]): void {
    const kept = this.#byName.get(error.name) ?? { errors: [], failed };
    kept.failed = failed;
    this.#byName.set(error.name, kept);
    if (lacks.length > 0) kept.problem ??= `its copy would lack ${lacks.join(', ')}`;
    else if (kept.errors.length >= maxStepErrors) kept.problem ??= `a call can store only ${maxStepErrors} errors`;
    else kept.errors.push(error);
  }

  /** drop forgets the errors of a step that has got its outcome. */
  drop(name: string): void {
    this.#byName.delete(name);
  }

  /** dropInside forgets the errors of the inner steps of a function that has ended. Its own result now decides the path. */
  dropInside(prefix: string): void {
    for (const name of this.#byName.keys()) if (name.startsWith(prefix)) this.#byName.delete(name);
  }

  /**
   * store stores the errors of the matching steps. It returns undefined if there is nothing to wait for. The promise
   * also covers the writes that other branches of the method have begun, and never rejects.
   */
  store(matches: (failed: StepScope) => boolean): Promise<void> | undefined {
    for (const [name, kept] of this.#byName) {
      if (!matches(kept.failed)) continue;
      this.#byName.delete(name);
      if (kept.problem) this.#warn(name, kept.problem);
      if (kept.errors.length === 0) continue;
      kept.failed.outer?.noteInnerError();
      const storing: Promise<void> = this.#storeAfter(this.#storing, name, kept.errors).then(() => {
        if (this.#storing === storing) this.#storing = undefined;
      });
      this.#storing = storing;
    }
    return this.#storing;
  }

  /** storeAfter writes one error at a time, so that a lost worker leaves no gap in the errors of a step. */
  async #storeAfter(previous: Promise<void> | undefined, name: string, errors: readonly MethodStep[]): Promise<void> {
    await previous;
    try {
      for (const error of errors) await this.put(error);
    } catch (error) {
      if (!this.isAttemptOver()) this.#warn(name, messageOf(error));
    }
  }

  #warn(name: string, problem: string): void {
    this.scope.warnOnce(
      `unstored ${name}`,
      `the method goes on after an error of ${titleOfStep(name)}, but the error isn't stored: ${problem}. If the worker ` +
        'is lost, the step runs again, and the method can take another path. Catch the error inside the function, and ' +
        'return a value',
    );
  }
}
