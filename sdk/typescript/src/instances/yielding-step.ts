import type { Scope, StepScope } from '../scope.js';
import { type RunningStep, type StepOptions, storedNameAt, takeStep } from './step.js';
import { YieldedItems } from './yielded-items.js';

/** ItemSource is the result of a yielding step's function. A ReadableStream is an AsyncIterable. */
export type ItemSource<T> = AsyncIterable<T> | (Iterable<T> & object);

/** takeYieldingStep takes a yielding step for the code of a place. The step begins with the loop. */
export async function* takeYieldingStep(
  place: Scope | StepScope,
  name: string,
  fn: (step: RunningStep) => unknown,
  options: StepOptions | undefined,
): AsyncGenerator<unknown> {
  const items = new YieldedItems(storedNameAt(place, name));
  let hasEnded = false;
  const ending = takeStep(place, name, fn, options, items).finally(() => {
    hasEnded = true;
    items.onItem();
  });
  ending.catch(() => {}); // the loop gets the error after the items
  try {
    for (let next = 0; next < items.length || !hasEnded; ) {
      if (next < items.length) yield items.decode(next++);
      else await new Promise<void>((resolve) => (items.onItem = resolve));
    }
    items.isLoopComplete = true;
  } finally {
    // An error in the loop's body hides this error, and a loop can be abandoned. So StepFrame.finish throws it again.
    await ending;
  }
}
