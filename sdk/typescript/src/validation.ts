import { isDeepStrictEqual, types } from 'node:util';
import { isObject } from './base/options.js';
import { describeIssues, type Schema, type SchemaIssue, type SchemaResult } from './base/schema.js';
import { Digits, decodeValue, type Envelope, type OnDigits } from './base/values.js';
import type { Method } from './definition.js';
import { BadArgumentError, messageOf } from './errors.js';
import { withOrigin } from './scope.js';

/** hasArgument is false for null, and for the {} that HTTP clients often send to a method without a required parameter. */
export function hasArgument({ fn }: Method, { input }: Envelope): boolean {
  if (input === undefined || input === null) return false;
  return !(fn.length === 0 && isObject(input) && Object.keys(input).length === 0);
}

/** parseArgument returns the argument for a method. It throws if the input doesn't match the method's schema. */
export async function parseArgument(method: Method, envelope: Envelope): Promise<unknown> {
  let input: unknown;
  const large = new Map<string, Digits>();
  const keep: OnDigits = (digits, path) => {
    large.set(path, digits);
    return digits;
  };
  try {
    // A schema can ignore the field of a large number, or read the number as a string.
    input = decodeValue(envelope, 'input', method.input && keep);
  } catch (error) {
    throw new BadArgumentError(`invalid argument of ${method.title}: ${messageOf(error)}`);
  }
  // Callers can send null for a missing argument, but default values of parameters and schemas apply only to undefined.
  if (!method.input) return input === null && method.fn.length === 0 ? undefined : input;
  const schema = method.input;
  // Zod can leave the rejection of a transform unhandled. Without an origin, that would end the worker.
  const validate = (value: unknown) => withOrigin(`the schema of ${method.title}`, () => tryValidate(schema, value));
  const round: OnDigits = ({ text }) => Number(text);
  const validateRounded = () => validate(decodeValue(envelope, 'input', round));
  const refuse = (problem: string) => new BadArgumentError(`invalid argument of ${method.title}: ${problem}`);
  const refuseNumbers = (numbers: [string, Digits][]) => {
    const problems = numbers.slice(0, 5).map(([path, { problem }]) => `${path} ${problem}`);
    return refuse(problems.join('; '));
  };
  const before = large.size > 0 ? await validateRounded() : undefined;
  let result = await validate(input);
  if (result.issues && !('thrown' in result) && input === null) result = await validate(undefined);
  if ('thrown' in result) {
    if (!before) throw result.thrown;
    // A service that the schema calls may be down. Blame the numbers only if a second try throws for them alone.
    const isDueToNumbers = !('thrown' in (await validateRounded())) && 'thrown' in (await validate(input));
    throw isDueToNumbers ? refuseNumbers([...large]) : result.thrown;
  }
  // The schema may expect Go's bytes as Base64.
  if (result.issues && envelope.hints?.base64) return parseArgument(method, { input: envelope.input });
  if (result.issues) throw refuse(describeIssues('input', result.issues, input));
  if (!before) return result.value;
  const after = await validateRounded();
  // Both had the same input, so the numbers can't be the cause if only one has thrown.
  if ('thrown' in before && !('thrown' in after)) throw before.thrown;
  if ('thrown' in after && !('thrown' in before)) throw after.thrown;
  const changed =
    before.issues || after.issues ? 'input' : findChange('input', [result.value, before.value, after.value]);
  if (!changed) return result.value;
  const suspects = [...large].filter(([path]) => `${path}.`.startsWith(`${changed}.`));
  throw refuseNumbers(suspects.length > 0 ? suspects : [...large]);
}

type Validation = SchemaResult<unknown> | { issues: []; thrown: unknown };

interface ZodSchema {
  safeParseAsync(value: unknown): Promise<{ data?: unknown; error?: { issues: readonly SchemaIssue[] } }>;
}

/** tryValidate validates a value once. It returns an exception of the schema in the field `thrown`. */
async function tryValidate(schema: Schema & Partial<ZodSchema>, value: unknown): Promise<Validation> {
  try {
    // Only Zod 4 has `_zod`. In Zod 3, safeParseAsync runs all options of a union, and one after the match may throw.
    if (!('_zod' in schema && schema.safeParseAsync)) return await schema['~standard'].validate(value);
    // Zod's validate runs an async transform twice, and doesn't await the first run.
    const { data, error } = await schema.safeParseAsync(value);
    return error ? { issues: error.issues } : { value: data };
  } catch (thrown) {
    return { issues: [], thrown };
  }
}

/**
 * findChange returns the first path at which a schema's output depends on a large number, except for the number's exact
 * digits in a string. `exact` is the output for Digits. `before` and `after` are the outputs for rounded numbers, from an
 * earlier and a later validation. Where these two differ, the schema generates a value, such as an ID or the time.
 */
function findChange(path: string, [exact, before, after]: unknown[], visited = new Set<unknown>()): string | undefined {
  if (exact instanceof Digits) return path;
  if (visited.has(exact) || isDeepStrictEqual(exact, before)) return undefined;
  if (typeof exact === 'string') {
    const round = (text: string) => text.replace(/\d\.\d+e\+\d+|\d{16,}/g, (digits) => String(Number(digits)));
    if (typeof before === 'string' && round(exact) === round(before)) return undefined;
  }
  const [ours, earlier, later] = [exact, before, after].map(partsOf);
  if (!ours || !earlier || !later || isDeepStrictEqual(ours, earlier)) {
    return isDeepStrictEqual(before, after) ? path : undefined;
  }
  visited.add(exact);
  for (const name of Object.keys({ ...ours, ...earlier })) {
    const changed = findChange(`${path}.${name}`, [ours[name], earlier[name], later[name]], visited);
    if (changed) return changed;
  }
  return undefined;
}

/** partsOf returns the fields or items of an object by name, or undefined for other values. */
function partsOf(value: unknown): Record<string, unknown> | undefined {
  if (typeof value !== 'object' || value === null) return undefined;
  return { ...(types.isMap(value) || types.isSet(value) ? [...value] : value) };
}
