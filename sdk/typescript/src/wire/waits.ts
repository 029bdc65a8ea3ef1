import { pause } from '../base/waiting.js';
import { CircleError } from '../errors.js';
import type { CallWait, ReportWaitsResponse } from './generated.js';

/** Most waits are shorter than a tick, and are never reported. */
const tickMs = 100;
const repeatMs = 1000;
const maxWaits = 1000;

/** Waits reports which calls the methods of a worker wait for, so that the cluster can find keys that wait for each other. */
export class Waits {
  /** Each wait has the controller that aborts it. */
  readonly #waits = new Map<CallWait, AbortController>();
  #isReporting = false;

  constructor(private readonly report: (waits: CallWait[]) => Promise<ReportWaitsResponse>) {}

  /** watch awaits the end of a run. The signal that it passes on aborts with a CircleError if this wait closes a circle. */
  async watch<T>(wait: CallWait, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const controller = new AbortController();
    this.#waits.set(wait, controller);
    if (!this.#isReporting) void this.#reportRegularly();
    try {
      return await work(controller.signal);
    } finally {
      this.#waits.delete(wait);
    }
  }

  async #reportRegularly(): Promise<void> {
    this.#isReporting = true;
    let reported: CallWait[] = [];
    let reportedAt = 0;
    while (this.#waits.size > 0 || reported.length > 0) {
      const earlier = [...this.#waits.keys()];
      await pause(tickMs);
      const lasting = earlier.filter((wait) => this.#waits.has(wait)).slice(-maxWaits);
      const isSame = lasting.length === reported.length && lasting.every((wait, i) => wait === reported[i]);
      const isRepeatDue = lasting.length > 0 && performance.now() - reportedAt >= repeatMs;
      if (isSame && !isRepeatDue) continue;
      [reported, reportedAt] = [lasting, performance.now()];
      try {
        for (const { wait: found, keys } of (await this.report(lasting)).circles) {
          for (const wait of lasting) {
            if (wait.taskRunId !== found?.taskRunId || wait.runId !== found.runId) continue;
            this.#waits.get(wait)?.abort(new CircleError(wait.runId, keys));
          }
        }
      } catch {
        // The report is repeated while a wait lasts.
      }
    }
    this.#isReporting = false;
  }
}
