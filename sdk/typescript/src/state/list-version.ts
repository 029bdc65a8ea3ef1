import type { ListInfo } from '../wire/generated.js';

const maxCachedItems = 1000;
const maxCachedBytes = 256 << 10;

/** ListHead describes a list as the cluster stores it. */
export type ListHead = Pick<ListInfo, 'name' | 'generation' | 'length'>;

/** Lists contains the lists of one version of a state by name, except for empty lists. */
export type Lists = ReadonlyMap<string, ListVersion>;

/**
 * ListVersion is a stored list in one version of the state, with a cache of the JSON of its latest items. Each version has
 * its own cache, so the items of a commit that hasn't counted disappear with that commit's version.
 */
export class ListVersion {
  #cached: readonly string[] = [];
  #cachedBytes = 0;

  constructor(
    readonly generation: string,
    readonly length: number,
  ) {}

  /** The position of the first cached item, or the length if the cache is empty. */
  get cacheStart(): number {
    return this.length - this.#cached.length;
  }

  /** readCache returns the items from `start`, which must be at least cacheStart, to before `end`. */
  readCache(start: number, end: number): string[] {
    return this.#cached.slice(start - this.cacheStart, end - this.cacheStart);
  }

  /** fillCache keeps the items that were read from `start` on, unless that would leave a gap in the cache. */
  fillCache(start: number, items: readonly string[]): void {
    const count = this.cacheStart - start;
    if (count <= 0 || count > items.length) return;
    const older = items.slice(Math.max(0, count - maxCachedItems), count);
    this.#setCache(older.concat(this.#cached), sizeOfItems(older) + this.#cachedBytes);
  }

  /** withItems returns the list after the commit with this version has appended items of `bytes` bytes. */
  withItems(version: string, items: readonly string[], bytes: number): ListVersion {
    const next = new ListVersion(this.generation || version, this.length + items.length);
    next.#setCache(this.#cached.concat(items), this.#cachedBytes + bytes);
    return next;
  }

  /** cut returns the list after the commit with this version has removed the items from the position `length` on. */
  cut(version: string, length: number): ListVersion {
    const next = new ListVersion(version, length);
    const items = this.#cached.slice(0, Math.max(0, length - this.cacheStart));
    next.#setCache(items, sizeOfItems(items));
    return next;
  }

  #setCache(items: readonly string[], bytes: number): void {
    let first = 0;
    this.#cachedBytes = bytes;
    while (items.length - first > maxCachedItems || this.#cachedBytes > maxCachedBytes) {
      this.#cachedBytes -= Buffer.byteLength(items[first++] as string);
    }
    this.#cached = first > 0 ? items.slice(first) : items;
  }
}

export const emptyList = new ListVersion('', 0);

const noLists: Lists = new Map();

export function createLists(heads: readonly ListHead[] | undefined): Lists {
  if (!heads?.length) return noLists;
  return new Map(heads.map(({ name, generation, length }) => [name, new ListVersion(generation, length)]));
}

export function sizeOfItems(items: readonly string[]): number {
  return items.reduce((sum, json) => sum + Buffer.byteLength(json), 0);
}
