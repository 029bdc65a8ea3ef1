import { types } from 'node:util';
import { childrenOf } from './object-content.js';

// No key may get a mutable object that another key, or the defaults of a class, have had. This file records who has had
// each object. Only identity counts, because JavaScript doesn't show which code has changed an object.

/** Claimant is a key of a stored class. All instances of one key count as one claimant. */
export interface Claimant {
  /** Identifies the class. */
  readonly type: object;
  readonly key: string;
}

/** An object is 'shared' once two keys have had it. From then on, no key can have it. */
export type Holder = Claimant | 'defaults' | 'shared';

/** Range is the memory of a Uint8Array. Two arrays can have the same memory, for example after `slice` of a Buffer. */
interface Range {
  readonly start: number;
  readonly end: number;
  holder: Holder;
}

const holders = new WeakMap<object, Holder>();
const ranges = new WeakMap<ArrayBufferLike, Range[]>();
let losses = 0;

/** countLosses returns how often a key has lost an object to another holder. While it stays the same, no state needs a check. */
export function countLosses(): number {
  return losses;
}

/** claim records that a key or the defaults have an object. It returns the other holder, if there has been one. */
export function claim(object: object, claimant: Claimant | 'defaults'): Holder | undefined {
  if (types.isUint8Array(object)) return claimMemory(object, claimant);
  const holder = holders.get(object);
  // The mutable parts of a frozen object have claims of their own. An object that a key had before it was frozen has its data.
  if (Object.isFrozen(object) && (!holder || holder === 'defaults')) return undefined;
  if (!holder) holders.set(object, claimant);
  if (!holder || isSame(holder, claimant)) return undefined;
  holders.set(object, takeFrom(holder));
  return holder;
}

/** isKeyless reports whether no key has had an object. */
export function isKeyless(object: object): boolean {
  return (holders.get(object) ?? 'defaults') === 'defaults';
}

/** giveToDefaults corrects the claim of a key, after the object has turned out to be the source of a default. */
export function giveToDefaults(object: object): void {
  holders.set(object, 'defaults');
}

/** claimAll claims an object and all objects in it. It must have no cycle. */
export function claimAll(object: object, claimant: Claimant | 'defaults'): void {
  claim(object, claimant);
  for (const child of childrenOf(object)) claimAll(child, claimant);
}

/** isLost reports whether another holder has had an object that the owner has claimed. */
export function isLost(object: object, owner: Claimant): boolean {
  if (types.isUint8Array(object)) return findOverlaps(object).some(({ holder }) => !isSame(holder, owner));
  return !isSame(holders.get(object) ?? owner, owner);
}

function claimMemory(bytes: Uint8Array, claimant: Holder): Holder | undefined {
  if (bytes.length === 0) return undefined;
  const [start, end, overlaps] = [bytes.byteOffset, bytes.byteOffset + bytes.length, findOverlaps(bytes)];
  const foreign = overlaps.filter(({ holder }) => !isSame(holder, claimant));
  const other = foreign[0]?.holder;
  for (const range of foreign) range.holder = takeFrom(range.holder);
  if (overlaps.some((range) => range.start <= start && range.end >= end)) return other;
  if (!ranges.has(bytes.buffer)) ranges.set(bytes.buffer, []);
  ranges.get(bytes.buffer)?.push({ start, end, holder: claimant });
  return other;
}

function findOverlaps({ buffer, byteOffset, length }: Uint8Array): Range[] {
  return ranges.get(buffer)?.filter(({ start, end }) => start < byteOffset + length && end > byteOffset) ?? [];
}

/** takeFrom returns the holder of an object after a second claimant has had it. */
function takeFrom(holder: Holder): Holder {
  if (typeof holder === 'string') return holder;
  losses++;
  return 'shared';
}

function isSame(a: Holder, b: Holder): boolean {
  return a === b || (typeof a === 'object' && typeof b === 'object' && a.type === b.type && a.key === b.key);
}
