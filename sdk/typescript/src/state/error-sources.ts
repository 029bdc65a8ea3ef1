import type { SchemaIssue, SchemaResult } from '../base/schema.js';
import { type Fields, isPlainObject } from './json.js';
import { pathOf, valueAt } from './strict-schemas.js';

/** The search for the cause of an error tries this many members. */
const maxSuspects = 32;

type Validate = (decode: () => unknown) => SchemaResult<unknown>;

export function describeSource(path: string | undefined): string {
  return path === undefined ? '' : `; the cause is the old field state.${path}`;
}

/** findSource returns the path of the stored member from which the schema has made a refused member. */
export function findSource(validate: Validate, decode: () => object, issue: SchemaIssue): string | undefined {
  const [state, path] = [decode(), pathOf(issue)];
  const depth = path.findIndex((_, index) => valueAt(state, path.slice(0, index + 1)) === undefined);
  const parentPath = path.slice(0, depth);
  const parent = valueAt(state, parentPath);
  if (depth < 0 || !isPlainObject(parent)) return undefined;
  const isSameIssue = (other: SchemaIssue) => other.message === issue.message && pathOf(other).join() === path.join();
  const isSource = (name: string) => {
    const decodeWithout = () => {
      const reduced = decode();
      Reflect.deleteProperty(valueAt(reduced, parentPath) as object, name);
      return reduced;
    };
    try {
      return !validate(decodeWithout).issues?.some(isSameIssue);
    } catch {
      return false;
    }
  };
  const name = Object.keys(parent).slice(0, maxSuspects).find(isSource);
  return name && [...parentPath, name].join('.');
}

/** findUnchangedSource returns the name of an unchanged stored field without which a state could be stored. */
export function findUnchangedSource(
  before: Fields,
  after: Fields,
  fitsWithout: (name: string) => boolean,
): string | undefined {
  const unchanged = [...after.keys()].filter((name) => after.get(name) === before.get(name));
  return unchanged.slice(0, maxSuspects).find(fitsWithout);
}
