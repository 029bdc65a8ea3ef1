import { ownNameOf, prefixInside } from '../base/step-name.js';
import { nextTurn, within } from '../base/waiting.js';
import { NonRetryableError } from '../errors.js';
import { type ChildCounts, type Scope, StepScope, type Task } from '../scope.js';
import type { MethodStep, StepName } from '../wire/generated.js';
import { keyOf } from './earlier-steps.js';
import { refuse, throwIfRefused } from './refusals.js';
import type { StoredCounts } from './step-errors.js';
import type { Slot } from './step-order.js';
import { outlivedAdvice, titleOfStep } from './step-values.js';
import type { YieldedItems } from './yielded-items.js';

/** A method or an outer function that has ended waits this long for its running steps. */
const graceMs = 10_000;
/** An error names this many failed calls. After a lost worker, a further one is continued one execution later. */
const maxFailedRuns = 100;

export const emptyEntry = {
  value: '',
  error: '',
  streamed: '',
  durationUs: 0,
  order: 0,
  isKept: false,
  isAtMostOnce: false,
};

/** Position is the state of one step in an attempt. Its name is the stored name. */
export class Position implements StepName {
  counts: ChildCounts = { children: 0, calls: new Map(), failedRuns: new Set() };
  /** True if STARTED is stored. Then the function never runs again. */
  isStarted = false;
  /** If the outer function runs again, an inner step gets this outcome again. */
  outcome: MethodStep | undefined;
  /** The stored errors that stay for good. Each execution of the outer function gets them again, before the outcome. */
  readonly keptErrors: MethodStep[] = [];
  /** The latest error, unless it is stored for good. */
  latestError: MethodStep | undefined;
  /** The inner steps of all executions of the function, until this step has an outcome. */
  readonly inner = new Map<string, Position>();

  constructor(
    readonly name: string,
    readonly count: number,
  ) {}

  /** encodeCounts returns undefined if neither the step nor an unfinished inner step has started a child. */
  encodeCounts(): StoredCounts | undefined {
    const { children, calls, failedRuns } = this.counts;
    const inner: StoredCounts[2] = [];
    for (const position of this.inner.values()) {
      const counts = position.outcome ? undefined : position.encodeCounts();
      if (counts) inner.push([ownNameOf(position.name), position.count, counts]);
    }
    if (failedRuns.size > 0) return [children, [...calls], inner, [...failedRuns].slice(0, maxFailedRuns)];
    if (inner.length > 0) return [children, [...calls], inner];
    return children || calls.size ? [children, [...calls]] : undefined;
  }

  restoreCounts([children, calls, inner = [], failedRuns = []]: StoredCounts): void {
    this.counts = { children, calls: new Map(calls), failedRuns: new Set(failedRuns) };
    for (const [name, count, counts] of inner) {
      findPosition(this.inner, { name: prefixInside(this) + name, count }).restoreCounts(counts);
    }
  }
}

function findPosition(positions: Map<string, Position>, step: StepName): Position {
  const position = positions.get(keyOf(step)) ?? new Position(step.name, step.count);
  positions.set(keyOf(step), position);
  return position;
}

/** Use is one call of `step`, until its caller gets the result. */
export interface Use {
  readonly frame: StepFrame;
  readonly position: Position;
  /** True once the function has started, or a stored entry has taken its place. */
  hasBegun: boolean;
  /** True once nothing remains to be stored. */
  isSettled: boolean;
  /** True if the step has got its outcome, so that the next use of the name is another step. */
  hasOutcome: boolean;
  slot?: Slot;
  /** Is called when the caller gets the error. Until then, no other step can depend on it. */
  onHandOver?: () => void;
  /** Set while the step only waits for its turn. It resolves when the name is free. */
  freed?: Promise<void>;
}

/** Failure is the failure of the latest use of a name. */
interface Failure {
  readonly error: unknown;
  readonly isAtMostOnce: boolean;
  readonly items: YieldedItems | undefined;
}

/** StepFrame counts and tracks the steps that one execution of a method, or of an outer step's function, takes itself. */
export class StepFrame {
  /** True once the method or function has thrown an error. Running steps go on, but the frame refuses new steps. */
  hasFailed = false;
  /** True once the method or function has returned. The steps that it has asked for go on, but the frame refuses new steps. */
  #hasReturned = false;
  readonly scope: Scope;
  /** The execution of the outer step. It is undefined in the frame of a method. */
  readonly outer: StepScope | undefined;
  /** By the stored name, the running steps and the count of the next step. */
  readonly #uses = new Map<string, Use>();
  readonly #counts = new Map<string, number>();
  readonly #failures = new Map<string, Failure>();
  /** The kept errors that this execution has got. */
  readonly #givenErrors = new Set<MethodStep>();
  /** The number of calls of other keys that can't be sent yet. */
  #waitingCalls = 0;
  #onIdle: (() => void) | undefined;

  constructor(
    readonly place: Scope | StepScope,
    private readonly positions = new Map<string, Position>(),
  ) {
    this.outer = place instanceof StepScope ? place : undefined;
    this.scope = place instanceof StepScope ? place.scope : place;
  }

  /** The executions of the outer steps, the innermost first, and then the method. */
  get places(): (Scope | StepScope)[] {
    return [...(this.outer?.chain ?? []), this.scope];
  }

  /** True once the method or any of the outer functions has ended. */
  get hasEnded(): boolean {
    return this.scope.hasEnded || !!this.outer?.chain.some((step) => step.hasEnded);
  }

  get isOver(): boolean {
    return this.hasEnded || this.#signal.aborted;
  }

  get refusesSteps(): boolean {
    return this.isOver || this.hasFailed || this.#hasReturned;
  }

  /** The stored name of a step that still has something to store, if there is one. */
  get unsettled(): string | undefined {
    return [...this.#uses.values()].find(({ isSettled }) => !isSettled)?.position.name;
  }

  /** whenFreed returns a promise while an earlier step with this stored name only waits for its turn. */
  whenFreed(name: string): Promise<void> | undefined {
    return this.#uses.get(name)?.freed;
  }

  beginUse(name: string, isRetry: boolean): Use {
    throwIfRefused(this.place);
    if (this.refusesSteps) {
      this.throwIfOuterHasReturned(titleOfStep(name));
      this.warnOfSkipped(name);
      this.throwIfOver();
      throw this.#outlivedError();
    }
    const failure = this.#failures.get(name);
    if (failure && (failure.isAtMostOnce || !isRetry)) refuse(this.place, describeReuse(name, failure));
    if (this.#uses.has(name)) {
      throw new NonRetryableError(
        `${titleOfStep(name)} is already running; give parallel steps different names, such as the IDs of their items. ` +
          'To retry a step, for example after Promise.race, wait until it has ended, because another name gets another ID',
      );
    }
    const position = findPosition(this.positions, { name, count: this.#counts.get(name) ?? 1 });
    const use = { frame: this, position, hasBegun: false, isSettled: false, hasOutcome: false };
    this.#uses.set(name, use);
    return use;
  }

  /** takeKeptError returns the next kept error of a step that this execution hasn't got. */
  takeKeptError({ keptErrors }: Position): MethodStep | undefined {
    const error = keptErrors.find((one) => !this.#givenErrors.has(one));
    if (error) this.#givenErrors.add(error);
    return error;
  }

  /** noteStoredError records a stored error that this execution has got. */
  noteStoredError(position: Position, error: MethodStep): void {
    position.latestError = error.isKept ? undefined : error;
    if (!error.isKept) {
      this.outer?.noteInnerError();
      return;
    }
    position.keptErrors.push(error);
    this.#givenErrors.add(error);
  }

  endUse({ position, hasBegun, hasOutcome }: Use, failure: Failure | undefined): void {
    if (failure) this.#failures.set(position.name, failure);
    else if (hasBegun) this.#failures.delete(position.name);
    if (hasOutcome) {
      this.#counts.set(position.name, position.count + 1);
      position.inner.clear();
      if (!this.outer) this.positions.delete(keyOf(position));
    }
    this.#uses.delete(position.name);
    if (this.#isIdle) this.#onIdle?.();
  }

  /** trackCall makes the end of the frame wait until a call can be sent, because its code needn't await the call. */
  trackCall<T>(admission: Promise<T>): Promise<T> {
    this.#waitingCalls++;
    return admission.finally(() => {
      this.#waitingCalls--;
      if (this.#isIdle) this.#onIdle?.();
    });
  }

  get #isIdle(): boolean {
    return this.#uses.size === 0 && this.#waitingCalls === 0;
  }

  /**
   * waitForRunning lets the running steps store their outcomes after a failure or a cancellation. Otherwise, the next
   * execution would repeat their effects. The frame must not have ended. It returns undefined if no step is running.
   */
  waitForRunning(): Promise<unknown> | undefined {
    this.hasFailed = true;
    return this.#awaitUses();
  }

  /**
   * finish must follow the return of the method or function. It waits for the running steps, and throws the error of a yielding
   * step whose loop was left. It returns undefined if there is nothing to do.
   */
  finish(): Promise<void> | undefined {
    this.#hasReturned = true;
    if (this.#isIdle && !this.#findLeftLoop()) return undefined;
    const wait = async () => {
      await this.#awaitUses();
      const outliving = this.unsettled;
      if (outliving !== undefined && !this.isOver) this.#warnOfOutliving(outliving);
      if (this.#findLeftLoop()) await nextTurn(); // a loop that nobody awaits can still be taking its last items
      const failure = this.#findLeftLoop();
      if (failure) throw failure.error;
    };
    return wait();
  }

  #findLeftLoop(): Failure | undefined {
    for (const failure of this.#failures.values()) if (failure.items?.isLoopComplete === false) return failure;
    return undefined;
  }

  #awaitUses(): Promise<unknown> | undefined {
    if (this.#isIdle) return undefined;
    return within(
      graceMs,
      new Promise<void>((resolve) => {
        this.#onIdle = resolve;
      }),
    );
  }

  /** throwIfOuterHasReturned refuses the work `title` in the frame of a function that has returned, while the method runs. */
  throwIfOuterHasReturned(title: string): void {
    const { outer, scope } = this;
    if (!outer?.hasEnded || outer.hasFailed || scope.hasEnded || this.#signal.aborted) return;
    refuse(
      outer,
      `${title} uses the handle of ${titleOfStep(outer.name)}, whose function has returned, so a later attempt would ` +
        "skip it. Await this work in that function, or use the method's handle",
    );
  }

  throwIfOver(): void {
    this.#signal.throwIfAborted();
    if (this.hasEnded) throw this.#outlivedError();
  }

  throwIfRefusing(): void {
    this.throwIfOver();
    throwIfRefused(this.place);
    if (this.hasFailed) throw this.#outlivedError();
  }

  warnOfSkipped(name: string): void {
    if (!this.outer || this.scope.hasEnded || this.#signal.aborted) warnOfSkippedStep(this.scope, name);
    else
      this.scope.warnOnce(
        `skipped ${name}`,
        `${titleOfStep(name)} doesn't run, because the function of its outer step has ended`,
      );
  }

  #warnOfOutliving(name: string): void {
    const owner = this.outer ? 'the function of its outer step' : 'its method';
    this.scope.warnOnce(
      `outlived ${name}`,
      `${titleOfStep(name)} is still running ${graceMs / 1000} s after ${owner} has returned, so its outcome isn't ` +
        'stored; await the step',
    );
  }

  get #signal(): AbortSignal {
    return (this.scope.task as Task).signal;
  }

  #outlivedError(): Error {
    if (!this.outer || this.scope.hasEnded) {
      return new NonRetryableError(`a step has outlived its method; let the method await it. ${outlivedAdvice}`);
    }
    const outer = this.outer.chain.find((step) => step.hasEnded) ?? this.outer;
    return new NonRetryableError(
      `an inner step has outlived the function of ${titleOfStep(outer.name)}; let that function await it. ` +
        'For a step of the method, take call = currentCall() in the method, and use call.step',
    );
  }
}

function describeReuse(name: string, { isAtMostOnce }: Failure): string {
  const otherWork = 'For other work, such as the next item of a loop, put its ID into the name';
  return isAtMostOnce
    ? `${titleOfStep(name)} has failed, and runs at most once, so its name can't be used again. Check whether it took effect. ${otherWork}`
    : `${titleOfStep(name)} has failed, and its name is used again. If this is the same work, pass { retry: true }. ${otherWork}`;
}

export function warnOfSkippedStep(scope: Scope, name: string): void {
  const cause = scope.task?.signal.aborted ? 'its attempt was cancelled or has timed out' : 'its method has ended';
  scope.warnOnce(`skipped ${name}`, `${titleOfStep(name)} doesn't run, because ${cause}`);
}
