import { isDeepStrictEqual } from 'node:util';
import type { Schema } from '../base/schema.js';
import { decodeState, type Fields, isPlainObject } from './json.js';
import { validateState } from './schema.js';

// A stored member that is missing in a schema's output is either unknown, and must stay for other versions of the code,
// or consumed, as in a renaming, and must go. A schema doesn't report which, so experiments with its input find out.
//
// A pattern names a member like a path, but stands for all items of a list, and for all entries of a large object.

const maxMembersOfStruct = 32;
/** After this many experiments, a group of members with an effect counts as consumed as a whole. */
const maxExperiments = 100;
/** An effect must show this often in a row. A random default imitates it with a probability of at most 1/4 each time. */
const confirmations = 12;

type Members = Record<string, unknown>;
type Edit = (parent: Members, name: string, known: Members) => void;

export function patternOf(parent: string, name: string, siblings = 0): string {
  return parent && siblings > maxMembersOfStruct ? `${parent}*` : parent + JSON.stringify(name);
}

/** findConsumed returns the patterns of the members that `seen` lacks, although they affect the schema's output. */
export function findConsumed(schema: Schema, stored: Fields, seen: Fields): ReadonlySet<string> {
  const dropped = listDropped(decodeState(stored), decodeState(seen), '', []);
  const outcomeOf = (group: readonly Dropped[], edits: readonly Edit[]): unknown => {
    const decode = () => {
      const state = decodeState(stored);
      const parents = group.map(({ parentPath }) =>
        parentPath.reduce((parent, name) => parent[name] as Members, state),
      );
      for (const [index, { name, known }] of group.entries()) {
        for (const edit of edits) edit(parents[index] as Members, name, known);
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
  const hasEffect = (group: readonly Dropped[], setUp: readonly Edit[], repeats: number) => {
    const first = outcomeOf(group, setUp);
    return [remove, alter].some((edit) => {
      const [controls, outcomes] = [[first], [] as unknown[]];
      while (outcomes.length < repeats) {
        outcomes.push(outcomeOf(group, [...setUp, edit]));
        if (isDeepStrictEqual(outcomes.at(-1), first)) return false;
        controls.push(outcomeOf(group, setUp));
      }
      return differs(outcomes, controls);
    });
  };
  // Without the known members, another option of a union can accept a member under its own name. That is no renaming.
  const keepsName = (group: readonly Dropped[]) => {
    const names = new Set(group.map(({ name }) => name));
    const countAfter = (...edits: Edit[]) => countMembers(outcomeOf(group, edits), names);
    return countAfter(removeKnown) > countAfter(removeKnown, remove);
  };
  let experiments = 0;
  const search = (patterns: string[]): string[] => {
    const selected = new Set(patterns);
    const group = dropped.filter(({ pattern }) => selected.has(pattern));
    // A new member can take precedence over its old one, so the second experiment goes without the known members.
    if (patterns.length === 1 || experiments > maxExperiments) {
      if (hasEffect(group, [], confirmations)) return patterns;
      return hasEffect(group, [removeKnown], confirmations) && !keepsName(group) ? patterns : [];
    }
    if (!hasEffect(group, [], 1) && !hasEffect(group, [removeKnown], 1)) return [];
    experiments++;
    const half = patterns.length >> 1;
    return [...search(patterns.slice(0, half)), ...search(patterns.slice(half))];
  };
  return new Set(dropped.length > 0 ? search([...new Set(dropped.map(({ pattern }) => pattern))]) : []);
}

const remove: Edit = (parent, name) => delete parent[name];

const removeKnown: Edit = (parent, _, known) => {
  for (const name of Object.keys(known)) delete parent[name];
};

/** alter shows the effect of an old member whose value equals the default of the new member. */
const alter: Edit = (parent, name) => {
  parent[name] = typeof parent[name] === 'boolean' ? !parent[name] : 'another value';
};

/** differs compares outcomes with `controls`, the outcomes of the unchanged input. It ignores generated values, such as IDs. */
function differs(outcomes: readonly unknown[], controls: readonly unknown[]): boolean {
  const isLikeFirst = (value: unknown) => isDeepStrictEqual(value, controls[0]);
  if (outcomes.some(isLikeFirst)) return false;
  if (controls.every(isLikeFirst)) return true;
  if (!controls.every(isComposite)) return false;
  if (!outcomes.every(isComposite)) return !outcomes.some(isComposite);
  const select = (values: readonly Members[], name: string) => values.map((value) => value[name]);
  return Object.keys(controls[0] ?? {}).some((name) => differs(select(outcomes, name), select(controls, name)));
}

function isComposite(value: unknown): value is Members {
  return isPlainObject(value) || Array.isArray(value);
}

/** countMembers returns the number of members with one of the names, at any depth. */
function countMembers(value: unknown, names: ReadonlySet<string>): number {
  if (!isComposite(value)) return 0;
  return Object.keys(value).reduce((sum, name) => sum + Number(names.has(name)) + countMembers(value[name], names), 0);
}

interface Dropped {
  readonly pattern: string;
  readonly parentPath: readonly string[];
  readonly name: string;
  /** The parent as the code sees it. */
  readonly known: Members;
}

function listDropped(stored: unknown, known: unknown, pattern: string, path: readonly string[]): Dropped[] {
  if (Array.isArray(stored) && Array.isArray(known)) {
    return stored.flatMap((item, index) => listDropped(item, known[index], `${pattern}*`, [...path, String(index)]));
  }
  if (!isPlainObject(stored) || !isPlainObject(known)) return [];
  return Object.keys(stored).flatMap((name, _, { length }) =>
    Object.hasOwn(known, name)
      ? listDropped(stored[name], known[name], patternOf(pattern, name, length), [...path, name])
      : [{ pattern: patternOf(pattern, name), parentPath: path, name, known }],
  );
}
