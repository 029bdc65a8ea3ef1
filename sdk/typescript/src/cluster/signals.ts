import type { Log } from '../base/log.js';
import { stopSignals } from '../base/options.js';
import { stackOf } from '../base/stack.js';
import { reasonOf } from '../errors.js';
import { currentOrigin } from '../scope.js';

// This file handles the events that end a process, so that its workers can hand their keys over first.

/** Wrappers such as npx pass on a signal that the whole process group has received, so it can arrive twice. */
const duplicateMs = 1000;

export interface Stoppable {
  readonly handlesSignals: boolean;
  readonly log: Log;
  /** Rejects if the worker could not save all keys. */
  stop(): Promise<void>;
  /** Logs the instances whose changes end with the process. */
  reportRemaining(): void;
}

const workers = new Set<Stoppable>();
let firstSignalAt: number | undefined;
let hasCrashed = false;

/** guardProcess stops a worker before a signal or an uncaught error ends the process. Its result undoes this. */
export function guardProcess(worker: Stoppable): () => void {
  const update = () => {
    process.off('uncaughtException', handleUncaught);
    if (workers.size > 0) process.on('uncaughtException', handleUncaught);
    process.off('exit', reportRemaining);
    if (workers.size > 0) process.on('exit', reportRemaining);
    for (const signal of stopSignals) {
      const isWanted = [...workers].some(({ handlesSignals }) => handlesSignals);
      if (isWanted !== process.listeners(signal).includes(handleSignal))
        process[isWanted ? 'on' : 'off'](signal, handleSignal);
    }
  };
  workers.add(worker);
  update();
  return () => {
    workers.delete(worker);
    update();
  };
}

function reportRemaining(): void {
  for (const worker of workers) worker.reportRemaining();
}

/** handleUncaught also gets the rejections that nobody handles. It runs in the context of the code that has failed. */
async function handleUncaught(error: unknown): Promise<void> {
  const [origin, [worker]] = [currentOrigin(), workers];
  const text = `${reasonOf(error)}\n${stackOf(error)}`.trimEnd();
  if (origin) {
    worker?.log.error(`nobody has handled an error of ${origin}: ${text}`);
  } else if (process.listenerCount('uncaughtException') === 1 && !hasCrashed) {
    hasCrashed = true;
    console.error(`limpet: the process ends after the hand-over, because of an uncaught error: ${text}`);
    await Promise.allSettled([...workers].map((one) => one.stop()));
    process.exit(1);
  }
}

async function handleSignal(): Promise<void> {
  if (firstSignalAt !== undefined) {
    // An agent passes on its own signal after its drain, and kills the program itself after a second one.
    if (Date.now() - firstSignalAt <= duplicateMs || process.env.LIMPET_AGENT) return;
    console.error('limpet: second signal; stopping without saving the remaining keys');
    process.exit(1);
  }
  firstSignalAt = Date.now();
  const results = await Promise.allSettled(
    [...workers].filter(({ handlesSignals }) => handlesSignals).map((one) => one.stop()),
  );
  process.exit(results.some((result) => result.status === 'rejected') ? 1 : 0);
}

/** isExiting reports whether the process will exit because of a signal or an uncaught error. */
export function isExiting(): boolean {
  return firstSignalAt !== undefined || hasCrashed;
}
