import { isDeepStrictEqual } from 'node:util';
import type { Schema } from './definition.js';
import {
  decodeState,
  type Fields,
  isObjectJson,
  isPlainObject,
  joinMembers,
  membersOf,
  splitJson,
} from './state-json.js';
import { validateState } from './state-schema.js';

// A stored member that is missing in a schema's output is either unknown, and must stay for other versions of the code,
// or consumed, as in a renaming, and must go. A schema doesn't report which, so experiments with its input find out.
//
// A pattern names a member like a path, but stands for all items of a list, and for all entries of a large object.

const maxMembersOfStruct = 32;
/** After this many experiments, a group of members with an effect counts as consumed as a whole. */
const maxExperiments = 100;

type Members = Record<string, unknown>;
type Edit = (parent: Members, name: string, known: Members) => void;

function patternOf(parent: string, name: string, siblings = 0): string {
  return parent && siblings > maxMembersOfStruct ? `${parent}*` : parent + JSON.stringify(name);
}

/** findConsumed returns the patterns of the members that `seen` lacks, although they affect the schema's output. */
export function findConsumed(schema: Schema, stored: Fields, seen: Fields): ReadonlySet<string> {
  const known = decodeState(seen);
  const candidates = new Set(listDropped(decodeState(stored), known, '').map(({ pattern }) => pattern));
  const outcomeOf = (group: ReadonlySet<string>, edits: readonly Edit[]): unknown => {
    const decode = () => {
      const state = decodeState(stored);
      for (const one of listDropped(state, known, '').filter(({ pattern }) => group.has(pattern))) {
        for (const edit of edits) edit(one.parent, one.name, one.known);
      }
      return state;
    };
    try {
      const result = validateState(schema, decode);
      return result.issues?.map(({ message }) => message).join() ?? result;
    } catch {
      return 'thrown';
    }
  };
  // A new member can take precedence over its old one, so the second round goes without the known members.
  const hasEffect = (group: ReadonlySet<string>) =>
    [[], [removeKnown]].some((setUp) => {
      const before = outcomeOf(group, setUp);
      const outcomes = [remove, alter].map((edit) => outcomeOf(group, [...setUp, edit]));
      if (outcomes.every((outcome) => isDeepStrictEqual(outcome, before))) return false;
      const after = outcomeOf(group, setUp);
      return outcomes.some((outcome) => differs(outcome, before, after));
    });
  let experiments = 0;
  const search = (group: string[]): string[] => {
    if (group.length === 0 || !hasEffect(new Set(group))) return [];
    if (group.length === 1 || ++experiments > maxExperiments) return group;
    const half = group.length >> 1;
    return [...search(group.slice(0, half)), ...search(group.slice(half))];
  };
  return new Set(search([...candidates]));
}

const remove: Edit = (parent, name) => delete parent[name];

const removeKnown: Edit = (parent, _, known) => {
  for (const name of Object.keys(known)) delete parent[name];
};

/** alter shows the effect of an old member whose value equals the default of the new member. */
const alter: Edit = (parent, name) => {
  parent[name] = typeof parent[name] === 'boolean' ? !parent[name] : 'another value';
};

/** differs compares an outcome with two outcomes of the unchanged input. It ignores generated values, such as IDs. */
function differs(outcome: unknown, before: unknown, after: unknown): boolean {
  if (isDeepStrictEqual(outcome, before)) return false;
  if (isDeepStrictEqual(before, after)) return true;
  const isComposite = (value: unknown): value is Members => isPlainObject(value) || Array.isArray(value);
  if (!isComposite(before) || !isComposite(after)) return false;
  if (!isComposite(outcome)) return true;
  return Object.keys(before).some((name) => differs(outcome[name], before[name], after[name]));
}

interface Dropped {
  readonly pattern: string;
  readonly parent: Members;
  readonly name: string;
  /** The parent as the code sees it. */
  readonly known: Members;
}

function listDropped(stored: unknown, known: unknown, pattern: string): Dropped[] {
  if (Array.isArray(stored) && Array.isArray(known)) {
    return stored.flatMap((item, index) => listDropped(item, known[index], `${pattern}*`));
  }
  if (!isPlainObject(stored) || !isPlainObject(known)) return [];
  return Object.keys(stored).flatMap((name, _, { length }) =>
    Object.hasOwn(known, name)
      ? listDropped(stored[name], known[name], patternOf(pattern, name, length))
      : [{ pattern: patternOf(pattern, name), parent: stored, name, known }],
  );
}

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
