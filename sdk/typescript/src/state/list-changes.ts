import { show } from '../base/options.js';
import { codes, StateError } from '../errors.js';
import type { FieldChange } from '../wire/generated.js';
import { operations } from './changes.js';
import { maxCallItemBytes, maxLists } from './limits.js';
import { emptyList, type Lists, type ListVersion, sizeOfItems } from './list-version.js';

/** ListView is a list at one moment: its first stored items, and then the JSON of the items that the running method has added. */
export interface ListView {
  readonly stored: ListVersion;
  /** The number of stored items that the running method hasn't removed. */
  readonly kept: number;
  /** Later appends extend this array beyond `length`. */
  readonly added: readonly string[];
  readonly length: number;
}

export function viewOf(stored = emptyList): ListView {
  return { stored, kept: stored.length, added: [], length: stored.length };
}

interface Draft {
  readonly stored: ListVersion;
  kept: number;
  /** Views share this array, so it never shrinks. Only its first `count` items belong to the list. */
  items: string[];
  count: number;
  bytes: number;
}

/** ListChanges collects the changes that one method makes in the lists of its key. */
export class ListChanges {
  readonly #drafts = new Map<string, Draft>();
  #bytes = 0;

  /** `title` names the class and the key. */
  constructor(
    private readonly title: string,
    private readonly base: Lists,
  ) {}

  view(name: string): ListView {
    const draft = this.#drafts.get(name);
    if (!draft) return viewOf(this.base.get(name));
    return { stored: draft.stored, kept: draft.kept, added: draft.items, length: draft.kept + draft.count };
  }

  /** checkRoom throws a StateError unless the call can add items with `bytes` bytes. The last has `lastBytes` bytes. */
  checkRoom(name: string, bytes: number, lastBytes = 0): void {
    if (this.#bytes + bytes <= maxCallItemBytes) return;
    if (lastBytes > maxCallItemBytes) {
      const problem = `an item has ${lastBytes} bytes, but the limit is ${maxCallItemBytes}`;
      throw this.#limitError(name, `${problem}; split the item, or keep it in a store of your own`);
    }
    const problem = `the call would add ${this.#bytes + bytes} bytes of items, but the limit is ${maxCallItemBytes}`;
    throw this.#limitError(name, `${problem}; add them in several calls, or keep large items in a store of your own`);
  }

  /** add appends items whose JSON has `bytes` bytes. At a limit, it throws a StateError and adds nothing. */
  add(name: string, items: readonly string[], bytes: number): void {
    if (items.length === 0) return;
    this.checkRoom(name, bytes);
    if (this.view(name).length === 0 && this.#countLists() >= maxLists) {
      const problem = `the key would have ${maxLists + 1} lists, but the limit is ${maxLists}`;
      throw this.#limitError(name, `${problem}; clear a list. Lists that the class no longer declares count too`);
    }
    const draft = this.#draftOf(name);
    if (draft.items.length > draft.count) draft.items = draft.items.slice(0, draft.count);
    for (const json of items) draft.items.push(json);
    draft.count += items.length;
    draft.bytes += bytes;
    this.#bytes += bytes;
  }

  /** truncate keeps the first `length` items. */
  truncate(name: string, length: number): void {
    if (length >= this.view(name).length) return;
    const draft = this.#draftOf(name);
    draft.kept = Math.min(draft.kept, length);
    const count = length - draft.kept;
    const freed = sizeOfItems(draft.items.slice(count, draft.count));
    draft.count = count;
    draft.bytes -= freed;
    this.#bytes -= freed;
    if (count === 0 && draft.kept === draft.stored.length) this.#drafts.delete(name);
  }

  /** removeLastStored removes the last of the kept items. The items that the method has added move up. */
  removeLastStored(name: string): void {
    this.#draftOf(name).kept--;
  }

  encode(): FieldChange[] {
    return [...this.#drafts].map(([name, { stored, kept, items, count }]) => {
      const change = { name, value: '', items: items.slice(0, count), keptItems: 0 };
      if (kept === stored.length) return { ...change, operation: operations.appendItems };
      return { ...change, operation: kept > 0 ? operations.cutItems : operations.replaceItems, keptItems: kept };
    });
  }

  /** apply returns the lists that the cluster stores if the commit with this version counts. */
  apply(version: string): Lists {
    const lists = new Map(this.base);
    for (const [name, { stored, kept, items, count, bytes }] of this.#drafts) {
      const rest = kept < stored.length ? stored.cut(version, kept) : stored;
      if (kept + count > 0) lists.set(name, rest.withItems(version, items.slice(0, count), bytes));
      else lists.delete(name);
    }
    return lists;
  }

  #draftOf(name: string): Draft {
    const stored = this.base.get(name) ?? emptyList;
    const draft = this.#drafts.get(name) ?? { stored, kept: stored.length, items: [], count: 0, bytes: 0 };
    this.#drafts.set(name, draft);
    return draft;
  }

  #countLists(): number {
    const names = new Set([...this.base.keys(), ...this.#drafts.keys()]);
    return [...names].filter((name) => this.view(name).length > 0).length;
  }

  #limitError(name: string, problem: string): StateError {
    return new StateError(`can't add to the list ${show(name)} of ${this.title}: ${problem}`, codes.stateLimit);
  }
}
