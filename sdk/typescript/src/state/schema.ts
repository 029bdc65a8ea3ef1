import { describeIssues, type Schema, type SchemaIssue, type SchemaResult } from '../base/schema.js';
import { isPlainObject } from './json.js';

type Path = readonly PropertyKey[];

/** Issue has the members with which Zod and Valibot report the unknown members of a strict object. */
interface Issue extends SchemaIssue {
  readonly code?: string;
  readonly keys?: readonly string[];
  /** The issues of each option of a union. */
  readonly errors?: readonly (readonly Issue[])[];
  readonly type?: string;
  readonly expected?: unknown;
}

/** The search for the cause of an error tries this many members. */
export const maxSuspects = 32;

/**
 * validateState applies a schema to a state. A strict schema doesn't see the members that it would refuse as unknown.
 * `decode` must return a new state each time, because a schema can change its input.
 */
export function validateState(schema: Schema, decode: () => unknown): SchemaResult<unknown> {
  const unknown = new Map<string, Path>();
  for (;;) {
    const state = decode();
    for (const path of unknown.values()) hide(state, path);
    const result = schema['~standard'].validate(state);
    if ('then' in result) {
      result.catch(() => {});
      throw new Error('the schema has returned a promise: it must be synchronous, and must not throw');
    }
    const count = unknown.size;
    for (const path of result.issues?.flatMap(unknownPathsOf) ?? []) unknown.set(JSON.stringify(path), path);
    if (unknown.size === count) return result;
  }
}

/** parseState is like validateState, but throws an error with the names of the fields that don't fit. */
export function parseState(schema: Schema, decode: () => object): unknown {
  const result = validateState(schema, decode);
  if (!result.issues) return result.value;
  const source = result.issues[0] && findSource(schema, decode, result.issues[0]);
  throw new Error(describeIssues('state', result.issues, decode()) + describeSource(source));
}

export function describeSource(path: string | undefined): string {
  return path === undefined ? '' : `; the cause is the old field state.${path}`;
}

/** findSource returns the path of the stored member from which the schema has made a refused member. */
function findSource(schema: Schema, decode: () => object, issue: Issue): string | undefined {
  const [state, path] = [decode(), pathOf(issue)];
  const depth = path.findIndex((_, index) => valueAt(state, path.slice(0, index + 1)) === undefined);
  const parentPath = path.slice(0, depth);
  const parent = valueAt(state, parentPath);
  if (depth < 0 || !isPlainObject(parent)) return undefined;
  const isSameIssue = (other: Issue) => other.message === issue.message && pathOf(other).join() === path.join();
  const isSource = (name: string) => {
    const decodeWithout = () => {
      const reduced = decode();
      Reflect.deleteProperty(valueAt(reduced, parentPath) as object, name);
      return reduced;
    };
    try {
      return !validateState(schema, decodeWithout).issues?.some(isSameIssue);
    } catch {
      return false;
    }
  };
  const name = Object.keys(parent).slice(0, maxSuspects).find(isSource);
  return name && [...parentPath, name].join('.');
}

function unknownPathsOf(issue: Issue): Path[] {
  const path = pathOf(issue);
  if (issue.code === 'unrecognized_keys') return (issue.keys ?? []).map((name) => [...path, name]);
  if (issue.type === 'strict_object' && issue.expected === 'never') return [path];
  if (issue.code !== 'invalid_union') return [];
  const options = (issue.errors ?? []).map((issues) => issues.map(unknownPathsOf));
  const fitting = options.filter((issues) => issues.every((paths) => paths.length > 0)).map((issues) => issues.flat());
  const [closest = []] = fitting.sort((a, b) => a.length - b.length);
  return closest.map((inner) => [...path, ...inner]);
}

/**
 * hide leaves a member readable by its name, because a preprocessor may rename it. If one of the member's parents has been
 * renamed, the only sibling with such a member counts as that parent.
 */
function hide(parent: unknown, [name = '', ...rest]: Path): void {
  if (typeof parent !== 'object' || parent === null) return;
  if (!Object.hasOwn(parent, name)) {
    const sources = Object.values(parent).filter((sibling) => valueAt(sibling, rest) !== undefined);
    if (rest.length > 0 && sources.length === 1) hide(sources[0], rest);
  } else if (rest.length > 0) hide(Reflect.get(parent, name), rest);
  else Object.defineProperty(parent, name, { enumerable: false });
}

function pathOf({ path = [] }: Issue): Path {
  return path.map((part) => (typeof part === 'object' ? part.key : part));
}

function valueAt(state: unknown, path: Path): unknown {
  return path.reduce((parent, name) => (Object.hasOwn(Object(parent), name) ? Object(parent)[name] : undefined), state);
}
