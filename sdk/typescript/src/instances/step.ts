import { types } from 'node:util';
import { aBoolean, checkOptions, invalid, isText, show } from '../base/options.js';
import { nextTurn } from '../base/waiting.js';
import { NonRetryableError } from '../errors.js';
import { type Scope, StepScope, type Task } from '../scope.js';
import { maxStepDepth } from '../state/limits.js';
import { scopeOf } from './refusals.js';
import { type StepFrame, warnOfSkippedStep } from './step-frame.js';
import { outlivedAdvice, titleOfStep } from './step-values.js';
import { Steps } from './steps.js';
import type { YieldedItems } from './yielded-items.js';

// The options of steps, and their checks. steps.ts executes the steps.

export interface StepOptions {
  /**
   * Never runs the function twice. If its worker has died before the outcome was stored, the step throws StepInterrupted.
   * If the function has thrown an error, later attempts get a copy of that error.
   */
  atMostOnce?: boolean | undefined;
  /**
   * Says that this is the same work as the step with this name that has just failed. The step then keeps its ID, its inner
   * steps and its calls, and continues a failed call. Only shared methods are called anew. Without this option, the call fails
   * if it uses the name of a failed step again.
   */
  retry?: boolean | undefined;
  /**
   * Says that later steps don't depend on this step's error, as in a loop that sends 20 mails. If the attempt fails, the
   * next one runs the function again. Without this option, the error stays once another step or call has begun after it.
   */
  independent?: boolean | undefined;
}

/** RunningStep is the argument of a function that a step runs. */
export interface RunningStep {
  /** A UUID that is the same in each attempt. Pass it to another service as an idempotency key. */
  readonly id: string;
}

// biome-ignore lint/suspicious/noConfusingVoidType: functions without a result return void
export type StepResult<T> = unknown extends T ? T : T extends undefined | void ? null : T;

const stepRules = { atMostOnce: aBoolean, retry: aBoolean, independent: aBoolean };
const tasksWithCancelledSteps = new WeakSet<Task>();

/** takeStep takes a step for the code of a place. A yielding step has items. */
export function takeStep(
  place: Scope | StepScope,
  name: string,
  fn: (step: RunningStep) => unknown,
  options: StepOptions | undefined,
  items?: YieldedItems,
): Promise<unknown> {
  let steps: Steps;
  let frame: StepFrame;
  try {
    if (!isText(name, 256)) throw invalid('step', 'name', name, 'a text of 1 to 256 bytes without NUL');
    if (typeof fn !== 'function') {
      const kind = (fn as unknown) instanceof Promise ? 'is a promise' : `has the type ${typeof fn}`;
      const isStream = items || types.isGeneratorObject(fn);
      const example = isStream
        ? `call.yieldingStep(${show(name)}, () => ask(model))`
        : `call.step(${show(name)}, () => pay(order))`;
      throw new TypeError(
        `${titleOfStep(name)} needs a function, but its second argument ${kind}; ` +
          `pass a function without calling it, as in ${example}`,
      );
    }
    if (!items && types.isGeneratorFunction(fn)) {
      throw new TypeError(`${titleOfStep(name)} has a generator function; use yieldingStep, with for await`);
    }
    if (options !== undefined) checkStepOptions(name, options);
    steps = stepsAt(place, storedNameAt(place, name));
    frame = steps.frameAt(place);
    if (place instanceof StepScope && !place.hasEnded) place.hasInnerSteps = true;
  } catch (error) {
    return Promise.reject(error);
  }
  const { atMostOnce = false, retry = false, independent = false } = options ?? {};
  const result: Promise<unknown> = steps
    .take(frame, storedNameAt(place, name), { fn: ({ id }) => fn({ id }), atMostOnce, retry, independent, items })
    .catch(async (error: unknown) => {
      if (!frame.refusesSteps && !frame.scope.refusal) throw error;
      if (steps.task.signal.aborted) {
        tasksWithCancelledSteps.add(steps.task);
        if (frame.outer) frame.outer.stoppedBy ??= { error };
      }
      result.catch(() => {}); // the method may never await this step
      await nextTurn(); // a loop that swallows the cancellation or the refusal must not block the worker
      throw error;
    });
  return result;
}

function checkStepOptions(name: string, options: StepOptions): void {
  checkOptions(titleOfStep(name), options, stepRules);
  if (!options.atMostOnce || !(options.retry || options.independent)) return;
  throw new TypeError(
    `${titleOfStep(name)} can't have both atMostOnce and ${options.retry ? 'retry' : 'independent'}, because a step ` +
      'that runs at most once never runs again after its error; remove one of the options',
  );
}

/** hasCancelledStep reports whether a step has thrown the attempt's cancellation. Then the method's result doesn't count. */
export function hasCancelledStep(task: Task): boolean {
  return tasksWithCancelledSteps.has(task);
}

export function storedNameAt(place: Scope | StepScope, name: string): string {
  return place instanceof StepScope ? place.innerPrefix + String(name) : name;
}

function stepsAt(place: Scope | StepScope, name: string): Steps {
  const scope = scopeOf(place);
  const refuse = (problem: string) => new NonRetryableError(`${titleOfStep(name)} ${problem}`);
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
