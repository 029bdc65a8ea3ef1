import { KeyQueue } from '../base/key-queue.js';
import { type Call, nextChildKey, sortMembers } from '../caller.js';
import { ChildCall } from '../instances/child-calls.js';
import { currentStep, type Scope, type StepScope } from '../scope.js';
import type { ChildKeyInfo } from '../wire/generated.js';
import type { FakeCall, FakeRequest } from './fake-call.js';
import type { FakeSteps } from './fake-steps.js';

export const maxTimerCalls = 10_000;

/** Child is a call that a method has made. */
interface Child {
  readonly call: FakeCall;
  /** The step whose function has made the call, and its outer steps. */
  readonly steps: readonly StepScope[];
  /** True if the call has failed, and the next call with its child key continues it. */
  isContinued: boolean;
}

/**
 * FakeChildren lets a method that starts again find its earlier calls, with the rules of a node:
 *
 * - After a lost worker, it finds all calls, so that it takes the same path.
 * - After a failed attempt, a failed call is continued in a new run, with its ID, its steps and its own calls. But it keeps its
 *   failure if the method has gone on after it.
 * - The failed call of a method with atMostOnce starts anew instead, unless that could repeat work that must run at most once.
 * - The same applies within an attempt to the failed call of a step that is retried.
 * - In a timer's next try and in a continued call, a cancelled call counts as failed. A timer calls shared methods anew.
 */
export class FakeChildren {
  /** By the ID of the calling call, and by the child key. */
  readonly #children = new Map<string, Map<string, Child>>();
  /** The calls of one key start in their order, also if an earlier one must wait. */
  readonly #lines = new KeyQueue();

  constructor(private readonly steps: FakeSteps) {}

  hasChildren({ callId }: FakeCall): boolean {
    return !!this.#children.get(callId)?.size;
  }

  list({ callId }: FakeCall): ChildKeyInfo[] {
    return [...(this.#children.get(callId) ?? [])].map(([key, { call, isContinued }]) => {
      const { definition, method } = call.request;
      const workflow = `${definition.name}-${method.name.toLowerCase()}`;
      return { workflow, key, runId: call.runId, isContinued, isAtMostOnce: method.atMostOnce };
    });
  }

  /** findOrStart numbers the next call of a method, and finds that call among the earlier ones, or starts it. */
  async findOrStart(
    parent: FakeCall,
    scope: Scope,
    request: FakeRequest,
    start: (request: FakeRequest) => FakeCall,
  ): Promise<Call<unknown>> {
    const step = currentStep();
    step?.takeChildIndex(); // the step's error then shows that it has made calls
    // Nodes recognize a call whose argument has its members in another order.
    const key = nextChildKey(step ?? scope, { ...request, input: sortMembers(request.input) });
    const children = this.#children.get(parent.callId) ?? new Map<string, Child>();
    this.#children.set(parent.callId, children);
    const link = new ChildCall(scope, request, key, async () => request.method.atMostOnce);
    const trigger = () => {
      scope.task?.signal.throwIfAborted();
      let child = children.get(key);
      if (!child || child.isContinued) {
        if (child) this.beginRetry(child.call, true);
        const call = start(child ? { ...request, callId: child.call.callId } : request);
        child = { call, steps: step?.chain ?? [], isContinued: false };
        children.set(key, child);
      }
      parent.children.add(child.call);
      return link.follow(child.call);
    };
    const line = `${parent.runId} ${request.definition.name}/${request.key}`;
    const send = async () => {
      if (link.ready) await link.ready;
      return trigger();
    };
    return link.awaitStart(link.ready || this.#lines.isBusy(line) ? link.sendInLine(this.#lines, line, send) : send());
  }

  /** beginRetry must precede the attempt that follows a failed attempt, and each new run that takes over the calls of `parent`. */
  beginRetry(parent: FakeCall, isNewRun = !!parent.request.isTimer): void {
    for (const [key, child] of this.#children.get(parent.callId) ?? [])
      this.#releaseIfFailed(parent, key, child, isNewRun);
  }

  /** retryCall is like beginRetry for one call, whose step the running attempt retries. */
  retryCall(parent: FakeCall, runId: string): void {
    for (const [key, child] of this.#children.get(parent.callId) ?? []) {
      if (child.call.runId === runId) this.#releaseIfFailed(parent, key, child, false);
    }
  }

  #releaseIfFailed(parent: FakeCall, key: string, child: Child, withCancelled: boolean): void {
    const { call } = child;
    const hasFailed = call.status === 'FAILED' || (withCancelled && call.status === 'CANCELLED');
    if (!hasFailed || this.steps.keepsFailure(parent, call)) return;
    if (!call.request.method.atMostOnce) child.isContinued = true;
    else if (!call.hasAtMostOnceWork) this.#children.get(parent.callId)?.delete(key);
  }

  /** endTry drops the calls that the next try of a timer doesn't need. It returns the number of the remaining calls. */
  endTry(parent: FakeCall): number {
    const children = this.#children.get(parent.callId);
    for (const [key, { call, steps }] of children ?? []) {
      const { shared, atMostOnce } = call.request.method;
      if (shared || (!atMostOnce && steps.some((step) => this.steps.hasOutcome(parent, step)))) children?.delete(key);
    }
    return children?.size ?? 0;
  }
}
