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

// A step stores its error as JSON, and later attempts rebuild it. All libraries read the members message, code, final and
// type. The member typescript has the details that only this library can use.
//
// An ordinary step can run again after its error, and its calls of other keys are then numbered on. An attempt that only
// gets the copy must continue with the same numbers to find those calls, so typescript_children has the counts.
// The member items has the items that a yielding step had yielded before its error.

/** StoredCounts has the child counts of a step, and of its inner steps by their own names and counts. */
export type StoredCounts = [children: number, calls: [string, number][], inner?: [string, number, StoredCounts][]];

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
const maxNameLength = 256;
const maxNestedErrors = 20;
const maxLacks = 10;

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

/** Room is the space that is left for the details of an error, and collects the parts that its copy will lack. */
interface Room {
  length: number;
  errors: number;
  readonly lacks: Set<string>;
}

export type EncodedError = Pick<MethodStep, 'value' | 'error'> & { lacks: string[] };

/**
 * encodeError returns the fields of a step's error. Members that aren't JSON, or are too large, are left out. `lacks` names
 * each difference between the error and its copy, apart from the stack.
 */
export function encodeError(error: unknown, counts?: StoredCounts): EncodedError {
  try {
    return encodeReadable(error, counts);
  } catch {
    // A getter has thrown, or a standard member has an unusual type. The method must still get its own error.
    return { ...encodeReadable(new Error("the error can't be read"), counts), lacks: ['all parts of the error'] };
  }
}

function encodeReadable(error: unknown, counts: StoredCounts | undefined): EncodedError {
  const room = { length: maxDetailLength, errors: maxNestedErrors, lacks: new Set<string>() };
  const typescript = describe(error, room, '');
  const shown = 'thrown' in typescript && room.lacks.size > 0 ? JSON.parse(typescript.thrown) : error;
  const value = JSON.stringify({
    message: messageOf(shown).slice(0, maxMessageLength),
    code: error instanceof AppError ? error.code : undefined,
    final: describeFailure(error).isFinal,
    type: isError(error) ? String(error.name).slice(0, maxReasonLength) : typeof error,
    typescript,
    typescript_children: counts,
  });
  const reason = reasonOf(shown).slice(0, maxReasonLength).replaceAll('\0', '\\0');
  return { value, error: reason, lacks: [...room.lacks].slice(0, maxLacks) };
}

/** describe returns the details of a thrown value. `path` is empty, or leads to a nested error and ends with a dot. */
function describe(error: unknown, room: Room, path: string): Details {
  const shorten = (text: unknown, member: string) => {
    const kept = String(text).slice(0, Math.min(maxMessageLength, room.length));
    room.length -= kept.length;
    if (kept !== text) room.lacks.add(`a part of ${path}${member}`);
    return kept;
  };
  const encode = (read: () => unknown, name: string) => {
    try {
      const value = read();
      if (name && value === undefined) return undefined;
      const json = encodeExactly('error', value);
      if (name.length + json.length <= room.length) {
        room.length -= name.length + json.length;
        return json;
      }
    } catch {
      // The value isn't JSON.
    }
    room.lacks.add(name ? path + name : path.slice(0, -1) || 'the thrown value');
    return undefined;
  };
  if (!isError(error)) return { thrown: encode(() => error, '') ?? JSON.stringify(summarize(error)) };
  const [known, Base] = Object.entries(classes).find(([, type]) => error instanceof type) ?? ['Error', Error];
  const isFinalOfSdk = known === 'Error' && describeFailure(error).isFinal;
  const type = String(error.constructor?.name).slice(0, maxNameLength);
  if (Object.getPrototypeOf(error) !== Base.prototype) {
    room.lacks.add(`the class ${type}${path && ` of ${path.slice(0, -1)}`}`);
  }
  const [name, message] = [shorten(error.name, 'name'), shorten(error.message, 'message')];
  const special = ['name', 'message', 'cause', ...(error instanceof AggregateError ? ['errors'] : [])];
  const members = [...new Set(['code', ...Object.keys(error)])].flatMap((member) => {
    const json = special.includes(member) ? undefined : encode(() => Reflect.get(error, member), member);
    return json === undefined ? [] : [[member, json]];
  });
  for (const member of hiddenMembersOf(error)) {
    if (![...special, 'code', 'stack'].includes(member)) room.lacks.add(path + member);
  }
  const nest = (other: unknown, member: string) => {
    if (room.errors-- > 0) return [describe(other, room, `${path}${member}.`)];
    room.lacks.add(path + member);
    return [];
  };
  // Only a fake cluster gives a CallError a cause. Tests must see the same copy as a real cluster makes.
  const hasCause = error.cause !== undefined && !(error instanceof CallError);
  return {
    base: isFinalOfSdk ? 'NonRetryableError' : known,
    type,
    name,
    message,
    members: Object.fromEntries(members),
    cause: hasCause ? nest(error.cause, 'cause')[0] : undefined,
    errors:
      error instanceof AggregateError ? [...error.errors].flatMap((one, i) => nest(one, `errors.${i}`)) : undefined,
  };
}

/** summarize describes a value that can't be stored. It shows no members, because a response or request has API keys. */
function summarize(value: unknown): string {
  if (typeof value !== 'object' || value === null) return messageOf(value).slice(0, maxReasonLength);
  return `an instance of ${String(value.constructor?.name).slice(0, maxNameLength)}, which can't be stored`;
}

/** hiddenMembersOf names the own data of an error that Object.keys omits. Node.js marks its errors with hidden symbols. */
function hiddenMembersOf(error: Error): string[] {
  return Reflect.ownKeys(error).flatMap((member) => {
    const { enumerable, value } = Object.getOwnPropertyDescriptor(error, member) ?? {};
    const isHidden = typeof member === 'symbol' ? enumerable : !enumerable && typeof value !== 'function';
    return isHidden ? [String(member)] : [];
  });
}

/** decodeChildCounts returns the counts after the execution that has stored an error, or undefined if it has none. */
export function decodeChildCounts(step: Pick<MethodStep, 'value'>): StoredCounts | undefined {
  try {
    return JSON.parse(step.value).typescript_children;
  } catch {
    return undefined; // another library has stored the error without a value
  }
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
