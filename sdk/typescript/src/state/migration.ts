import { type Fields, isObjectJson, joinMembers, membersOf, splitJson } from './json.js';
import { patternOf } from './old-fields.js';

/** Migration describes how stored JSON gets the shape that this code sees. */
export interface Migration {
  readonly consumed: ReadonlySet<string>;
  /** If false, a value that the schema converts keeps its stored form. */
  readonly convertsValues: boolean;
}

/** migrate returns the stored members with new defaults, and without the consumed members. Unknown members stay. */
export function migrate(stored: Fields, seen: Fields, migration: Migration, pattern = ''): Fields {
  const isConsumed = (name: string) => !seen.has(name) && migration.consumed.has(patternOf(pattern, name));
  const members = new Map([...stored].filter(([name]) => !isConsumed(name)));
  for (const [name, json] of seen) {
    members.set(name, migrateValue(stored.get(name) ?? json, json, migration, patternOf(pattern, name, stored.size)));
  }
  return members;
}

function migrateValue(stored: string, seen: string, migration: Migration, pattern: string): string {
  if (stored === seen || Number(stored) === Number(seen)) return stored;
  if (isObjectJson(stored) && isObjectJson(seen)) {
    return joinMembers(migrate(membersOf(stored), membersOf(seen), migration, pattern));
  }
  if (stored.startsWith('[') && seen.startsWith('[')) {
    const [old, known] = [splitJson(stored), splitJson(seen)];
    const migrateItem = (item: string, index: number) =>
      migrateValue(item, known[index] ?? item, migration, `${pattern}*`);
    if (old.length === known.length) return `[${old.map(migrateItem)}]`;
  }
  return migration.convertsValues ? seen : stored;
}
