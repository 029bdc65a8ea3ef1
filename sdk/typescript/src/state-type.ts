import { types } from 'node:util';
import type { Schema } from './definition.js';
import { messageOf, StateError } from './errors.js';
import { aSchema, isText, show } from './options.js';
import { decodeField, decodeState, encodeState, type Fields } from './state-json.js';
import { describeIssues } from './values.js';

/** Reading is stored state as this code sees it: with defaults, and without the members that it doesn't know. */
export interface Reading {
  readonly seen: Fields;
  /** The problems of fields without a default that JavaScript can't hold. They stay stored, and using them throws. */
  readonly unreadable: ReadonlyMap<string, string>;
}

/** StateType checks stored state against the option `state` of a class: a schema, or an object with the defaults. */
export class StateType {
  readonly #schema: Schema | undefined;
  readonly #defaults: Fields = new Map();

  /** Throws a TypeError unless the option yields a state for a new key. */
  constructor(title: string, option: unknown) {
    try {
      if (aSchema.accepts(option)) this.#schema = option as Schema;
      else this.#defaults = encodeState(option);
      checkNames(this.read(new Map()).seen);
    } catch (error) {
      const allowed = 'an object with the defaults, or a Standard Schema with a default for each field';
      throw new TypeError(`${title}: the option state must be ${allowed}: ${messageOf(error)}`);
    }
  }

  /** read throws an error with the name of a field that doesn't fit. */
  read(stored: Fields): Reading {
    if (this.#schema) return { seen: encodeState(validate(this.#schema, decodeState(stored))), unreadable: new Map() };
    const [seen, unreadable] = [new Map(this.#defaults), new Map<string, string>()];
    for (const [name, json] of stored) {
      const standard = this.#defaults.get(name);
      try {
        const value = decodeField(name, json);
        seen.set(name, encodeState({ [name]: value }).get(name) ?? json);
        if (standard !== undefined) checkKind(name, value, decodeField(name, standard));
      } catch (error) {
        if (standard !== undefined) throw error;
        unreadable.set(name, messageOf(error));
      }
    }
    return { seen, unreadable };
  }

  /** readKey is like read, but throws the error for users. `title` names the class and the key. */
  readKey(title: string, stored: Fields): Reading {
    try {
      return this.read(stored);
    } catch (error) {
      throw new StateError(`the stored state of ${title} doesn't fit its type: ${messageOf(error)}`);
    }
  }
}

/** createState returns a new state. It shares no object with the defaults of a schema, or with other keys. */
export function createState({ seen, unreadable }: Reading): object {
  const state = decodeState(seen);
  for (const [name, problem] of unreadable) {
    const refuse = () => {
      throw new StateError(problem);
    };
    Object.defineProperty(state, name, { get: refuse, set: refuse });
  }
  return state;
}

/** checkNames throws if the cluster would refuse the name of a field. */
export function checkNames(fields: Fields): void {
  for (const name of fields.keys()) {
    if (!isText(name, 256)) throw new Error(`state has the field ${show(name)}: must be 1 to 256 bytes without NUL`);
  }
}

function validate(schema: Schema, state: object): unknown {
  const result = schema['~standard'].validate(state);
  if ('then' in result) {
    result.catch(() => {});
    throw new Error('the schema has returned a promise: it must be synchronous, and must not throw');
  }
  if (result.issues) throw new Error(describeIssues('state', result.issues, state));
  return result.value;
}

/** The default null says nothing about the other values of a field. */
function checkKind(name: string, value: unknown, standard: unknown): void {
  if (standard === null || kindOf(value) === kindOf(standard)) return;
  throw new Error(`state.${name} is ${show(value)}: must be ${kindOf(standard)}, like its default`);
}

function kindOf(value: unknown): string {
  if (value === null) return 'null';
  if (typeof value !== 'object') return `a ${typeof value}`;
  return Array.isArray(value) ? 'an array' : types.isUint8Array(value) ? 'binary data' : 'an object';
}
