import { NonRetryableError } from '../errors.js';
import { currentScope, currentStep, placeOfSteps, type Scope, StepScope, type Task } from '../scope.js';
import { type RunningStep, type StepOptions, type StepResult, takeStep } from './step.js';
import { titleOfStep } from './step-values.js';
import { type ItemSource, takeYieldingStep } from './yielding-step.js';

// The free functions, such as step and stepId, find their call in the asynchronous context. Many queues start a job in the
// context of the job before it, which can belong to another key. No library can see that, so a handle keeps its own scope.
//
// `run` restores only the contexts of this library and of Hatchet's SDK. A snapshot of all contexts would also take a step
// out of the program's own database transaction or span.

/** CurrentCall stands for the method or step in which `currentCall` was called, wherever it is used. */
export interface CurrentCall {
  /** The result of `currentCallId()`. */
  readonly id: string;
  /** The result of `currentUser()`. */
  readonly user: string | undefined;
  /**
   * Is like the function `step`, but always belongs to this call, and passes the step's ID to fn. The compiler refuses a
   * result that can't be stored, such as a Response or a Date.
   */
  step<T>(
    name: string,
    fn: ((step: RunningStep) => T) & StorableCheck<Awaited<T>>,
    options?: StepOptions,
  ): Promise<StepResult<Awaited<T>>>;
  /** Is like the function `yieldingStep`, but always belongs to this call. The compiler refuses items that can't be stored. */
  yieldingStep<T>(
    name: string,
    fn: ((step: RunningStep) => ItemSource<T> | PromiseLike<ItemSource<T>>) & StorableCheck<T>,
    options?: StepOptions,
  ): AsyncIterableIterator<StepResult<T>>;
  /**
   * Calls fn as this call: its calls of other keys, its text, its log lines and its use of the state belong to this call.
   * It throws once the method has ended with an error or a cancellation, or the handle's step with an error.
   */
  run<T>(fn: () => T): T;
}

/** Storable is T with never in place of each part that can't be stored. The methods of a class rule out its instances. */
// biome-ignore lint/suspicious/noConfusingVoidType: functions without a result return void
type Storable<T> = T extends string | number | boolean | null | undefined | void | Uint8Array
  ? T
  : // biome-ignore lint/complexity/noBannedTypes: it must match all functions and classes
    T extends Function | bigint | symbol
    ? never
    : T extends readonly (infer Item)[]
      ? readonly Storable<Item>[]
      : T extends object
        ? { [K in keyof T]: Storable<T[K]> }
        : T;

type StorableCheck<T> = [T] extends [Storable<T>]
  ? unknown
  : { error: 'the result of a step must consist of plain objects, arrays, JSON values and Uint8Arrays' };

/**
 * currentCall returns a handle of the running call. Take it at the top of a method, and use it in code that a shared queue
 * or rate limiter runs, where `step`, `stepId` and `currentUser` can find another call. It throws outside of a call.
 */
export function currentCall(): CurrentCall {
  const [place, scope] = [placeOfSteps(), currentScope()];
  if (!place || !scope?.task || scope.hasEnded) {
    throw new Error('currentCall is available only during a call, load or save');
  }
  return createHandle(place, scope, scope.task);
}

function createHandle(place: Scope | StepScope, scope: Scope, { callId, runId, user }: Task): CurrentCall {
  return {
    id: callId ?? runId,
    user,
    step(name, fn, options) {
      warnIfInStep(place);
      return takeStep(place, name, fn, options, { passesId: true }) as Promise<never>;
    },
    yieldingStep(name, fn, options) {
      warnIfInStep(place);
      return takeYieldingStep(place, name, fn, options) as AsyncIterableIterator<never>;
    },
    run(fn) {
      if (typeof fn !== 'function') {
        throw new TypeError(
          'run needs a function; pass it without calling it, as in call.run(() => wallet.charge(900))',
        );
      }
      // The job would call other keys as an ordinary caller, and the job of the next attempt would call them again.
      if (scope.hasEnded && (!scope.hasReturned || scope.task?.signal.aborted)) {
        throw new NonRetryableError("run doesn't call its function, because the attempt has failed or was cancelled");
      }
      // The job would call other keys as the method, and the step's next execution would call them again.
      if (place instanceof StepScope && place.hasFailed) {
        throw new NonRetryableError(`run doesn't call its function, because ${titleOfStep(place.name)} has failed`);
      }
      warnIfInStep(place);
      return place.run(fn);
    },
  };
}

/** warnIfInStep can't refuse the work, because a queue can also start a job of the method in the context of a step. */
function warnIfInStep(place: Scope | StepScope): void {
  const ambient = currentStep();
  if (!ambient || ambient === place || !(ambient.scope === place || ambient.chain.includes(place as StepScope))) return;
  const owner = place instanceof StepScope ? titleOfStep(place.name) : 'the method';
  const handle = place instanceof StepScope ? `the handle of ${owner}` : "the method's handle";
  ambient.scope.warnOnce(
    'handle',
    `${handle} is used inside ${titleOfStep(ambient.name)}, so this work belongs to ${owner}, although a ` +
      "later attempt skips it. For inner steps and for run, call currentCall() inside the step's function",
  );
}
