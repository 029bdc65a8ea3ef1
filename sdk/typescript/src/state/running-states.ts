import { setImmediate } from 'node:timers/promises';

// A method can put a global object into its state, change it, and wait. If another key takes that object and returns first,
// its commit has the first method's data. JavaScript doesn't report assignments, so such a commit needs a scan, in which
// the states of all running methods and hooks claim their new objects.
//
// The states are scanned in a circle, and a commit waits until each of them has had its turn. So commits share the work, and
// its cost doesn't grow with the square of the running calls.

/** RunningState is a state that a method or hook can be changing. */
export interface RunningState {
  /** Claims the objects that the code has put into the state so far. */
  claimNewObjects(): void;
}

// In each turn of the event loop, scans get half of the time that the previous turn's other work took, within these limits.
// So they block an idle loop only briefly, and a busy loop doesn't starve them.
const minBudgetMs = 2;
const maxBudgetMs = 10;

/** A test that mocks timers later must not stop commits. */
const yieldToLoop = setImmediate;

/** Each state has the value of `clock` at its start or its latest scan. The lowest value comes first. */
export const runningStates = new Map<RunningState, number>();

let clock = 0;
let budgetMs = minBudgetMs;
let nextTurn: Promise<void> | undefined;

/** addRunning puts a state at the end of the circle. */
export function addRunning(state: RunningState): void {
  runningStates.delete(state);
  runningStates.set(state, ++clock);
}

/** scanNow ignores the budget, so it is only for a program that has made a mistake. */
export function scanNow(): void {
  for (const state of runningStates.keys()) state.claimNewObjects();
}

/** scanSoon scans all running states. If the budget doesn't suffice, it returns a promise for the rest of the scan. */
export function scanSoon(): Promise<void> | undefined {
  const since = clock;
  const continueScan = async () => {
    do await nextTurn;
    while (!scanWithinBudget(since));
  };
  return scanWithinBudget(since) ? undefined : continueScan();
}

/** scanWithinBudget reports whether all states have begun or been scanned after the given value of `clock`. */
function scanWithinBudget(since: number): boolean {
  const began = performance.now();
  let isComplete = true;
  for (const [state, scannedAt] of runningStates) {
    if (scannedAt > since) break;
    isComplete = performance.now() - began < budgetMs;
    if (!isComplete) break;
    state.claimNewObjects();
    addRunning(state);
  }
  const ended = performance.now();
  budgetMs -= ended - began;
  nextTurn ??= yieldToLoop().then(() => {
    nextTurn = undefined;
    budgetMs = Math.min(maxBudgetMs, Math.max(minBudgetMs, (performance.now() - ended) / 2));
  });
  return isComplete;
}
