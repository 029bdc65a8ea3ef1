import { nextTurn } from '../base/waiting.js';
import type { FakeCall } from './fake-call.js';
import type { FakeStore } from './fake-store.js';

const maxPauseMs = 24 * 3600 * 1000;
/** The clock waits this many turns of the event loop for the calls of timers. They may be waiting for the paused call. */
const maxTurns = 100;

/** Host is the cluster whose calls pause. */
export interface Host {
  /** The unfinished calls of timers. */
  readonly timerCalls: ReadonlySet<FakeCall>;
  isStopping(): boolean;
  /** Starts the timers that are due, with calls that don't move the clock. */
  startDueTimers(): void;
  noteChange(): void;
  nextChange(): Promise<void>;
}

/** pauseAfter returns the milliseconds between the latest failed attempt of a call and its next one. */
export function pauseAfter({ request, failures }: FakeCall, retryAfterMs: number | undefined): number {
  return Math.min(retryAfterMs ?? Math.min(2 ** failures, request.method.backoffSeconds ?? 0) * 1000, maxPauseMs);
}

/**
 * FakePauses lets the pauses between attempts pass on the clock of a FakeCluster. A test awaits such a call without `advance`,
 * so the call itself moves the clock, and stops at each due timer on the way.
 *
 * A timer that a pause has started doesn't move the clock in its own pauses, until the next `advance` or `stop`. No test
 * awaits its call, and two failing timers would otherwise start each other without end. The pauses of the calls that it makes
 * take no time, because `advance` waits for them.
 */
export class FakePauses {
  /** The end of each pause. */
  readonly #ends = new Map<FakeCall, number>();
  /** The calls whose pauses have ended since the latest wait for them, and the time of that wait. */
  readonly #resumed = new Set<FakeCall>();
  #settledMs = Number.NaN;

  constructor(
    private readonly store: FakeStore,
    private readonly host: Host,
  ) {}

  /** The next time at which a pause ends or a timer is due. */
  get nextStopMs(): number {
    const stops = [...this.#ends.values(), ...this.store.waitingTimers().map(({ timer }) => timer.dueMs)];
    return stops.reduce((next, ms) => (ms > this.store.nowMs ? Math.min(next, ms) : next), Number.POSITIVE_INFINITY);
  }

  /** waitsForClock reports whether a call goes on only if other code moves the clock. */
  waitsForClock(call: FakeCall): boolean {
    return !call.movesClock && (this.#ends.get(call) ?? 0) > this.store.nowMs;
  }

  /** pass waits until a pause is over, or its call is cancelled. Before each move of the clock, it awaits letOthersRun. */
  async pass(call: FakeCall, ms: number, letOthersRun?: () => Promise<void>): Promise<void> {
    const { store, host } = this;
    const endMs = store.nowMs + (call.movesClock || host.timerCalls.has(call) ? ms : 0);
    this.#ends.set(call, endMs);
    host.noteChange();
    for (;;) {
      await letOthersRun?.();
      await this.#letTimersRun();
      if (call.hasEnded || store.nowMs >= endMs) break;
      if (!call.movesClock && !host.isStopping()) {
        await host.nextChange();
        continue;
      }
      const resuming = this.letResumedCallsRun();
      if (resuming) {
        await resuming;
        continue;
      }
      store.moveClock(this.nextStopMs);
      host.startDueTimers();
      host.noteChange();
    }
    this.#ends.delete(call);
    this.#resumed.add(call);
  }

  /**
   * letResumedCallsRun must precede a move of the clock, so that an attempt runs at the end of its pause. It returns undefined
   * if the clock can move now. It waits at most once at each time.
   */
  letResumedCallsRun(): Promise<void> | undefined {
    const { store } = this;
    const hasWork = () =>
      [...this.#ends.values()].some((endMs) => endMs <= store.nowMs) ||
      [...this.#resumed].some((call) => !call.hasEnded && !this.#ends.has(call));
    const wait = async (atMs: number) => {
      for (let turns = 0; turns < maxTurns && hasWork(); turns++) await nextTurn();
      this.#settledMs = atMs;
      this.#resumed.clear();
    };
    return this.#settledMs !== store.nowMs && hasWork() ? wait(store.nowMs) : undefined;
  }

  async #letTimersRun(): Promise<void> {
    const isRunning = (call: FakeCall) => !this.#ends.has(call);
    let turns = 0;
    do await nextTurn();
    while (++turns < maxTurns && [...this.host.timerCalls].some(isRunning));
  }
}
