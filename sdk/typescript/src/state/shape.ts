import { isDeepStrictEqual } from 'node:util';
import { usesThis } from './guesses/source-text.js';
import { isPlainObject } from './json.js';
import {
  Accessor,
  type Content,
  contentOf,
  createObject,
  mapChildren,
  membersIn,
  setContent,
  withMembers,
} from './object-content.js';

/** Shape describes an object in the defaults of a class. A load restores the traits that JSON lacks from it. */
export class Shape {
  readonly lacksPrototype: boolean;
  /** The getters that compute a member from `this`. Any other getter can't see the state of a key. */
  readonly accessors = new Map<string, Accessor>();
  /** The paths of these getters, also inside members. */
  readonly computedPaths = new Set<string>();
  readonly #children = new Map<string | number, Shape>();
  readonly #default: object;

  constructor(object: object, path = 'state') {
    const content = contentOf(object);
    this.lacksPrototype = content.prototype === null;
    for (const [name, member] of membersIn(content)) {
      if (!(member instanceof Accessor && usesThis(member.descriptor.get))) continue;
      // Without a setter, Object.assign(this.state, defaults) would throw.
      this.accessors.set(name, new Accessor({ ...member.descriptor, set: member.descriptor.set ?? (() => {}) }));
      this.computedPaths.add(`${path}.${name}`);
    }
    const copy = mapChildren(content, (child, name) => {
      const shape = new Shape(child, `${path}.${name}`);
      this.#children.set(name, shape);
      for (const computed of this.member(name)?.computedPaths ?? []) this.computedPaths.add(computed);
      return shape.#default;
    });
    this.#default = createObject(copy);
  }

  get hasChildren(): boolean {
    return this.#children.size > 0;
  }

  /** at returns the shape of a member or an item of the default. */
  at(name: string | number): Shape | undefined {
    return this.#children.get(name);
  }

  /** member is like at, but ignores items, because their positions change. */
  member(name: string | number): Shape | undefined {
    return typeof name === 'string' ? this.at(name) : undefined;
  }

  isDefault(value: object): boolean {
    return isDeepStrictEqual(value, this.#default);
  }

  /** applyTo returns the content of a plain object with the traits of the default. It is the same if it has them. */
  applyTo(given: Content): Content {
    let content = this.lacksPrototype && given.prototype ? { ...given, prototype: null } : given;
    for (const [name, accessor] of this.accessors) {
      const members = membersIn(content);
      const member = members.get(name);
      if (member instanceof Accessor && isDeepStrictEqual(member, accessor)) continue;
      content = withMembers(content, members.set(name, accessor));
    }
    return content;
  }

  /** restoreTraits changes a value that has just been decoded. */
  restoreTraits(value: unknown): void {
    if (!isPlainObject(value)) return;
    for (const [name, shape] of this.#children) if (Object.hasOwn(value, name)) shape.restoreTraits(value[name]);
    if (this.lacksPrototype || this.accessors.size > 0) setContent(value, this.applyTo(contentOf(value)));
  }
}
