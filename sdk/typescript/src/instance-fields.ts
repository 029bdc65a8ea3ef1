import { types } from 'node:util';

/** Matches the use of a private field, also after a compiler or the program has moved the field into a map. */
const hiddenField = /\.#|(?<!__name)\(\s*this\s*[,)]|\.[gs]et\(this\.key\b/; // tsx calls __name in every class

const hasHiddenFieldsByPrototype = new WeakMap<object, boolean>();

const maxVisits = 1000;

/**
 * mayReferTo reports whether an instance can refer to one of the objects that its method has just assigned. After a plain
 * reset, only visible references count. Otherwise, any helper may have got one, and so may a variable that `load` maintains.
 */
export function mayReferTo(instance: object, assigned: ReadonlySet<object>, isPlainReset: boolean): boolean {
  if (hasHiddenFields(Object.getPrototypeOf(instance))) return true;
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

/** hasHiddenFields reads the source of the program's classes, because reflection doesn't show private fields. */
export function hasHiddenFields(prototype: object | null): boolean {
  const isOfProgram = prototype !== null && !Object.hasOwn(prototype, 'state');
  if (!isOfProgram) return false;
  let found = hasHiddenFieldsByPrototype.get(prototype);
  if (found === undefined) {
    found = hiddenField.test(String(prototype.constructor)) || hasHiddenFields(Object.getPrototypeOf(prototype));
    hasHiddenFieldsByPrototype.set(prototype, found);
  }
  return found;
}
