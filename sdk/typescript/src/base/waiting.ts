import { setMaxListeners } from 'node:events';
import { scheduler } from 'node:timers/promises';

// Connections and their timers keep no process alive. Only the work that a program waits for does, with keepAlive.

export function pause(ms: number): Promise<undefined> {
  return new Promise((resolve) => setTimeout(resolve, ms, undefined).unref());
}

/** nextTurn waits for the next turn of the event loop. A test's fake timers replace setImmediate, but not scheduler.yield. */
export function nextTurn(): Promise<void> {
  return scheduler.yield();
}

let users = 0;
let aliveTimer: NodeJS.Timeout | undefined;

/** keepAlive keeps the process alive until work has ended. */
export async function keepAlive<T>(work: Promise<T>): Promise<T> {
  aliveTimer ??= setInterval(() => {}, 2 ** 30);
  if (users++ === 0) aliveTimer.ref();
  try {
    return await work;
  } finally {
    if (--users === 0) aliveTimer.unref();
  }
}

/** untilAborted returns the outcome of work, or rejects with the reason of the first signal that aborts before. */
export function untilAborted<T>(work: Promise<T>, signals: readonly AbortSignal[]): Promise<T> {
  if (signals.length === 0) return work;
  return new Promise((resolve, reject) => {
    const abort = () => {
      reject(signals.find((signal) => signal.aborted)?.reason);
      removeListeners();
    };
    const removeListeners = () => {
      for (const signal of signals) signal.removeEventListener('abort', abort);
    };
    setMaxListeners(0, ...signals); // a task can wait for many calls at once
    for (const signal of signals) signal.addEventListener('abort', abort);
    if (signals.some((signal) => signal.aborted)) abort();
    void work.then(resolve, reject).finally(removeListeners);
  });
}

/** within waits for work, but at most for the given time. It reports whether the work has ended. */
export async function within(ms: number, work: Promise<unknown>): Promise<boolean> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<boolean>((resolve) => {
    timer = setTimeout(resolve, ms, false);
  });
  return Promise.race([work.then(() => true), timeout]).finally(() => clearTimeout(timer));
}
