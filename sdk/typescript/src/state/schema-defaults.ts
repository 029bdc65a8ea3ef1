import type { Schema } from '../base/schema.js';
import { StateError } from '../errors.js';
import { decodeState, encodeState, type Fields } from './json.js';
import { parseState } from './schema.js';

/** The schemas of all classes that have a list or an object as a default. A method of any class can assign such an object. */
const guarded = new Set<WeakRef<SchemaDefaults>>();

/**
 * SchemaDefaults guards the defaults of a schema. Unlike plain defaults, they can't be copied once, because they can be
 * generated for each key. So a method that changes the object in `.default(EMPTY)` changes the state of each new key.
 * Comparing the defaults isn't enough to find this, because a default can also depend on the clock.
 */
export class SchemaDefaults {
  /** The fields whose default is a list or an object. */
  readonly #names: readonly string[];
  /** The fields whose default comes from an object that a method has had, and may have changed. */
  readonly #distrusted = new Set<string>();

  constructor(
    private readonly schema: Schema,
    private readonly declared: Fields,
  ) {
    this.#names = [...declared].filter(([, json]) => /^[[{]/.test(json)).map(([name]) => name);
    if (this.#names.length > 0) guarded.add(new WeakRef(this));
  }

  /**
   * findSources returns the objects from which any schema makes a default, and distrusts these defaults. Schemas return
   * copies, which hide their source. So it spoils the objects for a moment, and sees whether that spoils the defaults.
   */
  static findSources(objects: readonly object[]): object[] {
    if (objects.length === 0 || guarded.size === 0) return [];
    for (const reference of guarded) if (!reference.deref()) guarded.delete(reference);
    const schemas = [...guarded].flatMap((reference) => reference.deref() ?? []);
    const spoiled = whileSpoiled(objects, () => schemas.filter((one) => !one.#read(one.#names)));
    const affected = spoiled.filter((one) => one.#read(one.#names));
    return objects.filter((object) => affected.filter((one) => one.#distrust(object)).length > 0);
  }

  /** check throws a StateError if the defaults may have the data of a key. */
  check(): void {
    const name = [...this.#distrusted].find((field) => this.#read([field])?.get(field) !== this.declared.get(field));
    if (name === undefined) return;
    throw new StateError(
      `the default of state.${name} has changed since a method put an object of the defaults into its state. ` +
        `Assign a copy there, as in \`this.state.${name} = structuredClone(value)\`, and start the worker again`,
    );
  }

  /** distrust records the fields whose default comes from an object, and reports whether there are any. */
  #distrust(object: object): boolean {
    const names = whileSpoiled([object], () => this.#names.filter((name) => !this.#read([name])));
    for (const name of names) this.#distrusted.add(name);
    return names.length > 0;
  }

  /**
   * read returns a state in which the named fields have new defaults, or undefined if that fails. The other fields get their
   * declared values, so that their functions, such as a counter, don't run.
   */
  #read(names: readonly string[]): Fields | undefined {
    const others = new Map([...this.declared].filter(([name]) => !names.includes(name)));
    try {
      return encodeState(parseState(this.schema, () => decodeState(others)));
    } catch {
      return undefined;
    }
  }
}

/** whileSpoiled calls fn while each object has a member that can't be stored. */
function whileSpoiled<T>(objects: readonly object[], fn: () => T): T {
  const repairs: (() => unknown)[] = [];
  try {
    for (const object of objects) {
      if (ArrayBuffer.isView(object) || !Object.isExtensible(object)) continue;
      const isList = Array.isArray(object);
      const name = isList ? object.length : (Object.keys(object)[0] ?? 'probe');
      const before = Object.getOwnPropertyDescriptor(object, name);
      const probe = { value: Symbol('probe'), writable: true, enumerable: true, configurable: true };
      if (!Reflect.defineProperty(object, name, probe)) continue;
      if (before) repairs.push(() => Object.defineProperty(object, name, before));
      else repairs.push(() => (isList ? object.pop() : Reflect.deleteProperty(object, name)));
    }
    return fn();
  } finally {
    for (const repair of repairs.reverse()) repair();
  }
}
