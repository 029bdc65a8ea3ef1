import { describeIssues, type Schema, type SchemaResult } from '../base/schema.js';
import { describeSource, findSource } from './error-sources.js';
import { hide, type Path, unknownPathsOf } from './strict-schemas.js';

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
  const source = result.issues[0] && findSource((other) => validateState(schema, other), decode, result.issues[0]);
  throw new Error(describeIssues('state', result.issues, decode()) + describeSource(source));
}
