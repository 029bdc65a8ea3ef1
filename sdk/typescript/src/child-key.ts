import { createHash } from 'node:crypto';
import type { Request } from './caller.js';
import { isObject } from './options.js';
import { bytesKey } from './values.js';

const callCounts = new WeakMap<object, Map<string, number>>();

/**
 * nextChildKey identifies a call among the children of a task, so that a retry of the task gets the same run for the
 * same call. Avoid changing the key, because an attempt can be repeated after an upgrade.
 * Calls in hooks don't use it: each `load` must read the store again, and each `save` must write again.
 */
export function nextChildKey(execution: object, { definition, method, key, input, idempotencyKey }: Request): string {
  const call = JSON.stringify([definition.name, method.name, key, sortMembers(input)]) + (idempotencyKey ?? '');
  const hash = createHash('sha256').update(call).digest('base64url');
  const counts = callCounts.get(execution) ?? new Map<string, number>();
  const count = (counts.get(hash) ?? 0) + 1;
  callCounts.set(execution, counts.set(hash, count));
  return `${hash}-${count}`;
}

/** The order of members can differ between attempts, for example if concurrent work fills an object. */
function sortMembers(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(sortMembers);
  if (!isObject(value) || bytesKey in value) return value;
  const names = Object.keys(value).sort();
  return Object.fromEntries(names.map((name) => [name, sortMembers(value[name])]));
}
