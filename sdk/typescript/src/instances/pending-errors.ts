import { codes, StateError } from '../errors.js';
import { type Scope, type StepScope, stepStatuses } from '../scope.js';
import { maxStepErrors } from '../state/limits.js';
import type { MethodStep } from '../wire/generated.js';
import { emptyEntry, type Position, type StepFrame, type Use } from './step-frame.js';
import { titleOfStep } from './step-values.js';

/** Pending has the unstored errors of the current step of one name. */
interface Pending {
  readonly errors: MethodStep[];
  readonly use: Use;
  /** The latest execution that has failed. */
  failed: StepScope;
  /** Why one of the step's errors isn't among them. */
  problem?: string | undefined;
}

interface FailedCall {
  readonly entry: MethodStep;
  /** The frame of the method or the execution that has got the failure. */
  readonly receiver: StepFrame;
}

/**
 * PendingErrors has the errors of ordinary steps, and the failures of calls, that an attempt hasn't stored yet.
 *
 * A method that catches an error can take another path, such as paying with the wallet after the card has failed. Each later
 * attempt must get the error again, or it would also charge the card. So the errors are stored before the method begins
 * anything else that lasts: a step of another name, or a call of another key. An error that only fails the method isn't
 * stored, so that a retry can help. Storing each error at once would also cost a write in each round of a retry loop.
 *
 * A kept error of an inner step goes to every execution of its outer function. An unkept one belongs to one execution. So if a
 * failed execution has stored or replayed such errors, its own error is stored before the next execution. That makes a later
 * attempt discard those inner errors.
 *
 * If the failure of a call is still pending when its step's function ends, the step's own error decides what later attempts
 * do, and the next execution of that function continues the call.
 *
 * If an error can't be stored, the attempt gets a refusal.
 */
export class PendingErrors {
  readonly #byName = new Map<string, Pending>();
  readonly #failedCalls = new Set<FailedCall>();
  #storing: Promise<void> | undefined;

  constructor(
    private readonly scope: Scope,
    private readonly put: (error: MethodStep) => Promise<unknown>,
  ) {}

  /** add takes the error of an execution. `problem` says why it can't be stored. */
  add(use: Use, failed: StepScope, error: MethodStep, problem: string | undefined): void {
    const pending = this.#byName.get(error.name) ?? { errors: [], use, failed };
    pending.failed = failed;
    this.#byName.set(error.name, pending);
    use.position.latestError = error;
    if (problem) pending.problem ??= problem;
    else if (pending.errors.length >= maxStepErrors)
      pending.problem ??= `a call can store only ${maxStepErrors} errors`;
    else pending.errors.push(error);
  }

  addFailedCall(receiver: StepFrame, runId: string, description: string): void {
    if (receiver.outer?.hasEnded) return;
    this.#failedCalls.add({ entry: entryOfCall(runId, stepStatuses.callFailed, description), receiver });
  }

  /** retryCalls must precede each execution of a step's function. A node ignores a call whose failure is stored. */
  retryCalls({ counts: { failedRuns } }: Position): void {
    if (failedRuns.size === 0) return;
    this.#write([...failedRuns].map((runId) => entryOfCall(runId, stepStatuses.callRetried, '')));
    failedRuns.clear();
  }

  /** drop forgets the errors of a step that has got its outcome. */
  drop({ name }: StepScope): void {
    this.#byName.delete(name);
  }

  /** dropInside forgets the errors of the inner steps of a function that has ended. Its own result now decides the path. */
  dropInside(prefix: string): void {
    for (const name of this.#byName.keys()) if (name.startsWith(prefix)) this.#byName.delete(name);
  }

  /**
   * storeBefore must precede each new step or call. `caller` is the step whose function asks for it, and `name` the stored name
   * of a new step. The result is undefined if there is nothing to wait for. The promise also covers the writes that other
   * branches of the method have begun, and never rejects.
   */
  storeBefore(caller: StepScope | undefined, name?: string): Promise<void> | undefined {
    for (const call of this.#failedCalls) {
      const { entry, receiver } = call;
      // A step that has ended has either handled the failure, or turned it into its own error.
      const isNeeded = !receiver.outer?.hasEnded;
      if (isNeeded && hasGivenUp(receiver, caller)) continue;
      this.#failedCalls.delete(call);
      if (!isNeeded) continue;
      receiver.outer?.counts.failedRuns.delete(entry.name);
      this.#write([entry]);
    }
    for (const pending of this.#byName.values()) {
      const { failed, use } = pending;
      if (hasGivenUp(use.frame, caller)) continue;
      if (failed.name === name ? failed.hasInnerErrors : !isRetriedBy(caller, failed)) this.#store(pending);
    }
    return this.#storing;
  }

  /**
   * storeCallers must precede the outcome of an outer step. It stores an error for each failed inner step that has made calls,
   * so that a later attempt knows that those calls belong to the outer step.
   */
  storeCallers(outer: Position): Promise<void> | undefined {
    for (const position of outer.inner.values()) {
      if (position.outcome || !position.encodeCounts()) continue;
      const pending = this.#byName.get(position.name);
      if (pending?.use.position === position) {
        for (const error of pending.errors) error.isKept = true;
        this.#store(pending);
      } else if (position.latestError) {
        this.#write([{ ...position.latestError, isKept: true }]);
      }
    }
    return this.#storing;
  }

  #store({ errors, use: { frame, position }, failed, problem }: Pending): void {
    this.#byName.delete(failed.name);
    position.latestError = undefined;
    if (problem) {
      this.#refuse(new StateError(`can't store the error of ${titleOfStep(failed.name)}: ${problem}`));
      return;
    }
    for (const error of errors) frame.noteStoredError(position, error);
    this.#write(errors);
  }

  /** write sends one entry at a time, so that a lost worker leaves no gap in the errors of a step. */
  #write(entries: readonly MethodStep[]): void {
    const writeAfter = async (previous: Promise<void> | undefined) => {
      await previous;
      try {
        for (const entry of entries) if (!this.scope.refusal) await this.put(entry);
      } catch (error) {
        this.#refuse(error);
      }
      if (this.#storing === storing) this.#storing = undefined;
    };
    const storing = writeAfter(this.#storing);
    this.#storing = storing;
  }

  #refuse(error: unknown): void {
    if (this.scope.hasEnded || this.scope.task?.signal.aborted) return;
    this.scope.refusal ??= { error: error instanceof StateError ? limitErrorOf(error.message) : error };
  }
}

function entryOfCall(runId: string, status: MethodStep['status'], error: string): MethodStep {
  return { ...emptyEntry, name: runId, count: 1, order: 1, status, error };
}

/** limitErrorOf returns the refusal for an error that exceeds a limit. */
export function limitErrorOf(problem: string): StateError {
  return new StateError(
    `${problem}. The method can't go on, because a later attempt could take another path. Catch errors inside the ` +
      "step's function and return a value, or continue in another call",
    codes.stateLimit,
  );
}

/** hasGivenUp is true if a frame has failed, and only waits for running steps. Their work doesn't go on from its errors. */
function hasGivenUp(frame: StepFrame, caller: StepScope | undefined): boolean {
  return frame.hasFailed && frame.outer !== caller;
}

/** isRetriedBy reports whether the work of `running` is part of a retry of `failed`. A retry doesn't go on from the error. */
function isRetriedBy(running: StepScope | undefined, failed: StepScope): boolean {
  return !!running?.chain.some(({ name }) => name === failed.name);
}
