import { createHash } from 'node:crypto';
import type { Request } from './caller.js';

const callCounts = new WeakMap<object, Map<string, number>>();

/**
 * nextChildKey identifies a call among the children of a task, so that a retry of the task gets the same run for the
 * same call. The key must stay the same in all releases, because an attempt can be repeated after an upgrade. So it
 * depends on the order of an object's members, and nodes recognize a call that differs only in that order.
 * Calls in hooks don't use it: each `load` must read the store again, and each `save` must write again.
 */
export function nextChildKey(execution: object, { definition, method, key, input, idempotencyKey }: Request): string {
  const call = JSON.stringify([definition.name, method.name, key, input]) + (idempotencyKey ?? '');
  const hash = createHash('sha256').update(call).digest('base64url');
  const counts = callCounts.get(execution) ?? new Map<string, number>();
  const count = (counts.get(hash) ?? 0) + 1;
  callCounts.set(execution, counts.set(hash, count));
  return `${hash}-${count}`;
}
