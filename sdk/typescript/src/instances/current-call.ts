import { NonRetryableError } from '../errors.js';
import { currentScope, currentStep, placeOfSteps, type Scope, StepScope, type Task } from '../scope.js';
import { refuse } from './refusals.js';
import { type RunningStep, type StepOptions, type StepResult, takeStep } from './step.js';
import { titleOfStep } from './step-values.js';
import { Steps, stepOnStack } from './steps.js';
import { type ItemSource, takeYieldingStep } from './yielding-step.js';

// Many queues start a job in the asynchronous context of the job before it, which can belong to another key. No library can
// see that, so only a handle takes steps and knows the call's identity, and it keeps its own scope.
//
// `run` restores only the contexts of this library and of Hatchet's SDK. A snapshot of all contexts would also take a step
// out of the program's own database transaction or span.

/** CurrentCall stands for the method or step in which `currentCall` was called, wherever it is used. */
export interface CurrentCall {
  /**
   * An ID for the idempotency keys of the call. It is the same in all tries of a timer, and in a call that continues a failed
   * call, each of which is a new run. In other calls, it equals `runId`.
   */
  readonly id: string;
  /** The user in the ticket that has started the call. It is undefined without a ticket, as in a child or the call of a timer. */
  readonly user: string | undefined;
  /**
   * Runs a function, stores its result with the call, and returns the stored value. Once it has returned, the function never
   * runs again for this call: later attempts get the same value. If the function throws, the method gets a copy of the error.
   * That error stays for all later attempts once another step or call has begun after it.
   *
   * Steps are found by name, and a name that is used again is counted. In a loop over different things, put their IDs into
   * the names. The result must be a value that stored state accepts, and undefined becomes null. The compiler refuses others,
   * such as a Response or a Date. The function can stream, call other keys, and take inner steps with a handle of its own. It
   * gets a copy from `this.state`, and must not change the state, set timers or publish.
   */
  step<T>(
    name: string,
    fn: ((step: RunningStep) => T) & StorableCheck<Awaited<T>>,
    options?: StepOptions,
  ): Promise<StepResult<Awaited<T>>>;
  /**
   * Takes a step whose result is a series of items, such as the chunks of a model's answer. The loop gets a copy of each item
   * at once, and ends only when all items are stored. Later attempts get the same items without the function.
   *
   * The step begins with the loop, and its function doesn't wait for the loop. Leaving the loop doesn't stop the function, but
   * waits until its result is stored. If the function then fails, so does the call or the outer step. To stop early and keep
   * the items so far, return from the function.
   *
   * The function follows the rules of `step`. The body of the loop is no part of the step, so it can change the state.
   */
  yieldingStep<T>(
    name: string,
    fn: ((step: RunningStep) => ItemSource<T> | PromiseLike<ItemSource<T>>) & StorableCheck<T>,
    options?: StepOptions,
  ): AsyncIterableIterator<StepResult<T>>;
  /**
   * Calls fn as this call: its calls of other keys, its text, its log lines and its use of the state belong to this call.
   * It throws once the method has ended with an error or a cancellation, or the handle's step has ended.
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
 * currentCall returns a handle of the running call. Take it at the top of a method, or of a step's function for
 * inner steps. Don't take it in the job of a shared queue, where it can find another call. It throws outside of a call.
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
      try {
        checkPlace(place, name);
      } catch (error) {
        return Promise.reject(error);
      }
      return takeStep(place, name, fn, options) as Promise<never>;
    },
    yieldingStep(name, fn, options) {
      checkPlace(place, name);
      return takeYieldingStep(place, name, fn, options) as AsyncIterableIterator<never>;
    },
    run(fn) {
      if (typeof fn !== 'function') {
        throw new TypeError(
          'run needs a function; pass it without calling it, as in call.run(() => wallet.charge(900))',
        );
      }
      // The job would call other keys as an ordinary caller, and the job of the next attempt would call them again.
      if (scope.hasFailed) {
        throw new NonRetryableError("run doesn't call its function, because the attempt has failed or was cancelled");
      }
      // The job would call other keys as the method, and the step's next execution would call them again.
      if (place instanceof StepScope && place.hasFailed) {
        throw new NonRetryableError(`run doesn't call its function, because ${titleOfStep(place.name)} has failed`);
      }
      if (place instanceof StepScope) Steps.of(scope).frameAt(place).throwIfOuterHasReturned('run');
      checkPlace(place);
      return place.run(fn);
    },
  };
}

/** For each handle's place, the execution in whose context each name of a step was used last. */
const borrowers = new WeakMap<Scope | StepScope, Map<string, StepScope>>();

/**
 * checkPlace refuses a handle inside the function of a step that the handle's own code has taken. After an await, it can
 * only warn, because a queue can also start a job of the method in the context of a step. But it refuses a step that a retry
 * of that function would repeat.
 */
function checkPlace(place: Scope | StepScope, name?: string): void {
  const ambient = currentStep();
  if (!ambient || ambient === place || !(ambient.scope === place || ambient.chain.includes(place as StepScope))) return;
  const owner = place instanceof StepScope ? titleOfStep(place.name) : 'the method';
  const handle = place instanceof StepScope ? `the handle of ${owner}` : "the method's handle";
  const problem =
    `${handle} is used inside ${titleOfStep(ambient.name)}, so this work would belong to ${owner}, although a later ` +
    "attempt skips it, and a retry repeats it. For inner steps and for run, call currentCall() inside the step's function";
  const names = borrowers.get(place) ?? new Map<string, StepScope>();
  const earlier = name === undefined ? undefined : names.get(name);
  const isRepeated = earlier !== ambient && earlier?.id === ambient.id;
  if (stepOnStack() === ambient || isRepeated) refuse(ambient, problem);
  if (name !== undefined) borrowers.set(place, names.set(name, ambient));
  ambient.scope.warnOnce('handle', problem);
}
