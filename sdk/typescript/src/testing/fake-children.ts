import { nextChildKey, sortMembers } from '../caller.js';
import { currentStep, type Scope } from '../scope.js';
import type { FakeCall, FakeRequest } from './fake-call.js';

/** Child is a call that a method has made. */
interface Child {
  readonly call: FakeCall;
  readonly isOfStep: boolean;
}

/**
 * FakeChildren lets a method that starts again find its earlier calls, with the rules of a node:
 *
 * - After a lost worker, it finds all calls, so that it takes the same path.
 * - After a failed attempt, a failed call starts anew, unless that could repeat work that must run at most once.
 * - A timer's next try finds only the calls inside steps, except for calls of shared methods. There, a cancelled call counts
 *   like a failed one.
 */
export class FakeChildren {
  /** By the ID that all tries of a timer share, and by the child key. */
  readonly #children = new Map<string, Map<string, Child>>();

  /** prepare numbers the next call of a method. Its result finds that call among the earlier ones, or starts it. */
  prepare(parent: FakeCall, scope: Scope, request: FakeRequest): (start: () => FakeCall) => FakeCall {
    const step = currentStep();
    // Nodes recognize a call whose argument has its members in another order.
    const key = nextChildKey(step ?? scope, { ...request, input: sortMembers(request.input) });
    const children = this.#children.get(parent.callId) ?? new Map<string, Child>();
    this.#children.set(parent.callId, children);
    return (start) => {
      const child = children.get(key) ?? { call: start(), isOfStep: step !== undefined };
      children.set(key, child);
      parent.children.add(child.call);
      return child.call;
    };
  }

  /** beginRetry must precede the attempt that follows a failed attempt. */
  beginRetry(parent: FakeCall): void {
    this.#forget(parent, ({ call }) => call.status === 'FAILED' && !call.hasAtMostOnceWork);
  }

  /** beginTry must precede the first attempt of a timer's call. */
  beginTry(parent: FakeCall): void {
    const needsNewRun = (call: FakeCall) => call.hasEnded && call.status !== 'COMPLETED' && !call.hasAtMostOnceWork;
    this.#forget(parent, ({ call, isOfStep }) => !isOfStep || call.request.method.shared || needsNewRun(call));
  }

  #forget({ callId }: FakeCall, matches: (child: Child) => boolean): void {
    const children = this.#children.get(callId);
    for (const [key, child] of children ?? []) if (matches(child)) children?.delete(key);
  }
}
