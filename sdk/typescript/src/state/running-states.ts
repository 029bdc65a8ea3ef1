import { setTimeout } from 'node:timers/promises';

// A method can put a global object into its state, change it, and wait. If another key takes that object and returns first,
// its commit has the first method's data. JavaScript doesn't report assignments, so such a commit needs a scan, in which
// the states of all running methods and hooks claim their new objects.

/** RunningState is a state that a method or hook can be changing. */
export interface RunningState {
  /** Claims the objects that the code has put into the state so far. Returns the number of objects that it has checked. */
  claimNewObjects(): number;
}

// If each commit scanned all running states, the cost would grow with the square of the running calls. So scans have a budget
// of objects for each millisecond. While it is overdrawn, commits wait, and then share one scan.
const objectsPerMs = 2000;
const maxDebtMs = 1;

/** A test that mocks timers later must not stop commits. */
const sleep = setTimeout;

export const runningStates = new Set<RunningState>();

let nextScan: Promise<void> | undefined;
/** The time that the budget needed at `debtAt` to pay for all scans so far. */
let debtMs = 0;
let debtAt = 0;

function payDebt(): void {
  const now = performance.now();
  debtMs = Math.max(0, debtMs - Math.max(0, now - debtAt));
  debtAt = now;
}

export function scanNow(): void {
  payDebt();
  for (const state of runningStates) debtMs += state.claimNewObjects() / objectsPerMs;
}

/** scanSoon scans at once if the budget allows it. Otherwise, it returns a promise for a later scan. */
export function scanSoon(): Promise<void> | undefined {
  if (nextScan) return nextScan;
  payDebt();
  if (debtMs < maxDebtMs) return void scanNow();
  nextScan = sleep(debtMs).then(() => {
    [nextScan, debtMs] = [undefined, 0];
    scanNow();
  });
  return nextScan;
}
