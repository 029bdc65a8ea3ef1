import { ownNameOf, prefixInside } from '../base/step-name.js';
import { within } from '../base/waiting.js';
import { NonRetryableError } from '../errors.js';
import { type ChildCounts, type Scope, StepScope, type Task } from '../scope.js';
import type { MethodStep, StepName } from '../wire/generated.js';
import { keyOf } from './earlier-steps.js';
import type { StoredCounts } from './step-errors.js';
import type { Slot } from './step-order.js';
import { outlivedAdvice, titleOfStep } from './step-values.js';

/** A method or an outer function that has failed or was cancelled waits this long for its running steps. */
const graceMs = 10_000;

/** Position is the state of one step in an attempt. Its name is the stored name. */
export class Position implements StepName {
  /** All executions of the function count their children together, so that a retry makes new calls. */
  counts: ChildCounts = { children: 0, calls: new Map() };
  /** True if STARTED is stored. Then the function never runs again. */
  isStarted = false;
  /** If the outer function runs again, an inner step gets this outcome again. */
  outcome: MethodStep | undefined;
  /** The inner steps of all executions of the function, until this step has an outcome. */
  readonly inner = new Map<string, Position>();

  constructor(
    readonly name: string,
    readonly count: number,
  ) {}

  /** encodeCounts returns undefined if neither the step nor an unfinished inner step has started a child. */
  encodeCounts(): StoredCounts | undefined {
    const { children, calls } = this.counts;
    const inner: StoredCounts[2] = [];
    for (const position of this.inner.values()) {
      const counts = position.outcome ? undefined : position.encodeCounts();
      if (counts) inner.push([ownNameOf(position.name), position.count, counts]);
    }
    if (inner.length > 0) return [children, [...calls], inner];
    return children || calls.size ? [children, [...calls]] : undefined;
  }

  restoreCounts([children, calls, inner = []]: StoredCounts): void {
    this.counts = { children, calls: new Map(calls) };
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
  /** Set while the step only waits for its turn. It resolves when the name is free. */
  freed?: Promise<void>;
}

/** StepFrame counts and tracks the steps that one execution of a method, or of an outer step's function, takes itself. */
export class StepFrame {
  /** True once the method or function has thrown an error. Running steps go on, but the frame refuses new steps. */
  hasFailed = false;
  readonly scope: Scope;
  /** The execution of the outer step. It is undefined in the frame of a method. */
  readonly outer: StepScope | undefined;
  /** By the stored name, the running steps and the count of the next step. */
  readonly #uses = new Map<string, Use>();
  readonly #counts = new Map<string, number>();
  #onLastUseEnded: (() => void) | undefined;

  constructor(
    place: Scope | StepScope,
    private readonly positions = new Map<string, Position>(),
  ) {
    this.outer = place instanceof StepScope ? place : undefined;
    this.scope = place instanceof StepScope ? place.scope : place;
  }

  /** True once the method or any of the outer functions has ended. */
  get hasEnded(): boolean {
    return this.scope.hasEnded || !!this.outer?.chain.some((step) => step.hasEnded);
  }

  get isOver(): boolean {
    return this.hasEnded || this.#signal.aborted;
  }

  get refusesSteps(): boolean {
    return this.isOver || this.hasFailed;
  }

  /** The stored name of a step that still has something to store, if there is one. */
  get unsettled(): string | undefined {
    return [...this.#uses.values()].find(({ isSettled }) => !isSettled)?.position.name;
  }

  /** whenFreed returns a promise while an earlier step with this stored name only waits for its turn. */
  whenFreed(name: string): Promise<void> | undefined {
    return this.#uses.get(name)?.freed;
  }

  beginUse(name: string): Use {
    if (this.refusesSteps) {
      this.warnOfSkipped(name);
      this.throwIfRefusing();
    }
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

  endUse({ position, hasOutcome }: Use): void {
    if (hasOutcome) {
      this.#counts.set(position.name, position.count + 1);
      position.inner.clear();
      if (!this.outer) this.positions.delete(keyOf(position));
    }
    this.#uses.delete(position.name);
    if (this.#uses.size === 0) this.#onLastUseEnded?.();
  }

  /**
   * waitForRunning lets the running steps store their outcomes after a failure or a cancellation. Otherwise, the next
   * execution would repeat their effects. The frame must not have ended. It returns undefined if no step is running.
   */
  waitForRunning(): Promise<unknown> | undefined {
    this.hasFailed = true;
    if (this.#uses.size === 0) return undefined;
    return within(
      graceMs,
      new Promise<void>((resolve) => {
        this.#onLastUseEnded = resolve;
      }),
    );
  }

  throwIfOver(): void {
    this.#signal.throwIfAborted();
    if (this.hasEnded) throw this.#outlivedError();
  }

  throwIfRefusing(): void {
    this.throwIfOver();
    if (this.hasFailed) throw this.#outlivedError();
  }

  warnOfSkipped(name: string): void {
    if (this.outer && !this.scope.hasEnded && !this.#signal.aborted) this.warnOfOutlived(name);
    else warnOfSkippedStep(this.scope, name);
  }

  warnOfOutlived(name: string): void {
    this.scope.warnOnce(
      `outlived ${name}`,
      `${titleOfStep(name)} has outlived the function of its outer step, so its outcome isn't stored; ` +
        'await the step before that function ends',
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

export function warnOfSkippedStep(scope: Scope, name: string): void {
  const cause = scope.task?.signal.aborted ? 'its attempt was cancelled or has timed out' : 'its method has ended';
  scope.warnOnce(`skipped ${name}`, `${titleOfStep(name)} doesn't run, because ${cause}`);
}
