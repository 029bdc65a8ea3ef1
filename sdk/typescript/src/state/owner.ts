import { isDeepStrictEqual } from 'node:util';
import { StateError } from '../errors.js';
import { mayReferTo } from './instance-fields.js';
import {
  type Content,
  contentOf,
  createObject,
  hasContent,
  mapChildren,
  type Place,
  pathOf,
  repeatChange,
  rootPlace,
  setContent,
} from './object-content.js';
import type { Shape } from './shape.js';

/** Claimant identifies an instance in its claims, without keeping its state in memory. */
interface Claimant {
  readonly shape: Shape;
  readonly title: string;
  isInMethod: boolean;
  /** True if an object of the state has become shared. */
  hasLostObjects: boolean;
  /** Why the running method must fail. */
  problem: string | undefined;
}

/** Claim describes an object that has been in a state, or in the defaults of a class. */
interface Claim {
  claimant: Claimant | undefined;
  /**
   *     private    the library has created the object for its claimant
   *     assigned   a method has put it into the state; it can be a new object, or a constant of the program
   *     replaced   the claimant's state has a copy instead
   *     shared     several keys can reach it, so each state gets a copy
   */
  kind: 'private' | 'assigned' | 'replaced' | 'shared';
  /** The content when the library first saw the object. A private object has none. */
  first: Content | undefined;
  /** The content after the claimant's latest call. */
  latest: Content;
  /** True if the object has changed during a method of a key that had taken it. */
  mayHaveKeyData?: boolean;
  /** True if the object was empty or equal to its default when the library first saw it. */
  isReset?: boolean;
  /** The content that each running method has found when it borrowed the object. */
  borrowers?: Map<Claimant, Content>;
}

/** Link connects an original with the copy that has taken its place in the state. A borrowed object is its own copy. */
interface Link {
  readonly copy: object;
  readonly path: string;
  /** The content of the original at the latest check. */
  content: Content;
  /** True once a method has written to the original. From then on, the original follows the copy. */
  isInUse: boolean;
}

const claims = new WeakMap<object, Claim>();

const sharingAdvice = 'Assign a copy of such an object, for example with structuredClone';

/** These limits keep `this.state` cheap in a loop. The end of the call checks all objects. */
const scanLimits = { statesPerCall: 32, membersPerCall: 4000, objectsPerScan: 32, membersPerObject: 64 };

/** markAsShared makes each key copy an object, and the objects in it, when a method puts them into the state. */
export function markAsShared(object: object): object {
  const content = mapChildren(contentOf(object), markAsShared);
  claims.set(object, { claimant: undefined, kind: 'shared', first: content, latest: content, isReset: true });
  return object;
}

/**
 * StateOwner makes sure that each object in the state of an instance belongs to no other key.
 *
 * A constant of a module looks like a new object to which a variable refers. The constant needs a copy, but the new object
 * must keep its identity. So the first key keeps an object. Only a reset gets a copy, after the method, and only if the
 * instance can't refer to it. When a second key takes an object, both get copies. If it has changed by then, it can contain
 * the first key's data, and the call fails. The exception is an entry of a catalogue that the program has updated.
 *
 * A shared reset, which includes the class's defaults, is copied at once, because the method may go on to fill it. Any other
 * shared object is borrowed until the method returns, so that `===` and `indexOf` find it.
 *
 * A method can still write to an original. If no other key has taken it, the copy gets the change. Otherwise, the call fails.
 */
export class StateOwner {
  instance: object = {};
  readonly #claimant: Claimant;
  /** By original. */
  readonly #links = new Map<object, Link>();
  /** The objects that the running method has assigned. */
  readonly #assigned = new Set<object>();
  /** True if the method has assigned `this.state`, and hasn't read it since. */
  #endsWithReset = false;
  #mayBorrow = false;
  #statesToAdmit = 0;
  #membersToScan = 0;
  #objectsToScan = 0;

  constructor(
    shape: Shape,
    title: string,
    private readonly warn: (topic: string, problem: string) => void,
  ) {
    this.#claimant = { shape, title, isInMethod: false, hasLostObjects: false, problem: undefined };
  }

  get isInMethod(): boolean {
    return this.#claimant.isInMethod;
  }

  get hasLostObjects(): boolean {
    return this.#claimant.hasLostObjects;
  }

  owns(object: object): boolean {
    const claim = claims.get(object);
    return claim?.claimant === this.#claimant && (claim.kind === 'private' || claim.kind === 'assigned');
  }

  mayBeConstant(object: object): boolean {
    return claims.get(object)?.kind !== 'private' && this.#fieldsWith(object).length === 0;
  }

  beginMethod(): void {
    Object.assign(this.#claimant, { isInMethod: true, hasLostObjects: false, problem: undefined });
    this.#mayBorrow = true;
    this.#endsWithReset = false;
    this.#statesToAdmit = scanLimits.statesPerCall;
    this.#membersToScan = scanLimits.membersPerCall;
    for (const [original, link] of this.#links) link.content = contentOf(original, link.content);
    this.updateOriginals();
  }

  endMethod(): void {
    this.#claimant.isInMethod = false;
    this.#mayBorrow = false;
    this.#assigned.clear();
    for (const original of this.#links.keys()) claims.get(original)?.borrowers?.delete(this.#claimant);
  }

  /** undoMethod ends a failed method, and undoes its changes in the objects that it has assigned. */
  undoMethod(): void {
    for (const object of this.#assigned) {
      const first = claims.get(object)?.first;
      if (first && this.owns(object) && Object.isExtensible(object)) setContent(object, first);
    }
    for (const [original, link] of this.#links) {
      if (!this.isInMethod || hasContent(original, link.content)) continue;
      markAsChanged(original);
      link.isInUse ||= this.#hasReplaced(original);
    }
    this.endMethod();
  }

  /** scan admits the objects that the method has assigned near the root, before it changes them. It returns the state. */
  scan(state: object): object {
    this.#endsWithReset = false;
    if (this.#membersToScan <= 0) return state;
    this.followOriginals();
    this.#objectsToScan = scanLimits.objectsPerScan;
    try {
      return this.owns(state) ? this.#admitChildren(state, rootPlace) : this.admit(state, rootPlace);
    } finally {
      this.#objectsToScan = 0;
    }
  }

  /** admitState returns the state for `this.state = value`. */
  admitState(value: object): object {
    this.#endsWithReset = true;
    if (this.#statesToAdmit-- <= 0) return value;
    this.followOriginals();
    this.#membersToScan = scanLimits.membersPerCall;
    return this.admit(value, rootPlace);
  }

  /**
   * copyResets returns the state of a method that has returned, with copies of its probable constants: the parts that
   * were empty or equal to their defaults when the method assigned them. Only places that have a default count.
   */
  copyResets(given: object): object {
    this.#mayBorrow = false;
    const visit = (child: object, place: Place, shape: Shape | undefined): object => {
      if (!shape) return child;
      const object = this.admit(child, place);
      const claim = claims.get(object) as Claim;
      const isNew = claim.kind === 'assigned' && this.#assigned.has(object);
      if (!isNew && !shape.hasChildren) return object;
      const content = contentOf(object, claim.latest);
      const copied = mapChildren(content, (part, name) => visit(part, { parent: place, name }, shape.at(name)));
      if (copied === content && !(isNew && claim.isReset)) return object;
      if (isNew || !Object.isExtensible(object)) return this.replace(object, copied, place);
      this.rewrite(object, copied);
      return object;
    };
    const state = this.admit(given, rootPlace);
    const lacksReset = this.#endsWithReset && ![...this.#assigned].some((object) => claims.get(object)?.isReset);
    if (lacksReset || mayReferTo(this.instance, this.#assigned, this.#endsWithReset)) return state;
    return visit(state, rootPlace, this.#claimant.shape);
  }

  /** admit returns the object or its copy for a place in the state. It throws if the object can have another key's data. */
  admit(object: object, place: Place): object {
    const claim = claims.get(object);
    if (!claim) {
      this.#claim(object, 'assigned').isReset = this.#isReset(object, place);
      this.#assigned.add(object);
      return this.#admitChildren(object, place);
    }
    const isOfThisKey = claim.claimant?.shape === this.#claimant.shape && claim.claimant.title === this.#claimant.title;
    if (isOfThisKey) claim.claimant = this.#claimant;
    else this.#share(object, claim, place);
    if (isOfThisKey && claim.kind !== 'replaced') {
      const isSmall = claim.latest.values.length <= scanLimits.membersPerObject;
      return isSmall && this.#objectsToScan-- > 0 ? this.#admitChildren(object, place) : object;
    }
    const link = this.#links.get(object);
    const isJustReplaced = isOfThisKey && this.#assigned.has(object);
    const keepsCopy = link?.isInUse || isJustReplaced;
    if (link && keepsCopy) return link.copy;
    const isSpoiledReset = isOfThisKey && claim.isReset && !isJustReplaced && hasChanged(object, claim);
    if (isSpoiledReset) throw new StateError(describeSharing(pathOf(place), this.#claimant));
    if (this.#mayBorrow && claim.kind === 'shared' && !claim.isReset) return this.#borrow(object, place);
    if (link?.copy === object) return this.#admitChildren(this.replace(object, contentOf(object), place), place);
    return this.#admitChildren(this.#link(object, this.create(contentOf(object)), place), place);
  }

  /** followOriginals repeats the method's changes of originals in their copies. It throws if other keys are involved. */
  followOriginals(): void {
    if (this.#claimant.problem) throw new StateError(this.#claimant.problem);
    for (const [original, link] of this.#links) {
      this.#membersToScan -= link.content.values.length + 1;
      const content = contentOf(original, link.content);
      if (content === link.content) continue;
      markAsChanged(original);
      if (!this.#hasReplaced(original)) throw new StateError(describeSharing(link.path, this.#claimant));
      const copyOf = (child: object) => this.#links.get(child)?.copy ?? child;
      const changed = repeatChange(mapChildren(link.content, copyOf), mapChildren(content, copyOf), link.copy);
      if (!changed) {
        throw new StateError(
          `${link.path} of ${this.#claimant.title} is a copy of the assigned object, and both have been changed; ` +
            'nothing is stored. Take references from this.state after the assignment',
        );
      }
      setContent(link.copy, changed);
      Object.assign(link, { content, isInUse: true });
      this.#membersToScan = scanLimits.membersPerCall;
    }
    this.updateOriginals();
  }

  /** updateOriginals writes the content of each copy to its original, if the instance uses the original. */
  updateOriginals(): void {
    for (const [original, link] of this.#links) {
      if (!link.isInUse || !this.#hasReplaced(original) || hasContent(link.copy, link.content)) continue;
      link.content = contentOf(link.copy);
      setContent(original, link.content);
    }
  }

  /** pruneLinks forgets the copies that have left the state, and the originals that another key may go on changing. */
  pruneLinks(inState: ReadonlyMap<object, unknown>): void {
    for (const [original, { copy }] of this.#links) {
      if (!inState.has(copy) || claims.get(original)?.kind === 'private') this.#links.delete(original);
    }
  }

  /** create returns a new private object. */
  create(content: Content): object {
    const object = createObject(content);
    this.#claim(object, 'private');
    return object;
  }

  /** replace returns a new object for the place of an original that must stay as it is. The instance's fields follow. */
  replace(original: object, content: Content, place: Place): object {
    const copy = this.create(content);
    if (this.owns(original)) (claims.get(original) as Claim).kind = 'replaced';
    if (Object.isFrozen(original)) return copy;
    for (const name of this.#fieldsWith(original)) Reflect.set(this.instance, name, copy);
    return this.#link(original, copy, place);
  }

  /** rewrite sets the content of an own object on behalf of the library, which doesn't count as a change by the key. */
  rewrite(object: object, content: Content): void {
    const claim = claims.get(object) as Claim;
    const isUnchanged = claim.first && hasContent(object, claim.first);
    setContent(object, content);
    if (!isUnchanged) return;
    const earlier = new Set(claim.first?.values);
    mapChildren(content, (child) => (earlier.has(child) ? child : markAsReachable(child)));
    claim.first = contentOf(object);
    claim.latest = claim.first;
  }

  /** record returns the present content of an own object, or of an object that the library has just decoded. */
  record(object: object): Content {
    const claim = claims.get(object);
    if (!claim) return this.#claim(object, 'private').latest;
    const before = claim.latest;
    claim.latest = contentOf(object, before);
    if (claim.latest !== before) claim.mayHaveKeyData = true;
    return claim.latest;
  }

  #claim(object: object, kind: Claim['kind']): Claim {
    const latest = contentOf(object);
    const claim = { claimant: this.#claimant, kind, first: kind === 'private' ? undefined : latest, latest };
    claims.set(object, claim);
    return claim;
  }

  #isReset(object: object, place: Place): boolean {
    const { values, bytes } = (claims.get(object) as Claim).latest;
    const isEmpty = values.length === 0 && !bytes;
    return isEmpty || (this.#shapeAt(place, 'at')?.isDefault(object) ?? false);
  }

  /** borrow leaves a shared object in the state for now. A change of the object or of its parts fails the method. */
  #borrow(object: object, place: Place): object {
    const claim = claims.get(object) ?? this.#claim(object, 'assigned');
    if (claim.borrowers?.has(this.#claimant)) return object;
    this.#share(object, claim, place);
    const content = contentOf(object);
    claim.borrowers ??= new Map();
    claim.borrowers.set(this.#claimant, content);
    this.#link(object, object, place);
    mapChildren(content, (child, name) => this.#borrow(child, { parent: place, name }));
    return object;
  }

  #admitChildren(object: object, place: Place): object {
    if (ArrayBuffer.isView(object)) return object;
    const content = contentOf(object, claims.get(object)?.latest);
    if (this.#objectsToScan > 0) this.#membersToScan -= content.values.length + 1;
    const admitted = mapChildren(content, (child, name) => this.admit(child, { parent: place, name }));
    if (admitted === content) return object;
    if (content.isIrregular || !Object.isExtensible(object)) return this.replace(object, admitted, place);
    this.rewrite(object, admitted);
    return object;
  }

  /** share notes that this key takes an object that another key has had. It throws if the object has changed. */
  #share(object: object, claim: Claim, place: Place): void {
    const { claimant, latest, borrowers } = claim;
    for (const content of borrowers?.values() ?? []) if (!hasContent(object, content)) markAsChanged(object);
    // Either of the two running methods can have made this change.
    const isContested = claimant?.isInMethod && !hasContent(object, latest);
    if (isContested) claimant.problem = describeSharing(pathOf(place), claimant);
    const isSpoiled = hasChanged(object, claim) && !this.#isUpdatedEntry(object, claim, place);
    if (isContested || isSpoiled) throw new StateError(describeSharing(pathOf(place), this.#claimant));
    if (claim.kind === 'private') return;
    // The first key can have filled a constant before the library saw it, for example through a variable for this.state.
    if (!claim.isReset && !Object.isFrozen(object) && this.#hasDefault(place)) {
      const problem = 'is an object that another key has had in its state, and may have changed';
      this.warn('shared', `${pathOf(place)} of ${this.#claimant.title} ${problem}. ${sharingAdvice}`);
    }
    if (claimant && claim.kind === 'assigned') claimant.hasLostObjects = true;
    Object.assign(claim, { claimant: undefined, kind: 'shared' });
  }

  /**
   * isUpdatedEntry reports whether an object has only got new values, such as a price, while no key that had it ran a
   * method. The running method could have set them too. That is likely only in a reset, whose place has a default.
   */
  #isUpdatedEntry(object: object, { first, mayHaveKeyData }: Claim, place: Place): boolean {
    return !mayHaveKeyData && !this.#hasDefault(place) && isDeepStrictEqual(first?.names, Object.keys(object));
  }

  #hasDefault(place: Place): boolean {
    return this.#shapeAt(place, 'member') !== undefined;
  }

  /** shapeAt follows a place through the defaults, where the step 'member' ignores the items of lists. */
  #shapeAt({ parent, name }: Place, step: 'at' | 'member'): Shape | undefined {
    return parent ? this.#shapeAt(parent, step)?.[step](name) : this.#claimant.shape;
  }

  #link(original: object, copy: object, place: Place): object {
    this.#links.set(original, { copy, path: pathOf(place), content: contentOf(original), isInUse: false });
    return copy;
  }

  #hasReplaced(original: object): boolean {
    const claim = claims.get(original);
    return claim?.claimant === this.#claimant && claim.kind === 'replaced';
  }

  #fieldsWith(object: object): string[] {
    const { instance } = this;
    return Object.keys(instance).filter((name) => Object.getOwnPropertyDescriptor(instance, name)?.value === object);
  }
}

function hasChanged(object: object, { first }: Claim): boolean {
  return first !== undefined && !hasContent(object, first);
}

function markAsChanged(object: object): void {
  const claim = claims.get(object);
  if (claim) claim.mayHaveKeyData = true;
}

/** markAsReachable notes that a private object is now inside an assigned object, where other keys may find it. */
function markAsReachable(object: object): object {
  const claim = claims.get(object);
  if (claim?.kind !== 'private') return object;
  claim.kind = 'assigned';
  claim.first = contentOf(object, claim.latest);
  mapChildren(claim.first, markAsReachable);
  return object;
}

function describeSharing(path: string, { title }: Claimant): string {
  return (
    `${path} of ${title} is an object that other keys or calls use too, and it has been changed; nothing is stored. ` +
    sharingAdvice
  );
}
