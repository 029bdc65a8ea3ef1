import { types } from 'node:util';
import { bytesKey } from '../base/values.js';

// Steps and lists store only exact JSON and bytes. The AI SDK's values also have Dates, URLs, undefined and halves of
// characters, so these are stored as {"$ai": KIND, "value": ...}.

const kindKey = '$ai';

/** pack returns a storable form of a value. An instance of any other class becomes its JSON form, as for the model. */
export function pack(value: unknown): unknown {
  const tagged = (kind: string, content?: unknown) => ({ [kindKey]: kind, value: content });
  if (typeof value === 'string') return hasHalf(value) ? tagged('json', JSON.stringify(value)) : value;
  if (typeof value === 'number') return Number.isFinite(value) ? value : tagged('number', String(value));
  if (typeof value === 'bigint') return tagged('bigint', String(value));
  if (typeof value === 'boolean' || value === null || types.isUint8Array(value)) return value;
  if (typeof value !== 'object') return tagged('undefined');
  if (Array.isArray(value)) return Array.from(value, pack);
  if (types.isDate(value)) return tagged('Date', value.toJSON());
  if (value instanceof URL) return tagged('URL', value.href);
  if (types.isArrayBuffer(value)) return tagged('ArrayBuffer', new Uint8Array(value));
  if (types.isMap(value)) return tagged('Map', pack([...value]));
  if (types.isSet(value)) return tagged('Set', pack([...value]));
  if ('toJSON' in value && typeof value.toJSON === 'function') return pack(value.toJSON());
  const entries = Object.entries(value).filter(([, member]) => member !== undefined && typeof member !== 'function');
  if (entries.some(([name]) => name === kindKey || name === bytesKey || hasHalf(name))) {
    return tagged('entries', pack(entries));
  }
  return Object.fromEntries(entries.map(([name, member]) => [name, pack(member)]));
}

const unpackers: Record<string, (value: never) => unknown> = {
  json: (json: string) => JSON.parse(json),
  number: Number,
  bigint: BigInt,
  undefined: () => undefined,
  Date: (time: string | null) => new Date(time ?? Number.NaN),
  URL: (href: string) => new URL(href),
  ArrayBuffer: (bytes: Uint8Array) => new Uint8Array(bytes).buffer,
  Map: (entries: [unknown, unknown][]) => new Map(entries),
  Set: (items: unknown[]) => new Set(items),
  entries: Object.fromEntries,
};

/** unpack reverses pack. */
export function unpack<T>(packed: unknown): T {
  if (typeof packed !== 'object' || packed === null || types.isUint8Array(packed)) return packed as T;
  if (Array.isArray(packed)) return packed.map(unpack) as T;
  const object = Object.fromEntries(Object.entries(packed).map(([name, member]) => [name, unpack(member)]));
  const unpacker = kindKey in object && unpackers[object[kindKey] as string];
  return (unpacker ? unpacker(object.value as never) : object) as T;
}

/** asJson returns a value as a page gets it from the AI SDK's own HTTP responses. */
export function asJson<T>(value: T): T {
  return JSON.parse(JSON.stringify(value));
}

/** forPage is like asJson, but adds a dollar sign to each key for bytes, which Limpet refuses to send. A model can choose it. */
export function forPage<T>(value: T): T {
  return JSON.parse(JSON.stringify(value).replace(/(?<=[{,]")(?=\$limpet\.bytes":)/g, () => '$'));
}

export function hasHalf(text: string): boolean {
  return /\p{Cs}/u.test(text);
}
