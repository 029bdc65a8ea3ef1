const stopSignals = ['SIGTERM', 'SIGINT'] as const;

/** Wrappers such as npx pass on a signal that the whole process group has received, so it can arrive twice. */
const duplicateMs = 1000;

/** The stop functions of all workers in this process. A function rejects if its worker could not save all keys. */
const stops = new Set<() => Promise<void>>();
let firstSignalAt: number | undefined;

/**
 * withoutSignalListeners calls fn, and removes the listeners that fn has added synchronously. The SDK has no option to
 * ignore signals, and its listeners stop taking tasks at once, so no free run could save a key.
 */
export function withoutSignalListeners<T>(fn: () => T): T {
  const before = new Set(stopSignals.flatMap((signal) => process.listeners(signal)));
  try {
    return fn();
  } finally {
    for (const signal of stopSignals) {
      for (const listener of process.listeners(signal)) {
        if (!before.has(listener)) process.off(signal, listener);
      }
    }
  }
}

/** stopOnSignal calls stop on SIGTERM or SIGINT, and exits when all workers have stopped. Its result undoes this. */
export function stopOnSignal(stop: () => Promise<void>): () => void {
  if (stops.size === 0) for (const signal of stopSignals) process.on(signal, handleSignal);
  stops.add(stop);
  return () => {
    stops.delete(stop);
    if (stops.size === 0) for (const signal of stopSignals) process.off(signal, handleSignal);
  };
}

async function handleSignal(): Promise<void> {
  if (firstSignalAt !== undefined) {
    // An agent passes on its own signal after its drain, and kills the program itself after a second one.
    if (Date.now() - firstSignalAt <= duplicateMs || process.env.LIMPET_AGENT) return;
    console.error('limpet: second signal; stopping without saving the remaining keys');
    process.exit(1);
  }
  firstSignalAt = Date.now();
  const results = await Promise.allSettled([...stops].map((stop) => stop()));
  process.exit(results.some((result) => result.status === 'rejected') ? 1 : 0);
}

/** isExiting reports whether the process will exit because of a signal. */
export function isExiting(): boolean {
  return firstSignalAt !== undefined;
}
