import type { StateOwner } from './guesses/owner.js';
import {
  Accessor,
  type Content,
  hasContent,
  mapChildren,
  membersIn,
  type Place,
  pathOf,
  rootPlace,
  setContent,
  withMembers,
} from './object-content.js';
import type { Shape } from './shape.js';

interface Entry extends Place {
  content: Content;
}

/** Warn reports a difference between a state and its stored form. Each `topic` is logged once. */
export type Warn = (topic: string, problem: string) => void;

/** StateObjects records the objects of a state between two calls, so that a rollback can keep references to them valid. */
export class StateObjects {
  root: object = {};
  readonly entries = new Map<object, Entry>();

  private constructor(private readonly owner: StateOwner) {}

  /** record accepts a state whose objects belong to the owner, or have just been decoded. */
  static record(owner: StateOwner, state: object): StateObjects {
    const objects = new StateObjects(owner);
    const visit = (object: object, parent: Place | undefined, name: Place['name']): object => {
      const entry = { parent, name, content: owner.record(object) };
      objects.entries.set(object, entry);
      mapChildren(entry.content, (child, member) => visit(child, entry, member));
      return object;
    };
    objects.root = visit(state, undefined, rootPlace.name);
    return objects;
  }

  /**
   * normalize makes the state that a method has left behave like a state that was just loaded, and returns its record.
   * Objects keep their identity where possible. The state must be encodable.
   */
  normalize(state: object, rootShape: Shape, warn: Warn): StateObjects {
    const { owner } = this;
    const next = new StateObjects(owner);
    let unchangedObjects = 0;
    const normalizeObject = (given: object, place: Place, shape: Shape | undefined): object => {
      let object = owner.admit(given, place);
      const twin = next.entries.get(object) ?? this.#findOlderPlace(object, place, state);
      if (twin) {
        const both = `${pathOf(twin)} and ${pathOf(place)}`;
        warn(`twin ${fieldOf(place)}`, `${both} are one object, but from now on two; store a copy or an ID instead`);
        object = owner.create(owner.record(object));
      }
      const content = owner.record(object);
      const loaded = asLoaded(object, content, place, shape, warn);
      const losesAccessors = loaded !== content && content.values.some((value) => value instanceof Accessor);
      const mustStay = losesAccessors && owner.mayBeConstant(object);
      if (mustStay || content.isIrregular || !Object.isExtensible(object)) return owner.replace(object, loaded, place);
      if (loaded !== content) owner.rewrite(object, loaded);
      return object;
    };
    const visit = (given: object, parent: Place | undefined, name: Place['name'], shape: Shape | undefined): object => {
      const place = { parent, name };
      const unchanged = this.#findUnchanged(given, place);
      if (unchanged) unchangedObjects++;
      const object = unchanged ? given : normalizeObject(given, place, shape);
      const content = unchanged ?? owner.record(object);
      const entry = { parent, name, content };
      next.entries.set(object, entry);
      const visited = mapChildren(content, (child, member) => visit(child, entry, member, shape?.member(member)));
      if (visited !== content) entry.content = next.#rewrite(object, visited);
      return object;
    };
    next.root = visit(state, undefined, rootPlace.name, rootShape);
    // The method can have changed an object before it removed it, and another key can take that object later.
    for (const object of unchangedObjects < this.entries.size ? this.entries.keys() : []) {
      if (!next.entries.has(object) && owner.owns(object)) owner.record(object);
    }
    return next;
  }

  /** orderFields puts the top-level fields into the given order. */
  orderFields(names: readonly string[]): void {
    const entry = this.entries.get(this.root) as Entry;
    if (names.every((name, index) => name === entry.content.names?.[index])) return;
    const members = membersIn(entry.content);
    const ordered = names.filter((name) => members.has(name)).map((name) => [name, members.get(name)] as const);
    entry.content = this.#rewrite(this.root, withMembers(entry.content, new Map([...ordered, ...members])));
  }

  /**
   * restore returns the state with its recorded content. It never writes to an object that another key uses. Unless the
   * key's own method has made the changes, it also leaves objects alone that may be constants of the program.
   */
  restore(changedBy: 'method' | 'other code'): object {
    const { owner } = this;
    const visit = (object: object): object => {
      const entry = this.entries.get(object) as Entry;
      const content = mapChildren(entry.content, visit);
      const hasChanged = !hasContent(object, entry.content);
      const mustStay = hasChanged && changedBy === 'other code' && owner.mayBeConstant(object);
      if (mustStay || !owner.owns(object) || !Object.isExtensible(object)) return owner.replace(object, content, entry);
      // The content of an array doesn't show further properties.
      if (hasChanged || Array.isArray(object)) setContent(object, entry.content);
      if (content !== entry.content) owner.rewrite(object, content);
      return object;
    };
    return visit(this.root);
  }

  /** membersOf returns the recorded members or items of an object. */
  membersOf(object: unknown): ReadonlyMap<string, unknown> {
    const entry = this.entries.get(object as object);
    return entry ? membersIn(entry.content) : new Map();
  }

  #rewrite(object: object, content: Content): Content {
    this.owner.rewrite(object, content);
    return this.owner.record(object);
  }

  /** findUnchanged returns the recorded content of an object that needs no further check. */
  #findUnchanged(object: object, place: Place): Content | undefined {
    const old = this.entries.get(object);
    if (!old || !isSamePlace(old, place) || this.owner.hasLostObjects) return undefined;
    return Object.isExtensible(object) && hasContent(object, old.content) ? old.content : undefined;
  }

  /** findOlderPlace returns the recorded place of an object if the object is still there, and also at the given place. */
  #findOlderPlace(object: object, place: Place, state: object): Place | undefined {
    const old = this.entries.get(object);
    if (!old || isSamePlace(old, place)) return undefined;
    const valueAt = ({ parent, name }: Place): unknown => (parent ? Object(valueAt(parent))[name] : state);
    return valueAt(old) === object ? old : undefined;
  }
}

function isSamePlace(a: Place | undefined, b: Place | undefined): boolean {
  return a && b ? a.name === b.name && isSamePlace(a.parent, b.parent) : a === b;
}

function fieldOf(place: Place): Place['name'] {
  return place.parent?.parent ? fieldOf(place.parent) : place.name;
}

/** asLoaded returns the content that an object would have after a load. That is the given content if nothing differs. */
function asLoaded(object: object, content: Content, place: Place, shape: Shape | undefined, warn: Warn): Content {
  if (!content.names) return content;
  const report = (topic: string, problem: string) => warn(`${topic} ${fieldOf(place)}`, pathOf(place) + problem);
  if (content.isIrregular && Object.isExtensible(object)) {
    report('irregular', ' is a Proxy or has hidden or read-only members, but from now on a plain object');
  }
  let loaded = content;
  const hasPrototype = content.prototype !== null && 'hasOwnProperty' in content.prototype;
  if (!hasPrototype && !shape?.lacksPrototype) {
    const advice = 'use Object.hasOwn, or make Object.create(null) its default in the option state';
    report('prototype', ` has no prototype, but from now on inherits members such as constructor; ${advice}`);
    loaded = { ...loaded, prototype: Object.prototype };
  }
  if (content.values.some((value) => value === undefined || value instanceof Accessor)) {
    const members = membersIn(content);
    for (const [name, member] of members) {
      if (shape?.accessors.has(name)) continue;
      const isComputed = member instanceof Accessor;
      if (isComputed) report('getter', `.${name} is a getter, but from now on a fixed value; compute it in a method`);
      const value = isComputed ? Reflect.get(object, name) : member;
      if (value === undefined) members.delete(name);
      else members.set(name, value);
    }
    const isSame =
      members.size === content.values.length &&
      [...members.values()].every((value, index) => value === content.values[index]);
    if (!isSame) loaded = withMembers(loaded, members);
  }
  return shape ? shape.applyTo(loaded) : loaded;
}
