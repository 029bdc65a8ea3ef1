import { show } from '../base/options.js';
import { describeIssues, type Schema } from '../base/schema.js';
import { decodeUntyped } from '../base/values.js';
import { messageOf, StateError } from '../errors.js';
import { adviseJsonForm, decodeExactly, encodeExactly, findDifference } from './json.js';
import { JsonItem } from './json-item.js';
import { validateState } from './schema.js';

/** ItemCodec converts the items of one stored list to and from JSON, by the rules of stored state. */
export class ItemCodec {
  /** Names the list, the class and the key in errors. */
  readonly title: string;

  constructor(
    readonly name: string,
    keyTitle: string,
    private readonly schema: Schema | undefined,
  ) {
    this.title = `the list ${show(name)} of ${keyTitle}`;
  }

  /** encode throws a StateError if the item would be read differently. */
  encode(item: unknown, position: number): string {
    const path = `${this.name}.${position}`;
    let json: string | undefined;
    try {
      json = encodeExactly(path, item);
      const read = this.#applySchema(path, json);
      if (read === json) return json;
      const asFields = (text: string) => new Map([[String(position), text]]);
      const difference = findDifference(asFields(json), asFields(read), new Set(), this.name);
      if (difference) throw new Error(difference);
      return json;
    } catch (error) {
      const advice = json === undefined ? `. ${adviseJsonForm('append')}` : '';
      throw new StateError(`an item of ${this.title} can't be stored exactly: ${messageOf(error)}${advice}`);
    }
  }

  /** decode returns a new value. If the item doesn't fit its type, it throws a StateError, or with orJson returns a JsonItem. */
  decode(json: string, position: number, orJson = false): unknown {
    const path = `${this.name}.${position}`;
    try {
      return decodeExactly(path, this.#applySchema(path, json));
    } catch (cause) {
      const error = new StateError(
        `item ${position} of ${this.title} doesn't fit its type: ${messageOf(cause)}. To get such items as JSON, read ` +
          `this.${this.name}.orJson(), or pass { orJson: true } to readList`,
      );
      if (orJson) return new JsonItem(decodeUntyped(json), position, error);
      throw error;
    }
  }

  /** applySchema returns JSON, so that no item shares an object with the defaults of the schema. */
  #applySchema(path: string, json: string): string {
    if (!this.schema) return json;
    const decode = () => decodeExactly(path, json, (digits) => digits);
    const result = validateState(this.schema, decode);
    if (result.issues) throw new Error(describeIssues(path, result.issues, decode()));
    return encodeExactly(path, result.value);
  }
}
