import { isObject } from '../base/options.js';
import {
  AppError,
  BadArgumentError,
  CallError,
  CircleError,
  ClusterError,
  isError,
  messageOf,
  NonRetryableError,
  RetryAfterError,
  reasonOf,
  StateError,
  StepInterrupted,
} from '../errors.js';
import { decodeExactly, encodeExactly } from '../state/json.js';
import type { MethodStep } from '../wire/generated.js';
import { describeFailure } from './failure.js';

// A step with the option atMostOnce stores its error, and later attempts rebuild it. All libraries read the members message,
// code, final and type. The member typescript has the details that only this library can use.

/** The classes that a rebuilt error can have. Each subclass comes before its base. The names are stored. */
const classes: Record<string, { readonly prototype: Error } & (abstract new (...args: never[]) => Error)> = {
  AppError,
  StateError,
  StepInterrupted,
  BadArgumentError,
  NonRetryableError,
  RetryAfterError,
  CircleError,
  CallError,
  ClusterError,
  DOMException,
  AggregateError,
  EvalError,
  RangeError,
  ReferenceError,
  SyntaxError,
  TypeError,
  URIError,
};

// With these limits, the JSON stays below the limit for a step's value, even if each character needs an escape.
const maxMessageLength = 32 << 10;
const maxDetailLength = 64 << 10;
const maxReasonLength = 4 << 10;
const maxNestedErrors = 20;

/** Details describes a thrown value. Members and values are JSON texts. */
type Details =
  | { readonly thrown: string }
  | {
      readonly base: string;
      /** The name of the error's own class. */
      readonly type: string;
      readonly name: string;
      readonly message: string;
      readonly members: Record<string, string>;
      readonly cause: Details | undefined;
      readonly errors: Details[] | undefined;
    };

/** encodeError returns the fields of a failed step. Members that aren't JSON, or are too large, are left out. */
export function encodeError(error: unknown): Pick<MethodStep, 'value' | 'error'> {
  const value = JSON.stringify({
    message: messageOf(error).slice(0, maxMessageLength),
    code: error instanceof AppError ? error.code : undefined,
    final: describeFailure(error).isFinal,
    type: isError(error) ? String(error.name).slice(0, maxReasonLength) : typeof error,
    typescript: describe(error, { length: maxDetailLength, errors: maxNestedErrors }),
  });
  return { value, error: reasonOf(error).slice(0, maxReasonLength).replaceAll('\0', '\\0') };
}

function describe(error: unknown, room: { length: number; errors: number }): Details {
  const shorten = (text: unknown) => {
    const kept = String(text).slice(0, Math.min(maxMessageLength, room.length));
    room.length -= kept.length;
    return kept;
  };
  const encode = (read: () => unknown, name = '') => {
    try {
      const json = encodeExactly('error', read());
      if (name.length + json.length > room.length) return undefined;
      room.length -= name.length + json.length;
      return json;
    } catch {
      return undefined;
    }
  };
  if (!isError(error)) return { thrown: encode(() => error) ?? JSON.stringify(shorten(messageOf(error))) };
  const known = Object.entries(classes).find(([, type]) => error instanceof type)?.[0] ?? 'Error';
  const isFinalOfSdk = known === 'Error' && describeFailure(error).isFinal;
  const [type, name, message] = [shorten(error.constructor?.name), shorten(error.name), shorten(error.message)];
  const members = [...new Set(['code', ...Object.keys(error)])].flatMap((member) => {
    const json = ['name', 'message', 'cause'].includes(member)
      ? undefined
      : encode(() => Reflect.get(error, member), member);
    return json === undefined ? [] : [[member, json]];
  });
  const nest = (others: unknown[]) => others.flatMap((other) => (room.errors-- > 0 ? [describe(other, room)] : []));
  return {
    base: isFinalOfSdk ? 'NonRetryableError' : known,
    type,
    name,
    message,
    members: Object.fromEntries(members),
    cause: error.cause === undefined ? undefined : nest([error.cause])[0],
    errors: error instanceof AggregateError ? nest([...error.errors]) : undefined,
  };
}

/** decodeError returns the value to throw for a failed step, which any library can have stored. */
export function decodeError(step: Pick<MethodStep, 'value' | 'error'>): unknown {
  try {
    const { message = step.error, code, final, typescript } = JSON.parse(step.value);
    if (isObject(typescript)) return rebuild(typescript as Details);
    return code ? new AppError(code, message) : new (final ? NonRetryableError : Error)(message);
  } catch {
    return new Error(step.error); // the value is empty, or has an unknown form
  }
}

function rebuild(details: Details): unknown {
  if ('thrown' in details) return decodeExactly('error', details.thrown);
  const { base, type, name, message, members, cause, errors } = details;
  const error = base === 'DOMException' ? new DOMException(message, name) : new Error(message);
  const define = (member: string, value: unknown, enumerable: boolean) =>
    Object.defineProperty(error, member, { value, enumerable, writable: true, configurable: true });
  const Base = (classes[base] ?? Error) as ErrorConstructor;
  // The reason of a failed call begins with the name of the class, so a stand-in for the user's class has that name.
  const Type = type === Base.name ? Base : Object.defineProperty(class extends Base {}, 'name', { value: type });
  Object.setPrototypeOf(error, Type.prototype);
  if (error.name !== name) define('name', name, true);
  for (const [member, json] of Object.entries(members)) define(member, decodeExactly('error', json), true);
  if (cause) define('cause', rebuild(cause), false);
  if (errors) define('errors', errors.map(rebuild), false);
  return error;
}
