import * as ai from 'ai';
import { isObject } from '../base/options.js';
import { AppError, isError, messageOf } from '../errors.js';

// Each attempt gets the same copy of the error of a model or a tool. The AI SDK must still recognize it, and retry it.

const maxMessageLength = 8 << 10;
const maxMemberBytes = 2 << 10;
const maxMembers = 16;
/** The copy of a model's error is a member of its step's error, and these members can have 64 KiB. */
const maxCopyBytes = 28 << 10;

interface ErrorCopy {
  readonly name: string;
  readonly message: string;
  readonly isAppError: boolean;
  readonly members: Record<string, unknown>;
  /** The names of the registered symbols that are true. Checks such as `APICallError.isInstance` look for them. */
  readonly marks: string[];
  /** An APICallError that has caused the error. The AI SDK reads the pause before a retry from it. */
  readonly cause?: ErrorCopy;
}

/** ValueCopy is a thrown value that is no Error. Providers report the errors of their streams in this way. */
interface ValueCopy {
  readonly thrown?: unknown;
  readonly marks?: string[];
}

/** encodeError returns the JSON of a thrown value. */
export function encodeError(error: unknown): string {
  const json = isError(error) ? JSON.stringify(copyError(error)) : encodeValue(error);
  if (Buffer.byteLength(json) <= maxCopyBytes) return json;
  if (!isError(error)) return JSON.stringify({ thrown: `${json.slice('{"thrown":'.length, 2000)} [shortened]` });
  const { members, message, cause: _, ...copy } = copyError(error);
  const short = Object.entries(members).filter(([, value]) => JSON.stringify(value).length <= 100);
  return JSON.stringify({ ...copy, message: message.slice(0, 2000), members: Object.fromEntries(short) });
}

function encodeValue(thrown: unknown): string {
  try {
    return JSON.stringify({ thrown, ...(isObject(thrown) && { marks: marksOf(thrown) }) });
  } catch {
    return JSON.stringify({ thrown: "a value that isn't JSON was thrown" });
  }
}

/** copyError keeps only the members that are strings, numbers or booleans, because objects such as a request have API keys. */
function copyError(error: Error): ErrorCopy {
  const isSmall = (value: unknown) =>
    typeof value === 'string' ? value.length <= maxMemberBytes : ['number', 'boolean'].includes(typeof value);
  const members = Object.entries(error).filter(([name, value]) => isSmall(value) && name !== 'stack');
  const isResponse = ai.APICallError.isInstance(error);
  return {
    name: String(error.name),
    message: messageOf(error).slice(0, maxMessageLength),
    isAppError: error instanceof AppError,
    members: { ...Object.fromEntries(members.slice(0, maxMembers)), ...(isResponse && detailsOf(error)) },
    marks: marksOf(error),
    ...(!isResponse && isCausedByResponse(error) && { cause: copyError(error.cause as Error) }),
  };
}

function isCausedByResponse({ cause }: Error): boolean {
  return ai.APICallError.isInstance(cause) && isError(cause);
}

/** detailsOf returns the provider's description of a refusal, and the pause that it has asked for. */
function detailsOf({ responseHeaders = {}, data }: ai.APICallError): object {
  const pauses = Object.entries(responseHeaders).filter(([name]) => /^retry-after(-ms)?$/i.test(name));
  const json = encodeValue(data);
  return {
    responseHeaders: Object.fromEntries(pauses),
    ...(isObject(data) && Buffer.byteLength(json) <= maxMemberBytes && { data: JSON.parse(json).thrown }),
  };
}

function marksOf(value: object): string[] {
  return Object.getOwnPropertySymbols(value).flatMap((mark) =>
    Reflect.get(value, mark) === true ? (Symbol.keyFor(mark) ?? []) : [],
  );
}

/** decodeError returns a copy of the value that encodeError has got. AppError and the AI SDK's errors keep their class. */
export function decodeError(json: string): unknown {
  const copy: ErrorCopy | ValueCopy = JSON.parse(json);
  if ('message' in copy) return rebuildError(copy);
  return isObject(copy.thrown) ? addMarks(copy.thrown, copy.marks ?? []) : copy.thrown;
}

function rebuildError({ name, message, isAppError, members, marks, cause }: ErrorCopy): Error {
  const error = isAppError ? new AppError(String(members.code), message) : new Error(message);
  Object.assign(error, members, { name }, cause && { cause: rebuildError(cause) });
  const type = marks.includes(`vercel.ai.error.${name}`) && Reflect.get(ai, name.replace(/^AI_/, ''));
  if (type?.prototype instanceof ai.AISDKError) Object.setPrototypeOf(error, type.prototype);
  return addMarks(error, marks);
}

function addMarks<T extends object>(value: T, marks: readonly string[]): T {
  return Object.assign(value, Object.fromEntries(marks.map((mark) => [Symbol.for(mark), true])));
}
