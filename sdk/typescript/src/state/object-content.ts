import { types } from 'node:util';
import { isPlainObject } from './json.js';

/** Content is a shallow copy of a plain object, an array or binary data. Taking and comparing it calls no getter. */
export interface Content {
  readonly prototype: object | null;
  /** Only a plain object has names. */
  readonly names: readonly string[] | undefined;
  readonly values: readonly unknown[];
  readonly bytes: Uint8Array | undefined;
  /** True for a Proxy, and for an object with a member that is not enumerable, or is read-only in an extensible object. */
  readonly isIrregular: boolean;
}

/** Accessor stands for a member with a getter or a setter. */
export class Accessor {
  constructor(readonly descriptor: PropertyDescriptor) {}
}

/** Place is the position of an object in a state. */
export interface Place {
  readonly parent: Place | undefined;
  readonly name: string | number;
}

export const rootPlace: Place = { parent: undefined, name: 'state' };

export function pathOf({ parent, name }: Place): string {
  return parent ? `${pathOf(parent)}.${name}` : String(name);
}

/** codeOf returns the expression with which a method reaches a place. */
export function codeOf({ parent, name }: Place): string {
  if (!parent) return `this.${name}`;
  return codeOf(parent) + (/^[A-Za-z_$][\w$]*$/.test(String(name)) ? `.${name}` : `[${JSON.stringify(name)}]`);
}

export function isContainer(value: unknown): value is object {
  if (typeof value !== 'object') return false;
  return Array.isArray(value) || isPlainObject(value) || types.isUint8Array(value);
}

/** childrenOf returns the objects in an object. It calls no getter. */
export function childrenOf(object: object): object[] {
  return types.isUint8Array(object) ? [] : contentOf(object).values.filter(isContainer);
}

/** contentOf returns `known` itself if the object still has that content. */
export function contentOf(object: object, known?: Content): Content {
  if (known && hasContent(object, known)) return known;
  const prototype = Object.getPrototypeOf(object);
  let isIrregular = types.isProxy(object);
  if (Array.isArray(object)) return { prototype, names: undefined, values: [...object], bytes: undefined, isIrregular };
  if (types.isUint8Array(object)) {
    return { prototype, names: undefined, values: [], bytes: new Uint8Array(object), isIrregular };
  }
  const names = Object.keys(object);
  const values = names.map((name) => {
    const member = Object.getOwnPropertyDescriptor(object, name) as PropertyDescriptor;
    isIrregular ||= (member.writable === false || !member.configurable) && Object.isExtensible(object);
    return 'value' in member ? member.value : new Accessor(member);
  });
  if (Object.getOwnPropertyNames(object).length > names.length) isIrregular ||= hasHiddenValue(object);
  return { prototype, names, values, bytes: undefined, isIrregular };
}

function hasHiddenValue(object: object): boolean {
  return Object.values(Object.getOwnPropertyDescriptors(object)).some((one) => !one.enumerable && 'value' in one);
}

export function hasContent(object: object, { prototype, names, values, bytes }: Content): boolean {
  if (bytes) return Buffer.compare(object as Uint8Array, bytes) === 0;
  if (!names) return hasItems(object as unknown[], values);
  if (Object.getPrototypeOf(object) !== prototype) return false;
  let count = 0;
  // This is much faster than Object.keys. The prototype of a plain object has no enumerable members.
  for (const name in object) {
    if (name !== names[count]) return false;
    const value = values[count++];
    if (!(value instanceof Accessor || Object.is((object as Record<string, unknown>)[name], value))) return false;
  }
  return count === names.length;
}

function hasItems(list: readonly unknown[], items: readonly unknown[]): boolean {
  if (list.length !== items.length) return false;
  for (let index = 0; index < items.length; index++) if (!Object.is(items[index], list[index])) return false;
  return true;
}

/** setContent changes an object in place, as far as the object allows it. */
export function setContent(object: object, { prototype, names, values, bytes }: Content): void {
  if (bytes) {
    if ((object as Uint8Array).length === bytes.length) (object as Uint8Array).set(bytes);
    return;
  }
  for (const name of Object.keys(object).reverse()) Reflect.deleteProperty(object, name);
  if (!names) Reflect.set(object, 'length', 0);
  Reflect.setPrototypeOf(object, prototype);
  values.forEach((value, index) => {
    // An assignment would treat a member named __proto__ as the prototype.
    const member = value instanceof Accessor ? value.descriptor : { value, writable: true };
    Reflect.defineProperty(object, names?.[index] ?? index, { ...member, enumerable: true, configurable: true });
  });
}

export function createObject(content: Content): object {
  const { prototype, names, values, bytes } = content;
  if (bytes) return prototype === Buffer.prototype ? Buffer.from(bytes) : new Uint8Array(bytes);
  if (!names) return [...values];
  const object = {};
  setContent(object, content);
  return object;
}

/** mapChildren replaces the objects in a content. It returns the same content if all stay. */
export function mapChildren(content: Content, replace: (child: object, name: string | number) => object): Content {
  let values: unknown[] | undefined;
  for (let index = 0; index < content.values.length; index++) {
    const child = content.values[index];
    if (!isContainer(child)) continue;
    const replacement = replace(child, content.names?.[index] ?? index);
    if (replacement === child) continue;
    values ??= [...content.values];
    values[index] = replacement;
  }
  return values ? { ...content, values } : content;
}

export function membersIn({ names, values }: Content): Map<string, unknown> {
  return new Map(values.map((value, index) => [names?.[index] ?? String(index), value]));
}

export function withMembers(content: Content, members: ReadonlyMap<string, unknown>): Content {
  return { ...content, names: [...members.keys()], values: [...members.values()] };
}
