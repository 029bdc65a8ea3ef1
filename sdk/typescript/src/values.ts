import { NonRetryableError } from '@hatchet-dev/typescript-sdk/v1';
import type { Method } from './definition.js';
import { isObject, show } from './options.js';

/** copyAsJson returns a value as its receiver gets it. `what` names the value in errors. */
export function copyAsJson(value: unknown, what: string): unknown {
  const refuseCollections = (field: string, item: unknown) => {
    if (!(item instanceof Map || item instanceof Set)) return item;
    throw new TypeError(`${field || 'it'} is a ${item.constructor.name}, whose entries would be lost`);
  };
  try {
    return JSON.parse(JSON.stringify(value, refuseCollections) ?? 'null');
  } catch (cause) {
    throw new NonRetryableError(`${what} can't be sent as JSON: ${messageOf(cause)}`);
  }
}

/** parseArgument returns the argument for a method. It throws if the input doesn't match the method's schema. */
export async function parseArgument(method: Method, input: unknown): Promise<unknown> {
  if (!method.hasParameter && input !== undefined && input !== null) {
    if (isObject(input) && Object.keys(input).length === 0) return undefined; // HTTP clients often send {}
    throw new NonRetryableError(`input is ${show(input)}: must be absent, as ${method.title} has no argument`);
  }
  // Callers can send null for a missing argument, but default values of parameters and schemas apply only to undefined.
  if (!method.input) return input === null && method.fn.length === 0 ? undefined : input;
  const schema = method.input['~standard'];
  let result = await schema.validate(input);
  if (result.issues && input === null) result = await schema.validate(undefined);
  if (!result.issues) return result.value;
  const problems = result.issues.slice(0, 5).map(({ path = [], message }) => {
    const field = ['input', ...path.map((part) => String(typeof part === 'object' ? part.key : part))].join('.');
    return `${field}: ${message}`;
  });
  throw new NonRetryableError(`invalid argument of ${method.title}: ${problems.join('; ')}`);
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
