import type { KeyQueue } from '../base/key-queue.js';
import { nextTurn } from '../base/waiting.js';
import type { Call, Request } from '../caller.js';
import { CallError } from '../errors.js';
import { currentScope, currentStep, type Scope, type StepScope } from '../scope.js';
import { Steps } from './steps.js';

const maxDescriptionLength = 300;

/** ChildCall connects a method's call of another key with the method's steps. Real and fake clusters both use it. */
export class ChildCall {
  /** The call may start when this promise has resolved. It is undefined if there is nothing to wait for. See `Steps.admitCall`. */
  readonly ready: Promise<boolean> | undefined;
  readonly #steps: Steps;
  readonly #caller: StepScope | undefined;
  readonly #title: string;
  readonly #isShared: boolean;
  #hasOutcome = false;

  /** The scope must not belong to a hook, whose calls no later attempt finds. isAtMostOnce asks about the called method. */
  constructor(
    private readonly scope: Scope,
    { definition, key, method }: Request,
    childKey: string,
    isAtMostOnce: () => Promise<boolean>,
  ) {
    this.#steps = Steps.of(scope);
    this.#caller = currentStep();
    this.#title = `${definition.name}/${key} ${method.name}`;
    this.#isShared = method.shared;
    this.ready = this.#steps
      .admitCall(this.#caller, childKey, this.#title, isAtMostOnce)
      ?.catch(async (error: unknown) => {
        await nextTurn(); // a loop that swallows a refusal must not block the worker
        throw error;
      });
    this.ready?.catch(() => {}); // the call can wait in a line before it awaits the promise
  }

  /**
   * sendInLine is like `lines.run`, but the call of an earlier attempt doesn't wait for its turn. It can lead to the work that
   * a new call before it waits for.
   */
  sendInLine<T>(lines: KeyQueue, line: string, send: (isLast: boolean) => Promise<T>): Promise<T> {
    if (!this.ready) return lines.run(line, send);
    let sending: Promise<T> | undefined;
    const sendOnce = (isLast: boolean) => (sending ??= send(isLast));
    const inLine = lines.run(line, sendOnce);
    inLine.catch(() => {});
    return this.ready.then((isFound) => (isFound ? sendOnce(false) : inLine));
  }

  /** awaitStart returns the result of the call's trigger. */
  awaitStart<T>(starting: Promise<T>): Promise<T> {
    return starting.catch((error: unknown) => {
      this.#noteIfCancelled(this.#caller, error);
      throw error;
    });
  }

  /** handOver returns the outcome of the call's run, and records that the calling code has got it. */
  async handOver<T>(runId: string, outcome: Promise<T>): Promise<T> {
    const awaiter = this.#findAwaiter();
    const result = await outcome.catch((error: unknown) => this.#handOverError(awaiter, runId, error));
    this.#noteOutcome(runId);
    return result;
  }

  /** follow returns the call with handOver around each way to get its outcome. */
  follow(call: Call<unknown>): Call<unknown> {
    const [child, { runId }] = [this, call];
    return {
      runId,
      result: () => this.handOver(runId, call.result()),
      instance: () => call.instance(),
      cancel() {
        // The method can go on to a fallback without awaiting the result.
        if (!child.#hasOutcome) child.#noteFailure(child.#findAwaiter(), runId, 'cancelled');
        return call.cancel();
      },
      async *[Symbol.asyncIterator]() {
        const awaiter = child.#findAwaiter();
        try {
          yield* call;
        } catch (error) {
          child.#handOverError(awaiter, runId, error);
        }
        child.#noteOutcome(runId);
      },
    };
  }

  /** findAwaiter returns the step whose function asks for the call's outcome, or undefined for the method. */
  #findAwaiter(): StepScope | undefined {
    return currentScope() === this.scope ? currentStep() : this.#caller;
  }

  #handOverError(awaiter: StepScope | undefined, runId: string, error: unknown): never {
    this.#noteIfCancelled(awaiter, error);
    if (!(error instanceof CallError) || error.runId !== runId) throw error;
    this.#noteOutcome(runId);
    if (error.hasCompleted) throw error;
    this.#noteFailure(awaiter, runId, error.reason || 'cancelled');
    throw error;
  }

  #noteOutcome(runId: string): void {
    this.#hasOutcome = true;
    this.#steps.noteOutcomeOfCall(runId, this.#title);
  }

  #noteFailure(awaiter: StepScope | undefined, runId: string, reason: string): void {
    const caller = this.#caller;
    // A step can await a call that an outer function or the method has started. The failure is theirs then.
    const receiver = !caller || awaiter?.chain.includes(caller) ? caller : awaiter;
    const shown = reason.slice(0, maxDescriptionLength).replaceAll('\0', '\\0');
    this.#steps.noteFailedCall(receiver, awaiter, runId, `${this.#title}: ${shown}`);
    if (receiver?.id === caller?.id && !this.#isShared) receiver?.counts.failedRuns.add(runId);
  }

  /** noteIfCancelled must precede an error for a step. The call can still take effect after the attempt has stopped waiting. */
  #noteIfCancelled(step: StepScope | undefined, error: unknown): void {
    if (step && this.#steps.task.signal.aborted) step.stoppedBy ??= { error };
  }
}
