import { createHash } from 'node:crypto';
import { prefixInside } from '../base/step-name.js';
import { stepStatuses, type Task } from '../scope.js';
import type { MethodStep, StepName } from '../wire/generated.js';

/** keyOf identifies a step in its call. The IDs of steps are derived from it, so it must never change. */
export function keyOf({ name, count }: StepName): string {
  return `${count}:${name}`;
}

/** idOfStep returns a UUID of version 5 in the namespace of the call's ID. All libraries and releases must agree on it. */
export function idOfStep({ callId, runId }: Task, step: StepName): string {
  const namespace = Buffer.from((callId ?? runId).replaceAll('-', ''), 'hex');
  const hash = createHash('sha1').update(namespace).update(keyOf(step)).digest();
  hash[6] = (hash.readUInt8(6) & 0x0f) | 0x50;
  hash[8] = (hash.readUInt8(8) & 0x3f) | 0x80;
  return hash.toString('hex', 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
}

/** isAtMostOnce is true for the start and the outcome of a step that runs at most once. Older entries lack the flag. */
export function isAtMostOnce(step: MethodStep): boolean {
  return step.isAtMostOnce || step.status === stepStatuses.started || step.status === stepStatuses.failed;
}

/** isOrdinaryError is true for the errors that aren't an outcome, so that their step keeps its count. */
export function isOrdinaryError({ status }: MethodStep): boolean {
  return status === stepStatuses.raised || status === stepStatuses.unstorable || status === stepStatuses.cancelled;
}

/** EarlierSteps has the steps that earlier attempts have stored. Each use of a step gets its next error, and then its outcome. */
export class EarlierSteps {
  /** The highest stored order number. */
  readonly lastOrder: number;
  /** The number of steps that count for the limit of a call. */
  readonly size: number;
  /** By keyOf, the entries that this attempt hasn't taken. Each has a number for StepOrder. */
  readonly #queues = new Map<string, MethodStep[]>();

  /** `steps` is in the order of the node's list. */
  constructor(readonly steps: readonly MethodStep[]) {
    this.lastOrder = steps.reduce((highest, { order }) => Math.max(highest, order), 0);
    this.size = steps.filter((step) => !isOrdinaryError(step)).length;
    for (const [index, step] of steps.entries()) {
      // An interrupted function has lost every race. Stored outcomes can lack their number.
      const order = step.status === stepStatuses.started ? this.lastOrder + 0.5 : step.order || index - steps.length;
      const queue = this.#queues.get(keyOf(step)) ?? [];
      queue.push({ ...step, order });
      this.#queues.set(keyOf(step), queue);
    }
    for (const queue of this.#queues.values()) {
      queue.sort((a, b) => Number(isOrdinaryError(b)) - Number(isOrdinaryError(a)) || a.order - b.order);
    }
  }

  get hasUntaken(): boolean {
    return this.#queues.size > 0;
  }

  /** has reports whether a step with this stored name exists, even if the attempt has taken it. */
  has(name: string): boolean {
    return this.steps.some((step) => step.name === name);
  }

  /** take returns undefined if the step's function must run. */
  take(name: StepName): MethodStep | undefined {
    const queue = this.#queues.get(keyOf(name));
    if (queue?.length === 1) this.#queues.delete(keyOf(name));
    return queue?.shift();
  }

  /** discardInnerErrors removes the unkept errors of the execution of an outer function that has ended with `error`. */
  discardInnerErrors(error: MethodStep): void {
    const prefix = prefixInside(error);
    for (const [key, queue] of this.#queues) {
      if (!queue[0]?.name.startsWith(prefix)) continue;
      const rest = queue.filter((step) => !isOrdinaryError(step) || step.isKept || step.order > error.order);
      if (rest.length > 0) this.#queues.set(key, rest);
      else this.#queues.delete(key);
    }
  }

  /** findUnused returns the steps that the method hasn't asked for. A step whose function has only raised errors doesn't count. */
  findUnused(wasRequested: (name: StepName) => boolean): StepName[] {
    const unused = this.steps.filter((step) => step.status !== stepStatuses.raised && !wasRequested(step));
    return [...new Map(unused.map(({ name, count }) => [keyOf({ name, count }), { name, count }])).values()];
  }
}
