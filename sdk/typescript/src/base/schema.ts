import type { Rule } from './options.js';
import { Digits } from './values.js';

/** Schema is the part of the Standard Schema interface that checks input. Zod, Valibot and ArkType implement it. */
export interface Schema<Output = unknown> {
  readonly '~standard': {
    validate(value: unknown): SchemaResult<Output> | Promise<SchemaResult<Output>>;
  };
}

export type SchemaResult<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly SchemaIssue[] };

export interface SchemaIssue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

export const aSchema: Rule = {
  allowed: 'a Standard Schema, for example from zod',
  accepts: (value) => typeof (value as Partial<Schema> | null)?.['~standard']?.validate === 'function',
};

/** describeIssues names the first fields of a value that a schema has refused. `root` begins their paths. */
export function describeIssues(root: string, issues: readonly SchemaIssue[], value: unknown): string {
  const problems = issues.slice(0, 5).map(({ path = [], message }) => {
    const names = path.map((part) => String(typeof part === 'object' ? part.key : part));
    const field = [root, ...names].join('.');
    const found = names.reduce((parent, name) => Object(parent)[name], value);
    return found instanceof Digits ? `${field} ${found.problem}` : `${field}: ${message}`;
  });
  return problems.join('; ');
}
