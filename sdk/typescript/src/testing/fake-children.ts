import { nextChildKey, sortMembers } from '../caller.js';
import { currentStep, type Scope } from '../scope.js';
import type { FakeCall, FakeRequest } from './fake-call.js';

/** Link is a child, with the attempt that has last started or found it. */
interface Link {
  readonly child: FakeCall;
  readonly parent: FakeCall;
  readonly parentFailures: number;
}

/**
 * FakeChildren lets a method's next attempt find its earlier calls, with the rules of a node:
 *
 * - After a lost worker, the attempt finds all calls, so that it takes the same path.
 * - After a failed attempt, a failed call starts anew, unless that could repeat work that must run at most once.
 * - The calls inside a step belong to the step, so a timer's next try finds them too. There, a cancelled call counts like a
 *   failed one, and a completed call of a shared method isn't kept.
 */
export class FakeChildren {
  readonly #links = new Map<string, Link>();

  /** nameOf identifies the next call of a method, whatever order the members of the argument have. */
  nameOf(parent: FakeCall, scope: Scope, request: FakeRequest): string {
    const step = currentStep();
    const key = nextChildKey(step ?? scope, { ...request, input: sortMembers(request.input) });
    return `${step ? parent.callId : parent.runId}/${key}`;
  }

  findOrStart(parent: FakeCall, name: string, start: () => FakeCall): FakeCall {
    const link = this.#links.get(name);
    const child = link && isKept(link, parent) ? link.child : start();
    this.#links.set(name, { child, parent, parentFailures: parent.failures });
    parent.children.add(child);
    return child;
  }
}

function isKept({ child, parent: earlierParent, parentFailures }: Link, parent: FakeCall): boolean {
  const isSameRun = earlierParent.runId === parent.runId;
  switch (child.status) {
    case 'COMPLETED':
      return isSameRun || !child.request.method.shared;
    case 'CANCELLED':
      return isSameRun || child.hasAtMostOnceWork;
    case 'FAILED':
      return (isSameRun && earlierParent.failures === parentFailures) || child.hasAtMostOnceWork;
    default:
      return true;
  }
}
