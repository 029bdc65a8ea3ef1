import type { SchemaIssue } from '../base/schema.js';

export type Path = readonly PropertyKey[];

/** Issue has the members with which Zod and Valibot report the unknown members of a strict object. */
interface Issue extends SchemaIssue {
  readonly code?: string;
  readonly keys?: readonly string[];
  /** The issues of each option of a union. */
  readonly errors?: readonly (readonly Issue[])[];
  readonly type?: string;
  readonly expected?: unknown;
}

/** unknownPathsOf returns the members that an issue refuses as unknown. In a union, the option with the fewest counts. */
export function unknownPathsOf(issue: Issue): Path[] {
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
export function hide(parent: unknown, [name = '', ...rest]: Path): void {
  if (typeof parent !== 'object' || parent === null) return;
  if (!Object.hasOwn(parent, name)) {
    const sources = Object.values(parent).filter((sibling) => valueAt(sibling, rest) !== undefined);
    if (rest.length > 0 && sources.length === 1) hide(sources[0], rest);
  } else if (rest.length > 0) hide(Reflect.get(parent, name), rest);
  else Object.defineProperty(parent, name, { enumerable: false });
}

export function pathOf({ path = [] }: Issue): Path {
  return path.map((part) => (typeof part === 'object' ? part.key : part));
}

export function valueAt(state: unknown, path: Path): unknown {
  return path.reduce((parent, name) => (Object.hasOwn(Object(parent), name) ? Object(parent)[name] : undefined), state);
}
