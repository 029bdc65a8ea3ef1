import { NonRetryableError } from './errors.js';

const getters = new WeakSet<object>();

/** findFields returns the names and values of the public fields that have an object of a class. It calls no getter. */
export function findFields<T>(instance: object, type: abstract new (...args: never[]) => T): [string, T][] {
  return Object.getOwnPropertyNames(instance).flatMap((name): [string, T][] => {
    const value: unknown = Object.getOwnPropertyDescriptor(instance, name)?.value;
    return value instanceof type ? [[name, value]] : [];
  });
}

/** fixField makes a field read-only, and hides it from the search for references to the state. */
export function fixField(instance: object, name: string, value: unknown, refusal: string): void {
  const get = () => value;
  const set = () => {
    throw new NonRetryableError(refusal);
  };
  getters.add(get);
  Object.defineProperty(instance, name, { get, set, enumerable: false, configurable: false });
}

/** isFixedField reports whether a field has a stored list, the folder, the resource or a port of its instance. It calls no getter. */
export function isFixedField(instance: object, name: string | symbol): boolean {
  return getters.has(Object.getOwnPropertyDescriptor(instance, name)?.get as object);
}
