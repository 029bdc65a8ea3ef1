import { NonRetryableError } from './errors.js';

/** findFields returns the names and values of the public fields that have an object of a class. It calls no getter. */
export function findFields<T>(instance: object, type: abstract new (...args: never[]) => T): [string, T][] {
  return Object.getOwnPropertyNames(instance).flatMap((name): [string, T][] => {
    const value: unknown = Object.getOwnPropertyDescriptor(instance, name)?.value;
    return value instanceof type ? [[name, value]] : [];
  });
}

/** describeLateField returns the error for a field that a load has found, but the worker's trial construction hasn't. */
export function describeLateField(what: string, example: string, trialError: string | undefined): string {
  const cause = trialError
    ? `because the constructor fails without a key (${trialError}). Put it before the fields that need the key`
    : 'when it ran the constructor without a key. Declare it for all keys, as one of the first fields';
  return `the worker hasn't found ${what} at its start, ${cause}, as in \`${example}\``;
}

/** fixField makes a field read-only. */
export function fixField(instance: object, name: string, value: unknown, refusal: string): void {
  const get = () => value;
  const set = () => {
    throw new NonRetryableError(refusal);
  };
  Object.defineProperty(instance, name, { get, set, enumerable: false, configurable: false });
}
