import type { Schema } from './definition.js';
import { messageOf, StateError } from './errors.js';
import { aSchema, isText, show } from './options.js';
import { StateCache } from './state-cache.js';
import { decodeField, decodeState, encodeField, encodeState, type Fields } from './state-json.js';
import { describeIssues } from './validation.js';
import { bytesKey } from './values.js';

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

  /** read throws an error with the name of a field that doesn't fit. A cache can change the order of members. */
  read(stored: Fields, cache = new StateCache()): Reading {
    if (this.#schema) {
      const state = decodeState(stored, (name, json) => cache.decode(name, json));
      return { seen: cache.encodeInAnyOrder(validate(this.#schema, state)), unreadable: new Map() };
    }
    const [seen, unreadable] = [new Map(this.#defaults), new Map<string, string>()];
    for (const [name, json] of stored) {
      const standard = this.#defaults.get(name);
      try {
        const encoded = cache.has(name, json) ? json : encodeField(name, decodeField(name, json));
        seen.set(name, encoded);
        if (standard !== undefined) checkKind(name, encoded, standard);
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

/** The default null says nothing about the other values of a field. Both texts are results of encodeField. */
function checkKind(name: string, json: string, standard: string): void {
  if (standard === 'null' || kindOf(json) === kindOf(standard)) return;
  throw new Error(`state.${name} is ${show(decodeField(name, json))}: must be ${kindOf(standard)}, like its default`);
}

const kinds: Record<string, string> = {
  '"': 'a string',
  '[': 'an array',
  '{': 'an object',
  t: 'a boolean',
  f: 'a boolean',
  n: 'null',
};

function kindOf(json: string): string {
  return json.startsWith(`{"${bytesKey}":`) ? 'binary data' : (kinds[json.charAt(0)] ?? 'a number');
}
