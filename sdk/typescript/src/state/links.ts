import { types } from 'node:util';
import { Accessor, type Content, contentOf, isContainer, membersIn, type Place } from './object-content.js';

type OnLink = (child: object, parent: object, name: Place['name']) => void;

/**
 * Links finds the objects that code has put into the watched objects. Other keys' commits wait for this scan, so it reads only
 * the watched objects and two flat lists. A lookup in a map for each object would take several times as long.
 */
export class Links {
  readonly #parents: object[] = [];
  readonly #withGetters = new Set<object>();
  /** The expected members and items that are objects, in the order of a scan. None of them needs a report. */
  readonly #children: unknown[] = [];

  watch(object: object, { bytes, values }: Content): void {
    if (!bytes) this.#parents.push(object);
    if (types.isProxy(object)) this.#withGetters.add(object); // its trap can wrap the real members
    for (let at = 0; at < values.length; at++) if (values[at] instanceof Accessor) this.#withGetters.add(object);
  }

  /** expect spares the first scan the reports of the objects in a content. The caller must know these objects. */
  expect({ values }: Content): void {
    for (let at = 0; at < values.length; at++) if (isObject(values[at])) this.#children.push(values[at]);
  }

  /** scan reports each new child at least once, and can report old children. It includes objects that `onLink` watches. */
  scan(onLink: OnLink): void {
    const [parents, children, withGetters] = [this.#parents, this.#children, this.#withGetters];
    let count = 0;
    for (let at = 0; at < parents.length; at++) {
      const object = parents[at] as Record<string, unknown>;
      if (Array.isArray(object)) {
        for (let index = 0; index < object.length; index++) {
          const child = object[index];
          if (!isObject(child) || child === children[count++]) continue;
          if (isContainer(child)) onLink(child, object, index);
          children[count - 1] = child;
        }
        continue;
      }
      const hasGetters = withGetters.size > 0 && withGetters.has(object);
      const members = hasGetters ? Object.fromEntries(membersIn(contentOf(object))) : object;
      try {
        for (const name in members) {
          const child = members[name];
          if (!isObject(child) || child === children[count++]) continue;
          const isStored = Object.getOwnPropertyDescriptor(members, name)?.value === child; // a getter can be new
          if (isStored && isContainer(child)) onLink(child, object, name);
          children[count - 1] = isStored && child;
        }
      } catch (error) {
        if (hasGetters) throw error;
        withGetters.add(parents[at--] as object); // a new getter may have thrown, so read the object again without getters
      }
    }
  }
}

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}
