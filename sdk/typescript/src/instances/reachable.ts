import { types } from 'node:util';

/** Each field has its own limit, so that a large model in one field neither takes long nor hides the other fields. */
const maxValuesPerField = 10_000;

/** fieldsReach reports whether a public field of an instance leads to one of the targets. It runs no getter and no Proxy. */
export function fieldsReach(instance: object, targets: ReadonlySet<unknown>): boolean {
  const seen = new Set<unknown>([instance]);
  for (const field of valuesIn(instance)) {
    // The search visits the values nearest to the field first.
    const queue = [field];
    for (const value of queue) {
      if (targets.has(value)) return true;
      if (queue.length >= maxValuesPerField || typeof value !== 'object' || !value || seen.has(value)) continue;
      seen.add(value);
      for (const inner of valuesIn(value)) if (queue.push(inner) >= maxValuesPerField) break;
    }
  }
  return false;
}

function* valuesIn(object: object): Generator<unknown> {
  if (types.isProxy(object) || ArrayBuffer.isView(object)) return;
  if (types.isMap(object)) for (const pair of Map.prototype.entries.call(object)) yield* pair;
  if (types.isSet(object)) yield* Set.prototype.values.call(object);
  const names = Array.isArray(object) ? Array.prototype.keys.call(object) : Reflect.ownKeys(object);
  for (const name of names) yield Object.getOwnPropertyDescriptor(object, name)?.value;
}
