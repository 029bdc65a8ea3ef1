import { nextTurn } from '../base/waiting.js';
import type { Call, Request } from '../caller.js';
import { CallError, codes } from '../errors.js';
import { currentScope, currentStep, type Scope, type StepScope } from '../scope.js';
import { Steps } from './steps.js';

const maxDescriptionLength = 300;

/** ChildCall connects a method's call of another key with the method's steps. Real and fake clusters both use it. */
export class ChildCall {
  /** The call may start when this promise has resolved. It is undefined if there is nothing to wait for. */
  readonly ready: Promise<void> | undefined;
  readonly #steps: Steps;
  readonly #caller: StepScope | undefined;
  readonly #title: string;
  readonly #isShared: boolean;
  /** True if an earlier execution of the calling step has made this call. */
  readonly #isRepeated: boolean;

  /** begin returns undefined in a hook, whose calls no later attempt finds. isAtMostOnce asks about the called method. */
  static begin(
    scope: Scope,
    request: Request,
    childKey: string,
    isAtMostOnce: () => Promise<boolean>,
  ): ChildCall | undefined {
    return scope.isHook ? undefined : new ChildCall(scope, request, childKey, isAtMostOnce);
  }

  private constructor(
    private readonly scope: Scope,
    { definition, key, method }: Request,
    private readonly childKey: string,
    isAtMostOnce: () => Promise<boolean>,
  ) {
    this.#steps = Steps.of(scope);
    this.#caller = currentStep();
    this.#title = `${definition.name}/${key} ${method.name}`;
    this.#isShared = method.shared;
    this.#isRepeated = !!this.#caller && this.#steps.noteKeyOfStep(childKey);
    this.ready = this.#steps
      .admitCall(this.#caller, childKey, this.#title, isAtMostOnce)
      ?.catch(async (error: unknown) => {
        await nextTurn(); // a loop that swallows a refusal must not block the worker
        throw error;
      });
    this.ready?.catch(() => {}); // the call can wait in a line before it awaits the promise
  }

  /** handOver returns the outcome of the call's run, and records that the calling code has got it. */
  async handOver<T>(runId: string, outcome: Promise<T>): Promise<T> {
    const receiver = this.#findReceiver();
    const result = await outcome.catch((error: unknown) => this.#handOverError(receiver, runId, error));
    this.#steps.noteOutcomeOfCall(runId, this.#title);
    return result;
  }

  /** follow returns the call with handOver around each way to get its outcome. */
  follow(call: Call<unknown>): Call<unknown> {
    const [child, { runId }] = [this, call];
    return {
      runId,
      result: () => this.handOver(runId, call.result()),
      instance: () => call.instance(),
      cancel: () => call.cancel(),
      async *[Symbol.asyncIterator]() {
        const receiver = child.#findReceiver();
        try {
          yield* call;
        } catch (error) {
          child.#handOverError(receiver, runId, error);
        }
        child.#steps.noteOutcomeOfCall(runId, child.#title);
      },
    };
  }

  /** A step can await a call that an outer function or the method has started. The failure is theirs then. */
  #findReceiver(): StepScope | undefined {
    if (!this.#caller || currentScope() !== this.scope) return this.#caller;
    const current = currentStep();
    return current?.chain.includes(this.#caller) ? this.#caller : current;
  }

  #handOverError(receiver: StepScope | undefined, runId: string, error: unknown): never {
    if (!(error instanceof CallError) || error.runId !== runId) throw error;
    this.#steps.noteOutcomeOfCall(runId, this.#title);
    if (error.hasCompleted) throw error;
    if (error.code === codes.notRecorded && this.#steps.isFoundUnfailed(this.childKey, runId, this.#isRepeated)) {
      throw new CallError(runId, 'COMPLETED' as CallError['status'], error.reason, error.code);
    }
    const reason = (error.reason || 'cancelled').slice(0, maxDescriptionLength).replaceAll('\0', '\\0');
    this.#steps.noteFailedCall(receiver, runId, `${this.#title}: ${reason}`);
    if (receiver?.id === this.#caller?.id && !this.#isShared) receiver?.counts.failedRuns.add(runId);
    throw error;
  }
}
