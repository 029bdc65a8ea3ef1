import type { Schema } from '../base/schema.js';
import { StateError } from '../errors.js';
import { encodeState, type Fields, findChangedFields } from './json.js';
import { parseState } from './schema.js';

/**
 * SchemaDefaults guards the defaults of a schema. Unlike plain defaults, they can't be copied once, because they can be
 * generated for each key. So a method that changes the object in `.default(EMPTY)` changes the state of each new key.
 */
export class SchemaDefaults {
  readonly #declared: Fields;
  #isDistrusted = false;

  constructor(private readonly schema: Schema) {
    this.#declared = this.#readObjects();
  }

  /**
   * comeFrom reports whether the schema makes a default from an object. Schemas return copies, which hide that. So it puts a
   * value that can't be stored into the object for a moment, and sees whether that spoils the defaults.
   */
  comeFrom(object: object): boolean {
    if (ArrayBuffer.isView(object) || !Object.isExtensible(object)) return false;
    const isList = Array.isArray(object);
    const name = isList ? object.length : (Object.keys(object)[0] ?? 'probe');
    const before = Object.getOwnPropertyDescriptor(object, name);
    const probe = { value: Symbol('probe'), writable: true, enumerable: true, configurable: true };
    if (!Reflect.defineProperty(object, name, probe)) return false;
    const isSpoiled = !this.#canBeRead();
    if (before) Object.defineProperty(object, name, before);
    else if (isList) object.pop();
    else Reflect.deleteProperty(object, name);
    return isSpoiled && this.#canBeRead();
  }

  /** distrust is called when a method has had an object of the defaults, into which it may have written. */
  distrust(): void {
    this.#isDistrusted = true;
  }

  /** check throws a StateError if the defaults may have the data of a key. */
  check(): void {
    const [name] = this.#isDistrusted ? findChangedFields(this.#readObjects(), this.#declared) : [];
    if (name === undefined) return;
    throw new StateError(
      `the default of state.${name} has changed since a method put an object of the defaults into its state. ` +
        `Assign a copy there, as in \`this.state.${name} = structuredClone(value)\`, and start the worker again`,
    );
  }

  #canBeRead(): boolean {
    try {
      this.#readObjects();
      return true;
    } catch {
      return false;
    }
  }

  /** readObjects returns the defaults that are lists or objects. */
  #readObjects(): Fields {
    const fields = encodeState(parseState(this.schema, () => ({})));
    return new Map([...fields].filter(([, json]) => /^[[{]/.test(json)));
  }
}
