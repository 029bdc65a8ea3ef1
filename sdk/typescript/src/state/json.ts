import { types } from 'node:util';
import { isObject, show } from '../base/options.js';
import { bytesKey, Digits, decodeJson, encodeBase64, type OnDigits, parseJson } from '../base/values.js';

// The JSON of stored state. Unlike an argument, a value must return exactly as it was, so toJSON doesn't count.

/** Fields has the JSON of each top-level field of a state, without white space. */
export type Fields = ReadonlyMap<string, string>;

/** encodeState returns the fields of a state. It throws a TypeError with the path of a value that would change. */
export function encodeState(state: unknown, encode: (name: string, value: unknown) => string = encodeField): Fields {
  const refuse = (problem: string) => new TypeError(`state ${problem}`);
  if (!isObject(state)) throw refuse(`is ${show(state)}: must be an object`);
  const fields = new Map<string, string>();
  for (const name of namesOf(state, refuse)) fields.set(name, encode(name, state[name]));
  return fields;
}

/** encodeField is like encodeState, for one field. If the field is a list, its first `skippedItems` are left out. */
export function encodeField(field: string, fieldValue: unknown, skippedItems = 0): string {
  return encodeExactly(`state.${field}`, fieldValue, skippedItems);
}

/** encodeExactly is like encodeField, for any value. `root` begins the paths in errors. */
export function encodeExactly(root: string, rootValue: unknown, skippedItems = 0): string {
  const path: (string | number)[] = [root];
  const parents: object[] = [];
  const refuse = (problem: string) => new TypeError(`${path.join('.')} ${problem}`);
  const encodeText = (text: string) => {
    const json = JSON.stringify(text);
    if (json.includes('\\ud') && /\p{Cs}/u.test(text)) throw refuse('has half of a character (a lone surrogate)');
    return json;
  };
  const encodeMember = (parent: object, name: string | number) => {
    path.push(name);
    parents.push(parent);
    const json = encode(Reflect.get(parent, name), 0);
    parents.pop();
    path.pop();
    return json;
  };
  const encode = (value: unknown, firstItem: number): string => {
    if (typeof value === 'string') return encodeText(value);
    if (typeof value === 'boolean' || value === null) return String(value);
    if (typeof value === 'number' && Number.isFinite(value)) return encodeNumber(value);
    if (typeof value !== 'object') throw refuse(`is ${show(value)}, which JSON doesn't have`);
    if (value instanceof Digits) throw refuse(value.problem);
    if (types.isUint8Array(value)) return JSON.stringify(encodeBase64(value));
    if (parents.includes(value)) throw refuse('contains itself');
    if (!Array.isArray(value)) {
      return `{${namesOf(value, refuse).map((name) => `${encodeText(name)}:${encodeMember(value, name)}`)}}`;
    }
    const items: string[] = [];
    for (let index = firstItem; index < value.length; index++) items.push(encodeMember(value, index));
    if (!isPlainArray(value)) throw refuse('is an array with further properties, which would be lost');
    return `[${items}]`;
  };
  return encode(rootValue, skippedItems);
}

/** adviseJsonForm returns the way out of an error of encodeExactly. */
export function adviseJsonForm(verb: 'return' | 'yield' | 'append'): string {
  return `For an object of a library, ${verb} its JSON form, such as JSON.parse(JSON.stringify(value))`;
}

/** namesOf returns the names of the members that are stored. It throws if the object itself would change. */
function namesOf(value: object, refuse: (problem: string) => Error): string[] {
  if (!isPlainObject(value)) {
    const type = Object.getPrototypeOf(value).constructor?.name;
    throw refuse(`is an instance of ${type}: must be a plain object, an array or a Uint8Array`);
  }
  if (Object.hasOwn(value, bytesKey)) throw refuse(`has the key ${bytesKey}, and would be read as bytes`);
  if (Object.getOwnPropertySymbols(value).length > 0) throw refuse('has a symbol as a key');
  return Object.keys(value).filter((name) => value[name] !== undefined);
}

// Test runners have more than one Object.prototype and Array.prototype.

export function isPlainObject(value: unknown): value is Record<string, unknown> {
  if (!isObject(value)) return false;
  const prototype: object | null = Object.getPrototypeOf(value);
  return !prototype || !Object.getPrototypeOf(prototype);
}

/** isPlainArray is false for a subclass, and for an array without gaps that has further properties. */
export function isPlainArray(value: unknown): value is unknown[] {
  return (
    Array.isArray(value) && Array.isArray(Object.getPrototypeOf(value)) && Object.values(value).length <= value.length
  );
}

/** A number above 2^53 may have been rounded. Its exponent tells other languages, and decodeField, that it's a float. */
function encodeNumber(value: number): string {
  if (Object.is(value, -0)) return '-0';
  return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
}

/** decodeField returns a new value, with Digits for each whole number that JavaScript can't calculate with. */
export function decodeField(name: string, json: string): unknown {
  return decodeExactly(`state.${name}`, json, (digits) => digits);
}

/** decodeExactly reverses encodeExactly. Without `onDigits`, it throws for a whole number that JavaScript would round. */
export function decodeExactly(root: string, json: string, onDigits?: OnDigits): unknown {
  if (!json.includes(bytesKey) && !/\d{16}/.test(json)) return JSON.parse(json);
  const parsed = parseJson(json, (digits) => Number.isSafeInteger(Number(digits)));
  return decodeJson(parsed, root, { onDigits });
}

export function decodeState(fields: Fields, decode = decodeField): Record<string, unknown> {
  return Object.fromEntries([...fields].map(([name, json]) => [name, decode(name, json)]));
}

/** splitJson returns the JSON of the items of a list, or alternately that of the names and values of an object. */
export function splitJson(json: string): string[] {
  const parts: string[] = [];
  let [depth, start] = [0, 1];
  for (const { 0: token, index } of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]/g)) {
    if (token === '[' || token === '{') depth++;
    else if (token === ']' || token === '}') depth--;
    const isSeparator = depth === 1 && (token === ',' || token === ':');
    if (depth > 0 && !isSeparator) continue;
    if (index > start) parts.push(json.slice(start, index));
    start = index + 1;
  }
  return parts;
}

/** itemsOf returns the JSON of the items of a list that any library has written. An empty text has no items. */
export function itemsOf(json: string): string[] {
  return splitJson(json.trim()).flatMap((item) => item.trim() || []);
}

/** membersOf returns the members of an object by name, or the items of a list by position. */
export function membersOf(json: string): Fields {
  const parts = splitJson(json);
  if (json.startsWith('[')) return new Map(parts.map((item, index) => [String(index), item]));
  return new Map(parts.flatMap((name, index) => (index % 2 ? [] : [[JSON.parse(name), parts[index + 1] ?? '']])));
}

export function joinMembers(members: Fields): string {
  return `{${[...members].map(([name, json]) => `${JSON.stringify(name)}:${json}`)}}`;
}

/** isObjectJson is false for binary data. */
export function isObjectJson(json: string): boolean {
  return json.startsWith('{') && !json.startsWith(`{"${bytesKey}":`);
}

/** orderLike returns a value whose objects have their members in the order of a model. Further members come last. */
export function orderLike(value: unknown, model: unknown): unknown {
  if (isPlainArray(value) && Array.isArray(model)) return value.map((item, index) => orderLike(item, model[index]));
  if (!isPlainObject(value) || !isPlainObject(model)) return value;
  const names = Object.keys({ ...model, ...value }).filter((name) => Object.hasOwn(value, name));
  return Object.fromEntries(names.map((name) => [name, orderLike(value[name], model[name])]));
}

export function findChangedFields(now: Fields, before: Fields): string[] {
  return [...new Set([...now.keys(), ...before.keys()])].filter((name) => now.get(name) !== before.get(name));
}

/** findDifference describes the innermost value that differs. It ignores the order of members, and the given paths. */
export function findDifference(
  ours: Fields,
  theirs: Fields,
  ignored: ReadonlySet<string>,
  path = 'state',
): string | undefined {
  for (const name of findChangedFields(ours, theirs)) {
    if (ignored.has(`${path}.${name}`)) continue;
    const [a = 'missing', b = 'missing'] = [ours.get(name), theirs.get(name)];
    const problem =
      a[0] === b[0] && /^[[{]/.test(a)
        ? findDifference(membersOf(a), membersOf(b), ignored, `${path}.${name}`)
        : `${path}.${name} is ${excerptOf(a, b)}, but would be read as ${excerptOf(b, a)}`;
    if (problem) return problem;
  }
  return undefined;
}

/** excerptOf returns up to 100 characters of a text, around its first difference from another text. */
function excerptOf(text: string, other: string): string {
  let common = 0;
  while (common < text.length && text[common] === other[common]) common++;
  const start = common < 80 ? 0 : common - 40;
  return `${start > 0 ? '...' : ''}${text.slice(start, start + 100)}${text.length > start + 100 ? '...' : ''}`;
}
