import { types } from 'node:util';
import { codeOf } from './source-text.js';

/** Matches the use of a private field, also after a compiler or the program has moved the field into a map. */
const hiddenField = /\.#[\w$]+(?![\w$(])|(?<!__name)\(this,|\.[gs]et\(this(\.key)?\s*[,)]/; // tsx adds __name

/** Source describes the code of a class and its bases, because reflection doesn't show private fields. */
interface Source {
  readonly hasHiddenFields: boolean;
  /** True if `this.state` is assigned only in methods without an argument or a result that use nothing else of `this`. */
  readonly hasIsolatedResets: boolean;
}

const sources = new WeakMap<object, Source>();

const maxVisits = 1000;

/**
 * mayReferTo reports whether an instance can refer to one of the objects that its method has just assigned. After a plain
 * reset, only visible references count. Otherwise, any helper may have got one, and so may a variable that `load` maintains.
 */
export function mayReferTo(instance: object, assigned: ReadonlySet<object>, isPlainReset: boolean): boolean {
  const { hasHiddenFields, hasIsolatedResets } = sourceOf(Object.getPrototypeOf(instance));
  if (hasHiddenFields && !(isPlainReset && hasIsolatedResets)) return true;
  const found = new Set(objectsIn(instance));
  if (!isPlainReset) return found.size > 0 || Reflect.get(instance, 'load') !== undefined;
  for (const object of found) {
    if (assigned.has(object)) return true;
    if (found.size < maxVisits) for (const part of objectsIn(object)) found.add(part);
  }
  return false;
}

/** objectsIn returns the objects and functions among the first members of an object. It calls no getter. */
function objectsIn(object: object): object[] {
  if (types.isProxy(object) || ArrayBuffer.isView(object)) return [];
  const isCollection = Array.isArray(object) || types.isMap(object) || types.isSet(object);
  const read = (name: string | symbol) => Object.getOwnPropertyDescriptor(object, name)?.value;
  const members: unknown[] = [];
  for (const member of isCollection ? object.values() : Reflect.ownKeys(object).map(read)) {
    if (members.push(member) === maxVisits) break;
  }
  return members.filter((member): member is object => Object(member) === member);
}

export function sourceOf(prototype: object | null): Source {
  const isOfProgram = prototype !== null && !Object.hasOwn(prototype, 'state');
  if (!isOfProgram) return { hasHiddenFields: false, hasIsolatedResets: true };
  const known = sources.get(prototype);
  if (known) return known;
  const [base, text] = [sourceOf(Object.getPrototypeOf(prototype)), codeOf(prototype.constructor)];
  const otherCode = objectsIn(prototype)
    .filter((method) => typeof method === 'function' && method !== prototype.constructor)
    .map(codeOf)
    .filter((method) => /^[^(]*\(\s*\)/.test(method) && !/\breturn\b|\bthis\b(?!\.state\b)/.test(method))
    .reduce((rest, method) => rest.replace(method, ''), text);
  const source = {
    hasHiddenFields: base.hasHiddenFields || hiddenField.test(text),
    hasIsolatedResets: base.hasIsolatedResets && !/\.state\s*=[^=]/.test(otherCode),
  };
  sources.set(prototype, source);
  return source;
}
