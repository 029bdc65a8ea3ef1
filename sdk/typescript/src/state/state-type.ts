import { isText, show } from '../base/options.js';
import { aSchema, type Schema } from '../base/schema.js';
import { bytesKey } from '../base/values.js';
import { messageOf, StateError } from '../errors.js';
import { StateCache } from './cache.js';
import {
  decodeField,
  decodeState,
  encodeField,
  encodeState,
  type Fields,
  findChangedFields,
  findDifference,
  orderLike,
} from './json.js';
import { deletedField, fillDefaults, findMissing, readDeleted, recordsDeletions } from './nested-defaults.js';
import { findConsumed } from './old-fields.js';
import { type Claimant, claimAll } from './owner.js';
import { parseState } from './schema.js';
import { SchemaDefaults } from './schema-defaults.js';
import { Shape } from './shape.js';

const maxDepthOfDefaults = 8;

/** VersionedFields is the state of a key as the cluster has it. The version is empty if there is none. */
export interface VersionedFields {
  readonly version: string;
  /** Includes the fields that this code doesn't know. */
  readonly stored: Fields;
}

/** Reading is stored state as this code sees it: with defaults, and without the members that it doesn't know. */
export interface Reading {
  readonly seen: Fields;
  /** The problems of the fields whose use throws, such as a field without a default that JavaScript can't represent. */
  readonly unreadable: ReadonlyMap<string, string>;
}

/** Owner is the key that a state belongs to. */
export interface Owner extends Claimant {
  readonly type: StateType;
  /** Names the class and the key in errors. */
  readonly title: string;
}

/** StateType checks stored state against the option `state` of a class: a schema, or an object with the defaults. */
export class StateType {
  readonly shape: Shape;
  /** The topics of the warnings that the class has logged. */
  readonly warnedOf = new Set<string>();
  readonly #schema: Schema | undefined;
  readonly #schemaDefaults: SchemaDefaults | undefined;
  readonly #defaults: Fields = new Map();
  readonly #defaultValues: Record<string, unknown>;

  /** Throws a TypeError unless the option yields a state for a new key. */
  constructor(title: string, option: unknown) {
    try {
      if (aSchema.accepts(option)) this.#schema = option as Schema;
      else this.#defaults = encodeState(option);
      this.#defaultValues = decodeState(this.#defaults);
      checkNames(this.read({ version: '', stored: new Map() }).seen);
      const defaults = this.#schema ? parseState(this.#schema, () => ({})) : option;
      claimAll(defaults as object, 'defaults');
      this.shape = new Shape(defaults as object);
      this.#schemaDefaults = this.#schema && new SchemaDefaults(this.#schema, encodeState(defaults));
    } catch (error) {
      const allowed = 'an object with the defaults, or a Standard Schema with a default for each field';
      throw new TypeError(`${title}: the option state must be ${allowed}: ${messageOf(error)}`);
    }
  }

  /** read throws an error with the name of a field that doesn't fit. A cache can change the order of members. */
  read({ version, stored }: VersionedFields, cache = new StateCache()): Reading {
    // A node returns the fields by name, whatever their order in a commit was.
    const fields = new Map([...stored].filter(([name]) => name !== deletedField).sort(([a], [b]) => (a < b ? -1 : 1)));
    if (this.#schema) return { seen: readWithSchema(this.#schema, fields, cache), unreadable: new Map() };
    const [deleted, mayFill] = [readDeleted(stored), recordsDeletions(version)];
    const [seen, unreadable] = [new Map(this.#defaults), new Map<string, string>()];
    for (const [name, json] of fields) {
      const standard = this.#defaults.get(name);
      try {
        const value = cache.view(name, json);
        const encoded = cache.has(name, json) ? json : encodeField(name, value);
        seen.set(name, encoded);
        if (standard === undefined) continue;
        if (!this.shape.accessors.has(name)) checkKind(name, encoded, standard);
        if (!mayFill) continue;
        const lacksDefaults = findMissing(value, this.#defaultValues[name], name).some((path) => !deleted.has(path));
        if (lacksDefaults) seen.set(name, withDefaults(name, encoded, standard, deleted));
      } catch (error) {
        if (standard !== undefined) throw error;
        unreadable.set(name, messageOf(error));
      }
    }
    return { seen, unreadable };
  }

  /** readKey is like read, but throws the error for users. `title` names the class and the key. */
  readKey(title: string, state: VersionedFields): Reading {
    let reading: Reading;
    try {
      reading = this.read(state);
    } catch (error) {
      throw new StateError(
        `the stored state of ${title} doesn't fit its type: ${messageOf(error)}. Nothing stored is lost. ` +
          'To change the type of a field, keep the old field, add one with a new name, and fill that one in your methods',
      );
    }
    if (findChangedFields(reading.seen, state.stored).length > 0) this.#schemaDefaults?.check();
    return reading;
  }

  /** createState returns a new state. It shares no object with the defaults of a schema, or with other keys. */
  createState({ seen, unreadable }: Reading): object {
    const state = decodeState(seen);
    this.shape.restoreTraits(state);
    for (const [name, problem] of unreadable) {
      const refuse = () => {
        throw new StateError(problem);
      };
      Object.defineProperty(state, name, { get: refuse, set: refuse });
    }
    return state;
  }

  /** findChange returns the path of a field in which a state differs from `seen`. The results of getters don't count. */
  findChange(state: object, seen: Fields, cache: StateCache): string | undefined {
    try {
      const [now, { computedPaths }] = [cache.encode(state), this.shape];
      if (computedPaths.size > 0 && !findDifference(now, seen, computedPaths)) return undefined;
      return findChangedFields(now, seen)
        .map((name) => `state.${name}`)
        .find((path) => !computedPaths.has(path));
    } catch {
      return 'state';
    }
  }

  /** declares reports whether the option `state` has a stored field. An object without defaults is a dictionary. */
  declares(name: string, seen: Fields): boolean {
    return this.#schema ? seen.has(name) : this.#defaults.size === 0 || this.#defaults.has(name);
  }

  /** findConsumed returns the stored members that the schema has renamed or converted; see old-fields.ts. */
  findConsumed(stored: Fields, seen: Fields): ReadonlySet<string> {
    const hasOldFields = [...stored].some(([name, json]) => json !== seen.get(name));
    return this.#schema && hasOldFields ? findConsumed(this.#schema, stored, seen) : new Set();
  }

  /** findDeleted returns the paths of the nested defaults that this or other code has deleted from a state. */
  findDeleted(state: object, stored: Fields): string[] {
    const missing = Object.entries(this.#defaultValues).flatMap(([name, standard]) =>
      findMissing(Reflect.get(state, name), standard, name),
    );
    const isStillMissing = (path: string) =>
      path.split('.').reduce<unknown>((parent, name) => Object(parent)[name], state) === undefined;
    return [...new Set([...[...readDeleted(stored)].filter(isStillMissing), ...missing])];
  }
}

function readWithSchema(schema: Schema, stored: Fields, cache: StateCache): Fields {
  const parse = (fields: Fields) =>
    cache.encodeInAnyOrder(parseState(schema, () => decodeState(fields, (name, json) => cache.decode(name, json))));
  const seen = new Map(parse(stored));
  const converted = [...seen].filter(([name, json]) => json !== stored.get(name) && !cache.has(name, json));
  // Zod doesn't parse a default, so each further pass fills in one more level of the defaults inside it.
  try {
    let open = converted.filter(([, json]) => json.startsWith('{'));
    for (let depth = 0; open.length > 0 && depth < maxDepthOfDefaults; depth++) {
      const again = parse(seen);
      open = open
        .map(([name, json]): [string, string] => [name, fillDefaults(json, again.get(name) ?? json, name, new Set())])
        .filter(([name, json]) => json !== seen.get(name));
      for (const [name, json] of open) seen.set(name, json);
    }
  } catch {
    // The state is readable. A commit reports that the schema refuses its own output.
  }
  for (const [name] of converted) {
    const value = decodeField(name, seen.get(name) as string);
    // A schema sorts the members of objects, but the instance that has stored them has kept their order.
    seen.set(name, encodeField(name, orderLike(value, cache.view(name, stored.get(name) ?? 'null'))));
  }
  return seen;
}

/** withDefaults encodes the filled value again, because JavaScript puts members with numeric names first. */
function withDefaults(name: string, json: string, standard: string, deleted: ReadonlySet<string>): string {
  return encodeField(name, decodeField(name, fillDefaults(json, standard, name, deleted)));
}

/** checkNames throws if the cluster would refuse the name of a field. */
export function checkNames(fields: Fields): void {
  for (const name of fields.keys()) {
    if (!isText(name, 256)) throw new Error(`state has the field ${show(name)}: must be 1 to 256 bytes without NUL`);
  }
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
