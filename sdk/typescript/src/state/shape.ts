import { isDeepStrictEqual } from 'node:util';
import { isPlainObject } from './json.js';
import {
  Accessor,
  type Content,
  contentOf,
  mapChildren,
  membersIn,
  setContent,
  withMembers,
} from './object-content.js';

/** Shape describes an object in the defaults of a class. A load restores the traits that JSON lacks from it. */
export class Shape {
  readonly lacksPrototype: boolean;
  /** The getters that compute a member from `this`. Any other getter only supplies the default of an ordinary member. */
  readonly accessors = new Map<string, Accessor>();
  /** The paths of these getters, also inside members. */
  readonly computedPaths = new Set<string>();
  readonly #members = new Map<string | number, Shape>();

  constructor(object: object, path = 'state') {
    const content = contentOf(object);
    this.lacksPrototype = content.prototype === null;
    for (const [name, member] of membersIn(content)) {
      if (!(member instanceof Accessor && readsThis(member.descriptor, object))) continue;
      // Without a setter, Object.assign(this.state, defaults) would throw.
      this.accessors.set(name, new Accessor({ ...member.descriptor, set: member.descriptor.set ?? (() => {}) }));
      this.computedPaths.add(`${path}.${name}`);
    }
    if (!content.names) return; // the positions of items change
    mapChildren(content, (child, name) => {
      const shape = new Shape(child, `${path}.${name}`);
      this.#members.set(name, shape);
      for (const computed of shape.computedPaths) this.computedPaths.add(computed);
      return child;
    });
  }

  /** member returns the shape of a member of the default. */
  member(name: string | number): Shape | undefined {
    return this.#members.get(name);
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
    for (const [name, shape] of this.#members) if (Object.hasOwn(value, name)) shape.restoreTraits(value[name]);
    if (this.lacksPrototype || this.accessors.size > 0) setContent(value, this.applyTo(contentOf(value)));
  }
}

/** readsThis calls a getter of the defaults, and reports whether it has used its object in any way. */
function readsThis({ get }: PropertyDescriptor, object: object): boolean {
  let hasRead = false;
  const noteRead = () => {
    hasRead = true;
  };
  // Each operation on a Proxy first looks its trap up in the handler.
  get?.call(new Proxy(object, new Proxy({}, { get: noteRead })));
  return hasRead;
}
