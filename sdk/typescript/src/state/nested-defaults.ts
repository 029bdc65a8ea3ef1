import { randomUUID } from 'node:crypto';
import { type Fields, isObjectJson, isPlainObject, joinMembers, membersOf } from './json.js';

// A stored object gets the members of its default that it lacks, because newer code has added them. But a method can also
// delete such a member. The key then stores the member's path in a field that the class doesn't see.
//
// That field can be incomplete in stored data, because the other languages and imports don't maintain it. If such a key got
// its defaults, a deleted permission could return. So this library marks the versions that it writes, and only a marked key
// gets nested defaults. A mark in a field would appear in each key, where it breaks readers with a strict type, and it would
// outlast a deletion by such a writer.

export const deletedField = '$limpet.deleted';

/** No other writer's version ends like this. */
const versionMark = 'tsMarked';

/** createVersion returns the version for a commit. `isMarked` states that the key lists all its deleted members. */
export function createVersion(isMarked: boolean): string {
  return randomUUID().replaceAll('-', '') + (isMarked ? versionMark : '');
}

/** recordsDeletions reports whether each missing member of a key is either in `deletedField`, or a new default. */
export function recordsDeletions(version: string): boolean {
  return version === '' || version.endsWith(versionMark);
}

/** fillDefaults returns the JSON of a value with the missing members of its default, except for those in `deleted`. */
export function fillDefaults(json: string, standard: string, path: string, deleted: ReadonlySet<string>): string {
  if (standard === '{}' || !isObjectJson(standard) || !isObjectJson(json)) return json;
  const members = new Map(membersOf(json));
  for (const [name, member] of membersOf(standard)) {
    const present = members.get(name);
    if (present !== undefined) members.set(name, fillDefaults(present, member, `${path}.${name}`, deleted));
    else if (!deleted.has(`${path}.${name}`)) members.set(name, member);
  }
  return joinMembers(members);
}

/** findMissing returns the paths of the members of a default that a value lacks. */
export function findMissing(value: unknown, standard: unknown, path: string): string[] {
  if (!isPlainObject(value) || !isPlainObject(standard)) return [];
  return Object.keys(standard).flatMap((name) => {
    const isPresent = Object.hasOwn(value, name) && value[name] !== undefined;
    return isPresent ? findMissing(value[name], standard[name], `${path}.${name}`) : [`${path}.${name}`];
  });
}

export function readDeleted(stored: Fields): ReadonlySet<string> {
  const paths: unknown = JSON.parse(stored.get(deletedField) ?? '[]');
  return new Set(Array.isArray(paths) ? paths.map(String) : []);
}
