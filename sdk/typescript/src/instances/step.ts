import { types } from 'node:util';
import { aBoolean, checkOptions, invalid, isText, show } from '../base/options.js';
import { nextTurn } from '../base/waiting.js';
import { NonRetryableError } from '../errors.js';
import { currentStep, outlivedStep, placeOfSteps, type Scope, StepScope, type Task } from '../scope.js';
import { maxStepDepth } from '../state/limits.js';
import { type StepFrame, warnOfSkippedStep } from './step-frame.js';
import { outlivedAdvice, titleOfStep } from './step-values.js';
import { Steps } from './steps.js';
import type { YieldedItems } from './yielded-items.js';

// The functions with which a method takes steps, and their checks. steps.ts executes the steps.

export interface StepOptions {
  /**
   * Never runs the function twice. If its worker has died before the outcome was stored, the step throws StepInterrupted.
   * If the function has thrown an error, later attempts get a copy of that error.
   */
  atMostOnce?: boolean | undefined;
  /**
   * Says that this is the same work as the step with this name that has just failed. The step then keeps its ID, its inner
   * steps and its calls. Without this option, the call fails if it uses the name of a failed step again.
   */
  retry?: boolean | undefined;
  /**
   * Says that later steps don't depend on this step's error, as in a loop that sends 20 mails. If the attempt fails, the
   * next one runs the function again. Without this option, the error stays once another step or call has begun after it.
   */
  independent?: boolean | undefined;
}

/** RunningStep is the argument of a function that `CurrentCall.step` or a yielding step runs. */
export interface RunningStep {
  /** A UUID that is the same in each attempt, like `stepId()`. Pass it to another service as an idempotency key. */
  readonly id: string;
}

// biome-ignore lint/suspicious/noConfusingVoidType: functions without a result return void
export type StepResult<T> = unknown extends T ? T : T extends undefined | void ? null : T;

const stepRules = { atMostOnce: aBoolean, retry: aBoolean, independent: aBoolean };
const tasksWithCancelledSteps = new WeakSet<Task>();

/**
 * step runs a function, stores its result with the current call, and returns the stored value. Once it has returned, the
 * function never runs again for this call: later attempts get the same value. After an error, the function can run again.
 * But if the method goes on to another step or key and then loses its worker, the next attempt gets a copy of the error.
 *
 * Behind a queue that several keys share, use `currentCall().step` instead.
 *
 * Steps are found by name, and a name that is used again is counted. In a loop over different things, put their IDs into
 * the names. The result must be a value that stored state accepts, and undefined becomes null. The function can stream, call
 * other keys, and take inner steps, whose names belong to this step. It gets a copy from `this.state`, and must not change
 * the state, set timers or publish.
 */
export function step<T>(name: string, fn: () => T, options?: StepOptions): Promise<StepResult<Awaited<T>>> {
  return takeStep(placeOfFreeStep(), name, fn, options, { passesId: false }) as Promise<StepResult<Awaited<T>>>;
}

/** placeOfFreeStep returns the place of a step without a handle. It warns in the work of a step that has failed. */
export function placeOfFreeStep(): Scope | StepScope | undefined {
  const [place, ended] = [placeOfSteps(), outlivedStep()];
  if (ended?.hasFailed && !place?.hasEnded) {
    ended.scope.warnOnce(
      `failed ${ended.name}`,
      `${titleOfStep(ended.name)} has failed, but work that its function has started takes a step. That is no inner ` +
        'step, so a retry of the function can repeat its effect. Take call = currentCall() in the function, and use call.step',
    );
  }
  return place;
}

/** takeStep takes a step for the code of a place. With passesId, fn gets a RunningStep. A yielding step has items. */
export function takeStep(
  place: Scope | StepScope | undefined,
  name: string,
  fn: (...args: never[]) => unknown,
  options: StepOptions | undefined,
  { passesId, items }: { passesId: boolean; items?: YieldedItems },
): Promise<unknown> {
  let steps: Steps;
  let frame: StepFrame;
  try {
    if (!isText(name, 256)) throw invalid('step', 'name', name, 'a text of 1 to 256 bytes without NUL');
    if (typeof fn !== 'function') {
      const kind = (fn as unknown) instanceof Promise ? 'is a promise' : `has the type ${typeof fn}`;
      const isStream = items || types.isGeneratorObject(fn);
      const example = isStream
        ? `yieldingStep(${show(name)}, () => ask(model))`
        : `step(${show(name)}, () => pay(order))`;
      throw new TypeError(
        `${titleOfStep(name)} needs a function, but its second argument ${kind}; ` +
          `pass a function without calling it, as in ${example}`,
      );
    }
    if (!items && types.isGeneratorFunction(fn)) {
      throw new TypeError(`${titleOfStep(name)} has a generator function; use yieldingStep, with for await`);
    }
    if (options !== undefined) checkOptions(titleOfStep(name), options, stepRules);
    steps = stepsAt(place, storedNameAt(place, name));
    frame = steps.frameAt(place as Scope | StepScope);
    if (place instanceof StepScope && !place.hasEnded) place.hasInnerSteps = true;
  } catch (error) {
    return Promise.reject(error);
  }
  const invoke = passesId ? () => fn({ id: stepId() } as never) : fn;
  const result: Promise<unknown> = steps
    .take(frame, storedNameAt(place, name), { fn: invoke, atMostOnce: options?.atMostOnce ?? false, items })
    .catch(async (error: unknown) => {
      if (!frame.refusesSteps) throw error;
      if (steps.task.signal.aborted) tasksWithCancelledSteps.add(steps.task);
      result.catch(() => {}); // the method may never await this step
      await nextTurn(); // a loop that swallows the cancellation must not block the worker
      throw error;
    });
  return result;
}

/**
 * stepId returns a UUID for the running step, which is the same in each attempt. Pass it to another service as an
 * idempotency key. It throws outside of a step's function.
 */
export function stepId(): string {
  const running = currentStep();
  if (!running) throw new NonRetryableError('stepId is available only inside the function that is passed to step');
  return running.id;
}

/**
 * forgetErrors lets the next attempt run failed steps again, as if they had the option `independent`. Adapters use it for
 * the errors that have ended an agent's run. It never rejects.
 */
export async function forgetErrors(_place: Scope | StepScope, _names: Iterable<string>): Promise<void> {}

/** hasCancelledStep reports whether a step has thrown the attempt's cancellation. Then the method's result doesn't count. */
export function hasCancelledStep(task: Task): boolean {
  return tasksWithCancelledSteps.has(task);
}

export function storedNameAt(place: Scope | StepScope | undefined, name: string): string {
  return place instanceof StepScope ? place.innerPrefix + String(name) : name;
}

function stepsAt(place: Scope | StepScope | undefined, name: string): Steps {
  const scope = place instanceof StepScope ? place.scope : place;
  const refuse = (problem: string) => new NonRetryableError(`${titleOfStep(name)} ${problem}`);
  if (!scope) throw refuse('is outside of a method; take steps only in the methods of a class');
  if (scope.isHook) throw refuse('is in a hook, or in work that a hook has started; take it in a method');
  if (scope.shared) throw refuse("is in a shared method; use a method that isn't shared");
  if (scope.hasEnded) {
    if (scope.task?.signal.aborted) warnOfSkippedStep(scope, name);
    throw refuse(`is in work that has outlived its method; let the method await that work. ${outlivedAdvice}`);
  }
  if (place instanceof StepScope && place.chain.length >= maxStepDepth) {
    throw refuse(`is too deep: at most ${maxStepDepth} steps can be inside each other`);
  }
  return Steps.of(scope);
}
