import { setImmediate as yieldToLoop } from 'node:timers/promises';
import type { AssignedAction } from './generated.js';

/** How often the main thread shows that its event loop runs. */
export const checkMs = 250;
/** A longer time between two checks counts as a block. */
const blockMs = 3 * checkMs;
/** The time in which the worker reads the assignments that have waited in the network during a block. */
const backlogMs = 2000;

/** LoopWatch notices that the event loop was blocked, or that the process was frozen. */
export class LoopWatch {
  /** The number of checks, for the thread of the heartbeats. */
  readonly checks = new Int32Array(new SharedArrayBuffer(4));
  readonly #timer = setInterval(() => this.#check(), checkMs).unref();
  #checkedAt = performance.now();
  #blockEndedAt = Number.NEGATIVE_INFINITY;

  /** wasBlockedSince reports whether a block has ended after a time of performance.now. */
  wasBlockedSince(time: number): boolean {
    if (performance.now() - this.#checkedAt > blockMs) this.#check(); // messages can be read before timers run
    return this.#blockEndedAt > time;
  }

  close(): void {
    clearInterval(this.#timer);
  }

  #check(): void {
    const now = performance.now();
    if (now - this.#checkedAt > blockMs) this.#blockEndedAt = now;
    this.#checkedAt = now;
    Atomics.add(this.checks, 0, 1);
  }
}

/** Confirm reports the starts of attempts, and then returns the task runs of those that are over. It never rejects. */
export type Confirm = (actions: readonly AssignedAction[]) => Promise<ReadonlySet<string>>;

/**
 * LateCalls holds back the calls that the worker reads soon after a block, until a node has confirmed them.
 *
 * Such a call may have waited in the socket for longer than the delivery timeout. Its cancellation and its next attempt
 * then follow, but possibly only after the method has run. The start is reported before the question, because otherwise
 * the delivery timeout could end just after the answer.
 */
export class LateCalls {
  /** The latest attempt of each task run, in the order of arrival. */
  readonly #held = new Map<string, AssignedAction>();
  #isConfirming = false;

  constructor(
    private readonly wasBlockedSince: LoopWatch['wasBlockedSince'],
    private readonly confirm: Confirm,
    private readonly deliver: (action: AssignedAction) => void,
  ) {}

  /** start delivers an assignment now or later, or drops it. Tasks of workflows without a key aren't held. */
  start(action: AssignedAction): void {
    const mayBeOver = this.#isConfirming || this.wasBlockedSince(performance.now() - backlogMs);
    if (!mayBeOver || !action.additionalMetadata?.includes('"limpet.pin.key"') || action.durableTaskInvocationCount) {
      this.deliver(action);
      return;
    }
    this.#held.set(action.taskRunExternalId, action);
    if (!this.#isConfirming) void this.#confirmAll();
  }

  /** cancel drops a held attempt. It also delivers the cancellation, because an earlier attempt may be running. */
  cancel(action: AssignedAction): void {
    const held = this.#held.get(action.taskRunExternalId);
    if (held && held.retryCount <= action.retryCount) this.#held.delete(action.taskRunExternalId);
    this.deliver(action);
  }

  async #confirmAll(): Promise<void> {
    this.#isConfirming = true;
    for (await yieldToLoop(); this.#held.size > 0; await yieldToLoop()) {
      const actions = [...this.#held.values()];
      // A further block can't make a node assign these attempts again, because it knows their starts.
      const over = await this.confirm(actions);
      for (const action of actions) {
        const id = action.taskRunExternalId;
        if (this.#held.get(id) !== action) continue;
        this.#held.delete(id);
        if (!over.has(id)) this.deliver(action);
      }
    }
    this.#isConfirming = false;
  }
}
