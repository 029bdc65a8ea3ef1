import { reasonOf } from '../errors.js';
import { type Scope, StepScope } from '../scope.js';
import {
  placeOfFreeStep,
  type RunningStep,
  type StepOptions,
  type StepResult,
  storedNameAt,
  takeStep,
} from './step.js';
import { titleOfStep } from './step-values.js';
import { YieldedItems } from './yielded-items.js';

/** ItemSource is the result of a yielding step's function. A ReadableStream is an AsyncIterable. */
export type ItemSource<T> = AsyncIterable<T> | (Iterable<T> & object);

/**
 * yieldingStep is a step whose result is a series of items, such as the chunks of a model's answer. The loop gets a copy of
 * each item at once, and ends only when all items are stored. Later attempts get the same items without the function.
 *
 * The step begins with the loop, and its function doesn't wait for the loop. Leaving the loop doesn't stop the function, but
 * waits until its result is stored. To stop early and keep the items so far, return from the function.
 *
 * The function follows the rules of `step`. The body of the loop is no part of the step, so it can change the state.
 */
export function yieldingStep<T>(
  name: string,
  fn: (step: RunningStep) => ItemSource<T> | PromiseLike<ItemSource<T>>,
  options?: StepOptions,
): AsyncIterableIterator<StepResult<T>> {
  return takeYieldingStep(placeOfFreeStep(), name, fn, options) as AsyncIterableIterator<StepResult<T>>;
}

/** takeYieldingStep takes a yielding step for the code of a place. */
export async function* takeYieldingStep(
  place: Scope | StepScope | undefined,
  name: string,
  fn: (step: RunningStep) => unknown,
  options: StepOptions | undefined,
): AsyncGenerator<unknown> {
  const items = new YieldedItems(storedNameAt(place, name));
  let hasEnded = false;
  const ending = takeStep(place, name, fn, options, { passesId: true, items })
    .then(
      () => undefined,
      (error: unknown) => ({ error }),
    )
    .finally(() => {
      hasEnded = true;
      items.onItem();
    });
  let hasLeft = true;
  try {
    for (let next = 0; next < items.length || !hasEnded; ) {
      if (next < items.length) yield items.decode(next++);
      else await new Promise<void>((resolve) => (items.onItem = resolve));
    }
    hasLeft = false;
  } finally {
    const failure = await ending;
    if (failure) reportFailure(place, name, failure.error, hasLeft);
  }
}

/** reportFailure throws the error of a step. After the loop was left, it throws only a cancellation, and logs other errors. */
function reportFailure(place: Scope | StepScope | undefined, name: string, error: unknown, hasLeft: boolean): void {
  const scope = place instanceof StepScope ? place.scope : place;
  if (!hasLeft || scope?.task?.signal.aborted) throw error;
  const storedName = storedNameAt(place, name);
  scope?.warnOnce(
    `left ${storedName}`,
    `${titleOfStep(storedName)} has failed, but its loop was left before the error: ${reasonOf(error)}`,
  );
}
