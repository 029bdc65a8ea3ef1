import { findOrigins } from './item-origins.js';
import { isObjectJson, joinMembers, membersOf, splitJson } from './json.js';
import type { StateObjects } from './objects.js';

/** Lineage has the objects of a value before and after a method, by which a changed item of a list is recognized. */
export interface Lineage {
  readonly objects: StateObjects;
  readonly before: unknown;
  readonly after: unknown;
}

/**
 * keepUnknownMembers returns `changed` with the members that only `stored` has. `seen` is `stored` as this code reads it.
 * All work is done on the text, so unchanged numbers keep their digits.
 */
export function keepUnknownMembers(
  stored: string | undefined,
  seen: string | undefined,
  changed: string,
  lineage: Lineage,
): string {
  if (stored === undefined || seen === undefined || stored === seen) return changed;
  if (seen === changed) return stored;
  const texts = [stored, seen, changed];
  if (texts.every((json) => json.startsWith('['))) {
    return `[${keepInItems(splitJson(stored), splitJson(seen), splitJson(changed), lineage)}]`;
  }
  if (!texts.every(isObjectJson)) return changed;
  const { objects } = lineage;
  const [old, known, earlier] = [membersOf(stored), membersOf(seen), objects.membersOf(lineage.before)];
  const members = new Map([...old].filter(([name]) => !known.has(name)));
  for (const [name, json] of membersOf(changed)) {
    const inner = { objects, before: earlier.get(name), after: Object(lineage.after)[name] };
    members.set(name, keepUnknownMembers(old.get(name), known.get(name), json, inner));
  }
  return joinMembers(members);
}

function keepInItems(stored: string[], seen: string[], changed: string[], lineage: Lineage): string[] {
  if (stored.length !== seen.length) return changed;
  const { objects } = lineage;
  const [before, after] = [[...objects.membersOf(lineage.before).values()], Object(lineage.after)];
  const origins = findOrigins({ texts: seen, items: before }, { texts: changed, items: after });
  return changed.map((json, index) => {
    const origin = origins[index] ?? -1;
    return keepUnknownMembers(stored[origin], seen[origin], json, {
      objects,
      before: before[origin],
      after: after[index],
    });
  });
}
