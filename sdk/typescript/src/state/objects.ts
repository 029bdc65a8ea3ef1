import { messageOf, StateError } from '../errors.js';
import { Links } from './links.js';
import {
  Accessor,
  type Content,
  codeOf,
  contentOf,
  createObject,
  hasContent,
  isContainer,
  mapChildren,
  membersIn,
  type Place,
  pathOf,
  rootPlace,
  setContent,
  withMembers,
} from './object-content.js';
import { claim, countLosses, giveToDefaults, isKeyless, isLost } from './owner.js';
import { SchemaDefaults } from './schema-defaults.js';
import type { Shape } from './shape.js';
import type { Owner } from './state-type.js';

const defaultsHave = "a class's defaults have";

interface Entry extends Place {
  content: Content;
  /** The default that the class has in this place. */
  readonly shape: Shape | undefined;
  /** False if the program has assigned the object. Other code may then use it too, so a rollback must not write into it. */
  isDecoded: boolean;
}

/** StateObjects records the objects of a state between two calls, so that a rollback can keep references to them valid. */
export class StateObjects {
  root: object = {};
  /** True if this record is the result of normalize, and the code has added an object, or has changed an assigned object. */
  hasAssignedChanges = false;
  readonly #entries = new Map<object, Entry>();
  /** The objects that claimNew has found. */
  readonly #added = new Map<object, Place>();
  /** Watches the recorded and the added objects, from the first call of claimNew on. */
  #links: Links | undefined;
  /** The newly claimed objects from which a schema could make a default. */
  readonly #unprobed = new Map<object, Place>();
  /** The result of countLosses when no recorded object was lost. */
  #checkedLosses = countLosses();

  private constructor(private readonly owner: Owner) {}

  /** record accepts a state that has just been decoded. */
  static record(owner: Owner, state: object): StateObjects {
    const objects = new StateObjects(owner);
    const visit = (object: object, parent: Entry | undefined, name: Place['name']): object => {
      claim(object, owner);
      const shape = parent ? parent.shape?.member(name) : owner.type.shape;
      const entry = { parent, name, shape, content: contentOf(object), isDecoded: true };
      objects.#entries.set(object, entry);
      mapChildren(entry.content, (child, member) => visit(child, entry, member));
      return object;
    };
    objects.root = visit(state, undefined, rootPlace.name);
    return objects;
  }

  /** isIntact reports whether a state has exactly the recorded objects, with their recorded content. */
  isIntact(state: object): boolean {
    if (state !== this.root) return false;
    for (const [object, { content }] of this.#entries) if (!hasContent(object, content)) return false;
    return true;
  }

  /** findLoss returns the reason why a call must fail, if another key has taken one of the recorded objects. */
  findLoss(): string | undefined {
    if (this.#checkedLosses === countLosses()) return undefined;
    for (const [object, entry] of [...this.#entries, ...this.#added]) {
      if (isLost(object, this.owner)) return this.#describeSharing(entry, 'another key has had');
    }
    this.#checkedLosses = countLosses();
    return undefined;
  }

  /**
   * claimNew claims the objects that code has added since the record, and returns the reason why its call must fail, if any.
   * It accepts a state that can't be stored.
   */
  claimNew(state: unknown): string | undefined {
    let refusal: string | undefined;
    this.#links ??= this.#watchEntries();
    const add = (object: object, holder: object | undefined, name: Place['name']) => {
      if (this.#entries.has(object) || this.#added.has(object)) return;
      const place = { parent: holder && (this.#entries.get(holder) ?? this.#added.get(holder)), name };
      this.#links?.watch(object, contentOf(object));
      this.#added.set(object, place);
      const problem = this.#claim(object, place);
      refusal ??= problem;
    };
    try {
      if (isContainer(state)) add(state, undefined, rootPlace.name);
      this.#links.scan(add);
      const problem = this.#probeDefaults();
      refusal ??= problem;
    } catch (error) {
      // A Proxy or a getter has thrown. That must not fail the call of the key that has asked for a scan.
      refusal ??= `the state of ${this.owner.title} can't be read: ${messageOf(error)}`;
    }
    return refusal;
  }

  /**
   * normalize returns the record of the state that a method has left, which must be encodable. It throws if an object belongs
   * to another key, or would behave differently after a load. Only frozen objects lose their identity: they get mutable copies.
   */
  normalize(state: object): StateObjects {
    const { owner } = this;
    const next = new StateObjects(owner);
    next.#checkedLosses = this.#checkedLosses;
    const visit = (given: object, parent: Entry | undefined, name: Place['name']): object => {
      const shape = parent ? parent.shape?.member(name) : owner.type.shape;
      const old = this.#entries.get(given);
      const content = contentOf(given, old?.content);
      const entry = { parent, name, shape, content, isDecoded: old?.isDecoded ?? false };
      const twin = next.#entries.get(given);
      if (twin) throw new Error(describeTwins(twin, entry));
      const refusal = old ? undefined : this.#claim(given, entry);
      if (refusal) throw new StateError(refusal);
      next.hasAssignedChanges ||= !entry.isDecoded && content !== old?.content;
      const isUnchanged = content === old?.content && shape === old.shape && Object.isExtensible(given);
      const object = isUnchanged ? given : this.#normalizeObject(given, entry);
      next.#entries.set(object, entry);
      const visited = mapChildren(entry.content, (child, member) => visit(child, entry, member));
      if (visited !== entry.content) rewrite(object, entry, visited);
      return object;
    };
    next.root = visit(state, undefined, rootPlace.name);
    const refusal = this.#probeDefaults();
    if (refusal) throw new StateError(refusal);
    // The method may have copied the content of an object that it has removed.
    if (!next.hasAssignedChanges && next.#entries.size < this.#entries.size) {
      next.hasAssignedChanges = [...this.#entries].some(
        ([one, old]) => !old.isDecoded && !hasContent(one, old.content),
      );
    }
    return next;
  }

  /** findMissingIn returns the recorded objects that another record lacks. */
  findMissingIn(other: StateObjects): object[] {
    return [...this.#entries.keys()].filter((object) => !other.#entries.has(object));
  }

  /** orderFields puts the top-level fields into the given order. */
  orderFields(names: readonly string[]): void {
    const entry = this.#entries.get(this.root) as Entry;
    if (names.every((name, index) => name === entry.content.names?.[index])) return;
    const members = membersIn(entry.content);
    const ordered = names.filter((name) => members.has(name)).map((name) => [name, members.get(name)] as const);
    rewrite(this.root, entry, withMembers(entry.content, new Map([...ordered, ...members])));
  }

  /**
   * restore returns a state with the recorded content. It writes only into objects that the library has decoded, and that no
   * other key has had. Any other object stays if it is unchanged and this key's alone, and otherwise gets a copy.
   */
  restore(): StateObjects {
    const next = new StateObjects(this.owner);
    const visit = (given: object, parent: Entry | undefined): object => {
      const old = this.#entries.get(given) as Entry;
      const entry = { ...old, parent };
      entry.content = mapChildren(old.content, (child) => visit(child, entry));
      const hasChanged = entry.content !== old.content || !hasContent(given, old.content);
      const mustStay = (hasChanged && !old.isDecoded) || isLost(given, this.owner) || !Object.isExtensible(given);
      const object = mustStay ? this.#copy(entry) : given;
      // The content of an array doesn't show further properties.
      if (!mustStay && old.isDecoded && (hasChanged || Array.isArray(object))) setContent(object, entry.content);
      next.#entries.set(object, entry);
      return object;
    };
    next.root = visit(this.root, undefined);
    return next;
  }

  /** membersOf returns the recorded members or items of an object. */
  membersOf(object: unknown): ReadonlyMap<string, unknown> {
    const entry = this.#entries.get(object as object);
    return entry ? membersIn(entry.content) : new Map();
  }

  #watchEntries(): Links {
    const links = new Links();
    this.#entries.forEach(({ content }, object) => {
      links.watch(object, content);
      links.expect(content);
    });
    return links;
  }

  /** claim returns the reason why the key can't have an object, if there is one. */
  #claim(object: object, place: Place): string | undefined {
    if (isKeyless(object)) this.#unprobed.set(object, place);
    const holder = claim(object, this.owner);
    return holder && this.#describeSharing(place, holder === 'defaults' ? defaultsHave : 'another key has had');
  }

  /** probeDefaults returns the reason why the call must fail, if a schema makes a default from a newly claimed object. */
  #probeDefaults(): string | undefined {
    if (this.#unprobed.size === 0) return undefined;
    const sources = SchemaDefaults.findSources([...this.#unprobed.keys()]);
    const place = sources[0] && this.#unprobed.get(sources[0]);
    this.#unprobed.clear();
    for (const source of sources) giveToDefaults(source);
    return place && this.#describeSharing(place, defaultsHave);
  }

  #describeSharing(place: Place, holder: string): string {
    return (
      `${pathOf(place)} of ${this.owner.title} is an object that ${holder} too; nothing is stored. ` +
      `Copy the global object before you change it, as in \`${codeOf(place)} = structuredClone(ORIGINAL)\`. ` +
      "A copy after the change would contain other keys' data"
    );
  }

  #normalizeObject(object: object, entry: Entry): object {
    const loaded = asLoaded(object, entry);
    if (Object.isExtensible(object)) {
      if (loaded !== entry.content) rewrite(object, entry, loaded);
      return object;
    }
    entry.content = loaded;
    return this.#copy(entry);
  }

  /** copy creates an object with the content of an entry. */
  #copy(entry: Entry): object {
    const copy = createObject(entry.content);
    claim(copy, this.owner);
    entry.isDecoded = true;
    return copy;
  }
}

function rewrite(object: object, entry: Entry, content: Content): void {
  setContent(object, content);
  entry.content = contentOf(object); // JavaScript puts members with numeric names first
}

function describeTwins(first: Place, second: Place): string {
  return (
    `${pathOf(first)} and ${pathOf(second)} are one object, but would be two after a load. ` +
    `Store an ID, or a copy, as in \`${codeOf(second)} = structuredClone(${codeOf(first)})\``
  );
}

/**
 * asLoaded returns the content that an object would have after a load, which is the entry's content if nothing differs. It
 * throws if the object has a trait that JSON can't hold, and that the defaults don't declare.
 */
function asLoaded(object: object, entry: Entry): Content {
  const { content, shape } = entry;
  const refuse = (problem: string, copy: string, otherCure = '') =>
    new Error(
      `${pathOf(entry)}${problem}, which a load would lose. ` +
        `Assign a plain copy, as in \`${codeOf(entry)} = ${copy}\`${otherCure}`,
    );
  const spread = content.names ? '{ ...value }' : content.bytes ? 'Uint8Array.from(value)' : '[...value]';
  if (content.isIrregular) throw refuse(' is a Proxy, or has hidden or read-only members', spread);
  const isSealed = !Object.isExtensible(object) && !Object.isFrozen(object);
  if (isSealed) throw refuse(' is sealed or not extensible', spread);
  if (!content.names) return content;
  const hasPrototype = content.prototype !== null && 'hasOwnProperty' in content.prototype;
  if (!hasPrototype && !shape?.lacksPrototype) {
    throw refuse(' lacks a prototype', spread, ', or make Object.create(null) its default in the option state');
  }
  const getter = content.names.find(
    (name, at) => content.values[at] instanceof Accessor && !shape?.accessors.has(name),
  );
  if (getter !== undefined)
    throw refuse(`.${getter} is a getter`, spread, ', or declare the getter in the option state');
  const loaded = content.values.includes(undefined)
    ? withMembers(content, new Map([...membersIn(content)].filter(([, value]) => value !== undefined)))
    : content;
  return shape ? shape.applyTo(loaded) : loaded;
}
