import { types } from 'node:util';
import { messageOf, NonRetryableError } from '../errors.js';
import { invalid, isObject, show } from './options.js';

// Arguments, results and streamed values are converted as by JSON.stringify. It is an error if a value would lose something
// without having toJSON, as NaN, a function or a Map would. Only a member that is undefined is left out.
//
// Binary data has these forms:
//
//   Uint8Array     {"$limpet.bytes": BASE64}
//   Buffer         {"type": "Buffer", "data": [0, 255], "$limpet.bytes": true}; stored keys of child calls depend on this form
//   long Buffer    {"type": "Buffer", "$limpet.bytes": BASE64}
//   Go's []byte    a Base64 string, whose path is in the hints of the envelope

/** Envelope is the input or the output of a method's run. */
export interface Envelope {
  readonly input?: unknown;
  readonly output?: unknown;
  readonly hints?: { readonly base64?: readonly (readonly (string | number)[])[] } | undefined;
}

export const bytesKey = '$limpet.bytes';
/** A longer Buffer would not fit into a message as a list of numbers. */
const maxListedBytes = 1_000_000;

/** Digits stands for a whole number of the JSON text that a number can't represent. */
export class Digits {
  constructor(readonly text: string) {}

  get problem(): string {
    return `is ${this.text}: must be between -2^53 and 2^53 for JavaScript; send it as a string`;
  }

  /** A schema that coerces values gets the exact text, and no rounded number. */
  [Symbol.toPrimitive](hint: string): string | number {
    return hint === 'string' ? this.text : Number.NaN;
  }
}

/** Chunk is a piece of streamed text, a streamed value, or the mark of a new attempt or of dropped text. */
export interface Chunk {
  readonly text: string;
  /** Present if the method has streamed a JSON value other than a string. The text of this chunk is empty. */
  readonly value?: unknown;
  /** True if the method starts again: discard the earlier text. The text of this chunk is empty. */
  readonly restart: boolean;
  /** The number of chunks before this one that were lost, if any. */
  readonly missing?: number;
  /** True if the rest of this attempt's text was dropped at a limit. The call goes on. The text of this chunk is empty. */
  readonly dropped?: boolean;
}

/** SentChunk is a chunk as it travels. With isJson, its text is the JSON of a value. */
export type SentChunk = Chunk & { readonly isJson?: true };

/** encodeChunk returns the text for an argument of `stream`. A value that is sent as a string, such as a Date, is text. */
export function encodeChunk(chunk: unknown): [text: string, isJson: boolean] {
  const json = typeof chunk === 'string' ? chunk : encodeValue(chunk, 'value', 'the argument of stream');
  if (json === null) throw invalid('stream', 'the argument', chunk, 'a string, or another JSON value except null');
  return typeof json === 'string' ? [json, false] : [JSON.stringify(json), true];
}

export function encodeBase64(bytes: Uint8Array): object {
  const data = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('base64');
  return { [bytesKey]: data, ...(Buffer.isBuffer(bytes) && { type: 'Buffer' }) };
}

/** encodeValue returns the JSON values for an argument or a result. `root` begins the names of fields in errors. */
export function encodeValue(value: unknown, root: string, what: string): unknown {
  const paths = new Map<unknown, string>();
  function replace(this: Record<string, unknown>, field: string, item: unknown): unknown {
    if (typeof item === 'string' || typeof item === 'boolean' || Number.isFinite(item)) return item;
    const original = this[field];
    const path = paths.has(this) ? `${paths.get(this)}.${field}` : root;
    if (Buffer.isBuffer(original) && original.length <= maxListedBytes)
      return { ...(item as object), [bytesKey]: true };
    if (types.isUint8Array(original)) return encodeBase64(original);
    if (isObject(item) && bytesKey in item)
      throw new TypeError(`${path} has the key ${bytesKey}, and would arrive as bytes`);
    if (typeof item === 'bigint') throw new TypeError(`${path} is a BigInt: send it as a string`);
    const isGap = item === undefined && Array.isArray(this);
    const loss = isGap ? 'is undefined, and would arrive as null: write `value ?? null`' : findLoss(item, original);
    if (loss) throw new TypeError(`${path} ${loss}`);
    paths.set(item, path);
    return item;
  }
  try {
    return JSON.parse(JSON.stringify(value, replace) ?? 'null');
  } catch (cause) {
    throw new NonRetryableError(`${what} can't be sent as JSON: ${messageOf(cause)}`);
  }
}

/** findLoss says what JSON would drop from a value, and what to send. `item` is the result of its method toJSON, if it has one. */
function findLoss(item: unknown, original: unknown): string | undefined {
  if (typeof item === 'number')
    return `is ${item}, and would arrive as null: write \`Number.isFinite(value) ? value : null\``;
  if (typeof item === 'function' || typeof item === 'symbol')
    return `is a ${typeof item}, which JSON doesn't have: leave it out`;
  if (item === null)
    return types.isDate(original) ? 'is an invalid Date, and would arrive as null: send null' : undefined;
  if (types.isNumberObject(item) && !Number.isFinite(+item)) return findLoss(+item, item);
  if (!isObject(item) || types.isBoxedPrimitive(item)) return undefined;
  const type = Object.prototype.toString.call(item).slice('[object '.length, -1);
  if (ArrayBuffer.isView(item) || types.isAnyArrayBuffer(item)) return `is a ${type}: binary data must be a Uint8Array`;
  if (types.isNativeError(item)) return 'is an Error, whose message would be lost: write `error.message`';
  const hasHiddenContent = Object.keys(item).length === 0 && (type !== 'Object' || hasGetters(item));
  if (!hasHiddenContent) return undefined;
  const cure = Symbol.iterator in item ? 'write `[...value]`' : 'send its data in a plain object';
  return `is a ${type === 'Object' ? item.constructor.name : type}, whose entries would be lost: ${cure}`;
}

function hasGetters(item: object): boolean {
  const parent: object | null = Object.getPrototypeOf(item);
  if (!parent || !Object.getPrototypeOf(parent)) return false;
  return Object.values(Object.getOwnPropertyDescriptors(parent)).some(({ get }) => get) || hasGetters(parent);
}

/** parseJson is like JSON.parse, but keeps the digits of large whole numbers, so that decodeValue can refuse them. */
export function parseJson<T>(text: string, fits = (digits: string) => String(Number(digits)) === digits): T {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const mark = `digits ${Math.random()} `;
  const marked = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d{16,}$/.test(token) && !fits(token) ? `"${mark}${token}"` : token,
  );
  if (marked.length === text.length) return JSON.parse(text);
  return JSON.parse(marked, (_, item) =>
    typeof item === 'string' && item.startsWith(mark) ? new Digits(item.slice(mark.length)) : item,
  );
}

/** OnDigits returns the value that takes the place of a large number. */
export type OnDigits = (digits: Digits, path: string) => unknown;

/** decodeValue returns the argument or the result in an envelope. It throws a TypeError if it would change. */
export function decodeValue(envelope: Envelope, root: 'input' | 'output', onDigits?: OnDigits): unknown {
  const base64 = new Set(envelope.hints?.base64?.map((path) => JSON.stringify(path.map(String))));
  return decodeJson(envelope[root], root, { base64, onDigits });
}

/**
 * decodeUntyped returns a JSON text, or the argument in the text of an envelope, for a reader that must get each value. A
 * large whole number becomes a bigint. If binary data is malformed, all of it keeps its JSON form.
 */
export function decodeUntyped(text: string, member?: 'input'): unknown {
  const json = parseJson(text, (digits) => Number.isSafeInteger(Number(digits)));
  const onDigits = (digits: Digits) => BigInt(digits.text);
  try {
    return member ? decodeValue(json as Envelope, member, onDigits) : decodeJson(json, 'value', { onDigits });
  } catch {
    return member ? JSON.parse(text)?.[member] : JSON.parse(text);
  }
}

/**
 * decodeJson restores the binary data in a result of parseJson. `base64` has the paths of Go's bytes, as JSON. Without
 * `onDigits`, it throws for Digits.
 */
export function decodeJson(
  json: unknown,
  root: string,
  { base64 = new Set(), onDigits }: { base64?: Set<string>; onDigits?: OnDigits | undefined },
): unknown {
  const path: string[] = [];
  const decode = (value: unknown): unknown => {
    if (typeof value === 'string' && base64.size > 0 && base64.has(JSON.stringify(path))) return toBytes(value);
    if (typeof value !== 'object' || value === null) return value;
    const where = () => [root, ...path].join('.');
    if (value instanceof Digits) {
      if (!onDigits) throw new TypeError(`${where()} ${value.problem}`);
      return onDigits(value, where());
    }
    const enter = (item: unknown, field: string | number) => {
      path.push(String(field));
      const decoded = decode(item);
      path.pop();
      return decoded;
    };
    if (Array.isArray(value)) return value.map(enter);
    if (!(bytesKey in value))
      return Object.fromEntries(Object.entries(value).map(([field, item]) => [field, enter(item, field)]));
    const text = value[bytesKey];
    if (text === true && 'data' in value && Array.isArray(value.data)) return Buffer.from(value.data);
    if (typeof text !== 'string' || text.length % 4 !== 0 || !/^[A-Za-z0-9+/]*={0,2}$/.test(text)) {
      throw new TypeError(`${where()}.${bytesKey} is ${show(text)}: must be Base64`);
    }
    return 'type' in value ? Buffer.from(text, 'base64') : toBytes(text);
  };
  return decode(json);
}

function toBytes(base64: string): Uint8Array {
  return new Uint8Array(Buffer.from(base64, 'base64'));
}
