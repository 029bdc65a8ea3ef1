import { createHash } from 'node:crypto';
import { isObject } from './base/options.js';
import type { Request } from './caller.js';

const callCounts = new WeakMap<object, Map<string, number>>();

/**
 * nextChildKey identifies a call among the children of a task, so that a retry of the task gets the same run for the
 * same call. The key must stay the same in all releases, because an attempt can be repeated after an upgrade. So it
 * depends on the order of an object's members, and nodes recognize a call that differs only in that order.
 * Calls in hooks don't use it: each `load` must read the store again, and each `save` must write again.
 */
export function nextChildKey(execution: object, { definition, method, key, input, idempotencyKey }: Request): string {
  const hashOf = (argument: unknown) =>
    createHash('sha256')
      .update(JSON.stringify([definition.name, method.name, key, argument]) + (idempotencyKey ?? ''))
      .digest('base64url');
  // Two such calls of one attempt need different numbers, or a node could give the first one the key of the second.
  const sorted = hashOf(sortMembers(input));
  const counts = callCounts.get(execution) ?? new Map<string, number>();
  const count = (counts.get(sorted) ?? 0) + 1;
  callCounts.set(execution, counts.set(sorted, count));
  return `${hashOf(input)}-${count}`;
}

function sortMembers(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(sortMembers);
  if (!isObject(value)) return value;
  const names = Object.keys(value).sort();
  return Object.fromEntries(names.map((name) => [name, sortMembers(value[name])]));
}
