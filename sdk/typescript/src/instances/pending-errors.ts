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
  /** The frame of the method or the execution to which the failure belongs. */
  readonly receiver: StepFrame;
  /** The steps inside that frame whose functions have got the failure. */
  readonly awaiters: readonly StepScope[];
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

  /** addFailedCall takes the failure of a call. `awaiter` is the step whose function has got it, if any. */
  addFailedCall(receiver: StepFrame, awaiter: StepScope | undefined, runId: string, description: string): void {
    if (receiver.outer?.hasEnded) return;
    const awaiters = awaiter?.chain.filter((step) => !receiver.outer?.chain.includes(step)) ?? [];
    this.#failedCalls.add({ entry: entryOfCall(runId, stepStatuses.callFailed, description), receiver, awaiters });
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
      // A step that has ended has either handled the failure, or turned it into its own error.
      if (call.receiver.outer?.hasEnded) this.#failedCalls.delete(call);
      else if (!hasGivenUp(call.receiver, caller)) this.#storeCall(call);
    }
    for (const pending of this.#byName.values()) {
      const { failed, use } = pending;
      if (hasGivenUp(use.frame, caller)) continue;
      if (failed.name === name ? failed.hasInnerErrors : !isRetriedBy(caller, failed)) this.#store(pending);
    }
    return this.#storing;
  }

  /**
   * storeBeforeOutcome must precede the outcome of a step. Its result is like that of storeBefore. It stores:
   *
   * - The failures that the step has got of calls that code outside of it has made. A retry would continue these calls.
   * - A kept error for each failed inner step that has made calls. A later attempt then knows that those calls belong to the step.
   */
  storeBeforeOutcome(running: StepScope, { inner }: Position, nextOrder: () => number): Promise<void> | undefined {
    for (const call of this.#failedCalls) if (call.awaiters.includes(running)) this.#storeCall(call);
    // The error of a failed function names its inner steps itself.
    for (const position of running.hasFailed ? [] : inner.values()) {
      if (position.outcome || !position.latestError || !position.encodeCounts()) continue;
      // An entry that is already stored can't become kept, so this one gets another number.
      this.#write([{ ...position.latestError, isKept: true, order: nextOrder() }]);
    }
    return this.#storing;
  }

  #storeCall(call: FailedCall): void {
    this.#failedCalls.delete(call);
    call.receiver.outer?.counts.failedRuns.delete(call.entry.name);
    this.#write([call.entry]);
  }

  #store({ errors, use: { frame, position }, failed, problem }: Pending): void {
    this.#byName.delete(failed.name);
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
