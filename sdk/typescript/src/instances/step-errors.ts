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
  StepError,
  StepInterrupted,
} from '../errors.js';
import { decodeExactly, encodeExactly } from '../state/json.js';
import type { MethodStep } from '../wire/generated.js';
import { describeFailure } from './failure.js';

// A step's error is encoded as JSON, and each attempt, also the first, gets a copy that is rebuilt from it. All libraries read
// the members message, code, final and type. The member typescript has the details that only this library can use.
//
// The errors of HTTP clients have their request, with its API key. So the copy has no objects of an unknown class's error.
//
// An ordinary step can run again after its error. An attempt that only gets the copy must know which calls the next execution
// skips, and which failed calls it continues, so typescript_children has the step's ChildCounts.
// The member items has the items that a yielding step had yielded before its error.

/** StoredCounts has the child counts of a step, and of its inner steps by their own names and counts. */
export type StoredCounts = [
  children: number,
  calls: [string, number][],
  inner?: [string, number, StoredCounts][],
  failedRuns?: string[],
];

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
const maxLacks = 30;

/** Texts and objects with such a name are left out, and so are addresses with a password or a query. */
const credentialName = /header|^auth$|authorization|token|secret|passw|api.?key|cookie|credential/i;
const addressWithCredential = /^[a-z][\w+.-]*:\/\/\S*[?@]/i;
/** Node.js and this library read these members of any error, so reading them never throws. */
const commonMembers = ['name', 'message', 'stack', 'cause', 'errors', 'code', 'status', 'type', 'then', 'toJSON'];

const copies = new WeakSet<object>();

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
      /** The names of the members that were left out. */
      readonly lacks?: string[] | undefined;
      readonly cause: Details | undefined;
      readonly errors: Details[] | undefined;
    };

/** Room is the space that is left for the details of an error. */
interface Room {
  length: number;
  errors: number;
}

export type EncodedError = Pick<MethodStep, 'value' | 'error'>;

/** isCopy reports whether decodeError has made an error. */
export function isCopy(error: unknown): boolean {
  return copies.has(error as object);
}

/** encodeError returns the fields of a step's error. It accepts any thrown value. */
export function encodeError(error: unknown, counts?: StoredCounts): EncodedError {
  let typescript: Details;
  try {
    typescript = describe(error, { length: maxDetailLength, errors: maxNestedErrors });
  } catch {
    // A getter of a standard member has thrown.
    typescript = describe(new Error("the error can't be read"), { length: maxDetailLength, errors: 0 });
  }
  const copy = rebuild(typescript);
  const value = JSON.stringify({
    message: messageOf(copy).slice(0, maxMessageLength),
    code: copy instanceof AppError ? copy.code : undefined,
    final: describeFailure(copy).isFinal,
    type: isError(copy) ? copy.name : typeof copy,
    typescript,
    typescript_children: counts,
  });
  return { value, error: reasonOf(copy).slice(0, maxReasonLength).replaceAll('\0', '\\0') };
}

function describe(error: unknown, room: Room): Details {
  const shorten = (text: unknown, limit: number) => {
    const kept = String(text).slice(0, Math.min(limit, room.length));
    room.length -= kept.length;
    return kept;
  };
  if (!isError(error)) {
    const thrown =
      typeof error === 'string'
        ? JSON.stringify(shorten(error, maxMessageLength).replace(/\p{Cs}/gu, '\ufffd'))
        : encode('', error, room);
    return thrown === undefined ? describeValue(error, room) : { thrown };
  }
  const [known, Base] = Object.entries(classes).find(([, type]) => error instanceof type) ?? ['Error', Error];
  const type = String(error.constructor?.name).slice(0, maxNameLength);
  const [name, message] = [String(error.name).slice(0, maxNameLength), shorten(error.message, maxMessageLength)];
  const keepsObjects = known !== 'Error' || Object.getPrototypeOf(error) === Base.prototype;
  const errors = error instanceof AggregateError && Array.isArray(error.errors) ? error.errors : undefined;
  const nest = (other: unknown) => (room.errors-- > 0 ? [describe(other, room)] : []);
  // Only a fake cluster gives a CallError a cause. Tests must see the same copy as a real cluster makes.
  const hasCause = error.cause !== undefined && !(error instanceof CallError);
  const names = ['code', 'status', ...Object.keys(error)].filter(
    (member) => !['name', 'message', 'stack', 'cause'].includes(member) && !(errors && member === 'errors'),
  );
  return {
    base: known === 'Error' && describeFailure(error).isFinal ? 'NonRetryableError' : known,
    type,
    name,
    message,
    ...describeMembers(error, names, keepsObjects, room),
    cause: hasCause ? nest(error.cause)[0] : undefined,
    errors: errors?.flatMap(nest),
  };
}

/** describeValue describes a thrown value that is no error, and can't be stored. A response or a request has API keys. */
function describeValue(value: unknown, room: Room): Details {
  const isComposite = Object(value) === value;
  const type = isComposite ? String(Object(value).constructor?.name).slice(0, maxNameLength) : typeof value;
  const shown = isComposite ? `an instance of ${type}` : String(value).slice(0, maxNameLength);
  return {
    base: 'Error',
    type,
    name: 'StepError',
    message: `${shown} was thrown, which can't be stored`,
    ...describeMembers(Object(value), ['code', 'status'], false, room),
    cause: undefined,
    errors: undefined,
  };
}

/** describeMembers encodes the members with these names as far as it can, and names all others. */
function describeMembers(error: object, names: readonly string[], keepsObjects: boolean, room: Room) {
  const members = new Map<string, string>();
  const lacks = new Set([...Object.getOwnPropertyNames(error), ...gettersOf(error)]);
  for (const name of new Set(names)) {
    try {
      const value = Reflect.get(error, name);
      const json = keepsObjects || Object(value) !== value ? encode(name, value, room) : undefined;
      if (json !== undefined) members.set(name, json);
      if (json !== undefined || value === undefined) lacks.delete(name);
    } catch {
      // A getter has thrown.
    }
  }
  const named = [...lacks].filter((name) => !commonMembers.includes(name) && name.length <= maxNameLength);
  return { members: Object.fromEntries(members), lacks: named.length > 0 ? named.slice(0, maxLacks) : undefined };
}

/** gettersOf names the getters of an object's classes. A copy has the getters of the classes that can be rebuilt. */
function gettersOf(value: object): string[] {
  const prototype: object | null = Object.getPrototypeOf(value);
  if (!prototype || prototype === Object.prototype) return [];
  if (Object.values(classes).some((type) => type.prototype === prototype)) return [];
  const own = Object.entries(Object.getOwnPropertyDescriptors(prototype)).filter(([, { get }]) => get);
  return [...own.map(([name]) => name), ...gettersOf(prototype)];
}

/** encode returns undefined for a value that isn't JSON, is too large, or may have a credential. */
function encode(name: string, value: unknown, room: Room): string | undefined {
  try {
    const json = encodeExactly('error', value);
    if (name.length + json.length > room.length || mayHaveCredential(name, value)) return undefined;
    room.length -= name.length + json.length;
    return json;
  } catch {
    return undefined;
  }
}

function mayHaveCredential(name: string, value: unknown): boolean {
  if (typeof value === 'string') return credentialName.test(name) || addressWithCredential.test(value);
  if (typeof value !== 'object' || value === null) return false;
  return credentialName.test(name) || Object.entries(value).some(([inner, item]) => mayHaveCredential(inner, item));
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
  const { base, type, name, message, members, lacks = [], cause, errors } = details;
  const error = base === 'DOMException' ? new DOMException(message, name) : new Error(message);
  const define = (member: string, value: unknown, enumerable: boolean) =>
    Object.defineProperty(error, member, { value, enumerable, writable: true, configurable: true });
  const Base = (classes[base] ?? Error) as ErrorConstructor;
  const isForeign = Base === Error && type !== 'Error';
  // The reason of a failed call begins with the name of the class, so a stand-in for a subclass has that name.
  const standIn = () => Object.defineProperty(class extends Base {}, 'name', { value: type });
  Object.setPrototypeOf(error, (isForeign ? StepError : type === Base.name ? Base : standIn()).prototype);
  const shownName = isForeign && name === 'Error' ? type : name;
  if (error.name !== shownName) define('name', shownName, true);
  if (isForeign) define('type', type, true);
  for (const [member, json] of Object.entries(members)) define(member, decodeExactly('error', json), true);
  if (cause) define('cause', rebuild(cause), false);
  if (Base === (AggregateError as unknown)) define('errors', errors?.map(rebuild) ?? [], false);
  for (const member of lacks.filter((one) => !(one in error))) {
    // Otherwise, a handler such as `error.response?.status === 402` would take the wrong branch in silence.
    const get = () => {
      throw new NonRetryableError(
        `the copy of the step's error ${shownName} has no member ${member}, because each attempt gets only a copy that ` +
          "can be stored. Catch the error inside the step's function, and return a value or throw an AppError",
      );
    };
    Object.defineProperty(error, member, { get, set: (value) => define(member, value, true), configurable: true });
  }
  copies.add(error);
  return error;
}
