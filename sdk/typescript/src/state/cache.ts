import { isDeepStrictEqual, types } from 'node:util';
import { decodeField, encodeField, encodeState, type Fields, isPlainArray, isPlainObject } from './json.js';

/** Entry is the JSON of a field together with its value. The value is never changed, and no user has its objects. */
interface Entry {
  readonly json: string;
  readonly value: unknown;
}

/**
 * StateCache remembers the latest JSON of each field of a state, so that a call encodes only its changes. Comparing values
 * is much cheaper than encoding them, because a copy shares its strings with the original. No result depends on the
 * content of the cache.
 */
export class StateCache {
  readonly #entries = new Map<string, Entry>();

  /** fill remembers a state that was decoded from the fields. */
  fill(state: object, fields: Fields): void {
    for (const [name, json] of fields) this.#entries.set(name, { json, value: copyOf(Reflect.get(state, name)) });
  }

  /** encode is like encodeState, and remembers the result. */
  encode(state: unknown): Fields {
    const fields = encodeState(state, (name, value) => {
      const entry = update(this.#entries.get(name), name, value);
      this.#entries.set(name, entry);
      return entry.json;
    });
    for (const name of this.#entries.keys()) if (!fields.has(name)) this.#entries.delete(name);
    return fields;
  }

  /** encodeInAnyOrder is like encodeState, but the members of objects may have their remembered order. */
  encodeInAnyOrder(state: unknown): Fields {
    return encodeState(state, (name, value) => {
      const entry = this.#entries.get(name);
      const isKnown = entry && (isSame(value, entry.value) || isDeepStrictEqual(value, entry.value));
      return isKnown ? entry.json : encodeField(name, value);
    });
  }

  /** has reports whether the JSON is the remembered encoding of the field. */
  has(name: string, json: string): boolean {
    return this.#entries.get(name)?.json === json;
  }

  /** view is like decode, but the caller must not change the result. */
  view(name: string, json: string): unknown {
    return this.has(name, json) ? this.#entries.get(name)?.value : decodeField(name, json);
  }

  /** decode is like decodeField. */
  decode(name: string, json: string): unknown {
    return this.has(name, json) ? copyOf(this.#entries.get(name)?.value) : decodeField(name, json);
  }
}

function update(old: Entry | undefined, name: string, value: unknown): Entry {
  const items = old?.value;
  if (old && Array.isArray(items) && items.length > 0) {
    if (beginsWith(value, items)) {
      if (value.length === items.length) return old;
      const json = `${old.json.slice(0, -1)},${encodeField(name, value, items.length).slice(1)}`;
      return { json, value: items.concat(value.slice(items.length).map(copyOf)) };
    }
  } else if (old && isSame(value, old.value)) return old;
  return { json: encodeField(name, value), value: copyOf(value) };
}

/** copyOf returns the value that the JSON of an encodable value is decoded to. */
function copyOf(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map(copyOf);
  if (types.isUint8Array(value)) return Buffer.isBuffer(value) ? Buffer.from(value) : new Uint8Array(value);
  const copy: Record<string, unknown> = { ...value };
  for (const name of Object.keys(copy)) {
    if (copy[name] === undefined) delete copy[name];
    else copy[name] = copyOf(copy[name]);
  }
  return copy;
}

/** isSame reports whether a value can be encoded, and has the same JSON as a result of copyOf. */
function isSame(value: unknown, copy: unknown): boolean {
  if (typeof copy !== 'object' || copy === null) return Object.is(value, copy);
  if (Array.isArray(copy)) return beginsWith(value, copy) && value.length === copy.length;
  if (types.isUint8Array(copy)) return isDeepStrictEqual(value, copy);
  if (!isPlainObject(value) || Object.getOwnPropertySymbols(value).length > 0) return false;
  const names = Object.keys(copy);
  let count = 0;
  for (const name of Object.keys(value)) {
    if (value[name] === undefined) continue;
    if (name !== names[count++] || !isSame(value[name], (copy as Record<string, unknown>)[name])) return false;
  }
  return count === names.length;
}

function beginsWith(value: unknown, items: readonly unknown[]): value is unknown[] {
  return isPlainArray(value) && items.every((item, index) => isSame(value[index], item));
}
