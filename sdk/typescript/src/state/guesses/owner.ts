import { isDeepStrictEqual } from 'node:util';
import { StateError } from '../../errors.js';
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
} from '../object-content.js';
import type { Shape } from '../shape.js';
import { mayReferTo } from './instance-fields.js';

/** Claimant identifies an instance in its claims, without keeping its state in memory. */
interface Claimant {
  readonly shape: Shape;
  readonly title: string;
  isInMethod: boolean;
  /** True if an object of the state has become shared. */
  hasLostObjects: boolean;
  /** Why the running method must fail. */
  problem: string | undefined;
  /** True once other code can have run during the latest method. */
  hasWaited: boolean;
  hasLeft: boolean;
  /** Returns an object's content before the running method could change it, if the method has the object. */
  contentBefore: ((object: object) => Content | undefined) | undefined;
}

/** Blame records that an object has changed during a method of a key that had taken it. */
interface Blame {
  readonly claimant: Claimant;
  /** The content after the change. */
  readonly content: Content;
  /** False if the method has waited, so that other code can have made the change. */
  readonly isCertain: boolean;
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
  /** The latest content that is known to have no key's data. A private object has none. */
  first: Content | undefined;
  /** The content after the claimant's latest call. */
  latest: Content;
  blame?: Blame | undefined;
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

const noObjects: ReadonlyMap<object, unknown> = new Map();

const sharingAdvice = 'Assign a copy of such an object, for example with structuredClone';
const referenceAdvice = 'Take references from this.state after the assignment';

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
 * instance can't refer to it. When a second key takes an object, both get copies. If the object has changed during a method
 * of a key that had it, it can contain that key's data, and the call fails. Any other change is the program's, such as a new
 * price. If the method has waited, the change can be either's, so the blame ends when the key leaves or the object changes again.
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
  /** The objects that the running method has assigned, and that no state has had before. */
  readonly #assigned = new Set<object>();
  /** The objects that the running method has assigned, and that an earlier method of this key has had. */
  readonly #reassigned = new Set<object>();
  /** The objects that the state had before the running method. */
  #inState = noObjects;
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
    const flags = { isInMethod: false, hasLostObjects: false, hasWaited: false, hasLeft: false };
    this.#claimant = { shape, title, ...flags, problem: undefined, contentBefore: undefined };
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

  beginMethod(inState: ReadonlyMap<object, unknown>): void {
    Object.assign(this.#claimant, { isInMethod: true, hasLostObjects: false, problem: undefined, hasWaited: false });
    this.#claimant.contentBefore = (object) =>
      this.#links.get(object)?.content ?? (this.#has(object) ? claims.get(object)?.latest : undefined);
    this.#inState = inState;
    this.#pruneLinks();
    this.#mayBorrow = true;
    this.#endsWithReset = false;
    this.#statesToAdmit = scanLimits.statesPerCall;
    this.#membersToScan = scanLimits.membersPerCall;
    for (const [original, link] of this.#links) link.content = contentOf(original, link.content);
    this.updateOriginals();
  }

  noteWaiting(): void {
    this.#claimant.hasWaited = true;
  }

  close(): void {
    this.#claimant.hasLeft = true;
  }

  endMethod(): void {
    // This also finds the changes in objects that the method has removed again, or that have got a copy.
    for (const object of [...this.#assigned, ...this.#reassigned]) {
      if (claims.get(object)?.claimant === this.#claimant) this.record(object);
    }
    Object.assign(this.#claimant, { isInMethod: false, contentBefore: undefined });
    this.#mayBorrow = false;
    this.#assigned.clear();
    this.#reassigned.clear();
    this.#inState = noObjects;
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
      blame(original, this.#claimant);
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
      if (this.isInMethod && claim.kind === 'assigned' && !this.#has(object)) this.#reassign(object, claim);
      const isSmall = claim.latest.values.length <= scanLimits.membersPerObject;
      return isSmall && this.#objectsToScan-- > 0 ? this.#admitChildren(object, place) : object;
    }
    const link = this.#links.get(object);
    const isJustReplaced = isOfThisKey && this.#assigned.has(object);
    const keepsCopy = link?.isInUse || isJustReplaced;
    if (link && keepsCopy) return link.copy;
    const isSpoiledReset = isOfThisKey && claim.isReset && !isJustReplaced && hasKeyData(object, claim);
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
      blame(original, this.#claimant);
      if (!this.#hasReplaced(original)) throw new StateError(describeSharing(link.path, this.#claimant));
      const copyOf = (child: object) => this.#links.get(child)?.copy ?? child;
      const before = mapChildren(link.content, copyOf);
      const changed = repeatChange(before, mapChildren(content, copyOf), link.copy);
      const problem = `${link.path} of ${this.#claimant.title} is a copy of the assigned object, and both have been changed`;
      if (!changed) throw new StateError(`${problem}; nothing is stored. ${referenceAdvice}`);
      if (!before.names && !hasContent(link.copy, before)) {
        this.warn(`order ${link.path}`, `${problem}, so its items can be in the wrong order. ${referenceAdvice}`);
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
  #pruneLinks(): void {
    for (const [original, { copy }] of this.#links) {
      if (!this.#inState.has(copy) || claims.get(original)?.kind === 'private') this.#links.delete(original);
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
    if (claim.first && differs(claim.latest, before)) blame(object, this.#claimant);
    return claim.latest;
  }

  /** has reports whether the running method has found an object in the state, or has put it there. */
  #has(object: object): boolean {
    return this.#inState.has(object) || this.#assigned.has(object) || this.#reassigned.has(object);
  }

  /** reassign takes an object again. The program can have changed it while it was outside the state. */
  #reassign(object: object, claim: Claim): void {
    this.#reassigned.add(object);
    if (!hasKeyData(object, claim)) acceptContent(object, claim);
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

  /** share notes that this key takes an object that another key has had. It throws if the object can have that key's data. */
  #share(object: object, claim: Claim, place: Place): void {
    const { claimant, borrowers } = claim;
    for (const [borrower, content] of borrowers ?? []) if (!hasContent(object, content)) blame(object, borrower);
    // Either of the two running methods can have made this change.
    const before = claimant?.contentBefore?.(object);
    const isContested = claimant && before && differs(contentOf(object, before), before);
    if (isContested) {
      claimant.problem = describeSharing(pathOf(place), claimant);
      blame(object, claimant);
    }
    if (isContested || hasKeyData(object, claim)) throw new StateError(describeSharing(pathOf(place), this.#claimant));
    if (claim.kind === 'private') return;
    // A method can have filled a constant before the library saw it, for example through a variable for this.state.
    const mayBeFilled = !claim.isReset && !Object.isFrozen(object) && this.#hasDefault(place);
    if (mayBeFilled || (hasChanged(object, claim) && !this.#isUpdatedEntry(object, claim, place))) {
      const problem = 'is an object that another key has had in its state, and may have changed';
      this.warn('shared', `${pathOf(place)} of ${this.#claimant.title} ${problem}. ${sharingAdvice}`);
    }
    acceptContent(object, claim);
    if (claimant && claim.kind === 'assigned') claimant.hasLostObjects = true;
    Object.assign(claim, { claimant: undefined, kind: 'shared' });
  }

  /**
   * isUpdatedEntry reports whether an object has only got new values between calls, such as a price. The
   * running method could have set them too. That is likely only in a reset, whose place has a default.
   */
  #isUpdatedEntry(object: object, { first, blame }: Claim, place: Place): boolean {
    return !blame && !this.#hasDefault(place) && isDeepStrictEqual(first?.names, Object.keys(object));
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

/** differs is false if a member has only been replaced with an equal object, as a program does when it loads data again. */
function differs(now: Content, before: Content): boolean {
  return now !== before && !isDeepStrictEqual(now, before);
}

function hasKeyData(object: object, claim: Claim): boolean {
  if (!claim.blame || !hasChanged(object, claim)) return false;
  const { isCertain, claimant, content } = claim.blame;
  return isCertain || (!claimant.hasLeft && hasContent(object, content));
}

/** blame notes that an object has changed during the claimant's latest method. */
function blame(object: object, claimant: Claimant): void {
  const claim = claims.get(object);
  if (!claim) return;
  const isCertain = !claimant.hasWaited || (claim.blame?.isCertain ?? false);
  claim.blame = hasChanged(object, claim)
    ? { claimant, content: contentOf(object, claim.latest), isCertain }
    : undefined;
}

/** acceptContent notes that the present content of an object comes from the program. */
function acceptContent(object: object, claim: Claim): void {
  claim.latest = contentOf(object, claim.latest);
  claim.first = claim.latest;
  claim.blame = undefined;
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
    `${path} of ${title} is an object that other keys or calls use too, and it has changed during a call. Either ` +
    `that call's method has changed it, or other code while the method waited; nothing is stored. ${sharingAdvice}`
  );
}
