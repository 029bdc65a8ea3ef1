import { show } from '../base/options.js';
import { codes, StateError } from '../errors.js';
import type { FieldChange } from '../wire/generated.js';
import { operations } from './changes.js';
import { maxCallItemBytes, maxLists } from './limits.js';
import { emptyList, type Lists, type ListVersion } from './list-version.js';

/** ListView is a list at one moment: its stored items, and then the JSON of the items that the running method has added. */
export interface ListView {
  readonly stored: ListVersion;
  /** Later appends extend this array beyond `length`. */
  readonly added: readonly string[];
  readonly length: number;
}

export function viewOf(stored = emptyList, added: readonly string[] = []): ListView {
  return { stored, added, length: stored.length + added.length };
}

interface Draft {
  /** True if the commit must remove stored items. */
  readonly isCleared: boolean;
  readonly items: string[];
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
    return viewOf(draft?.isCleared ? emptyList : this.base.get(name), draft?.items);
  }

  /** checkRoom throws a StateError unless the call can add items with `bytes` bytes. */
  checkRoom(name: string, bytes: number): void {
    if (this.#bytes + bytes <= maxCallItemBytes) return;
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
    const draft = this.#drafts.get(name) ?? { isCleared: false, items: [], bytes: 0 };
    this.#drafts.set(name, draft);
    for (const json of items) draft.items.push(json);
    draft.bytes += bytes;
    this.#bytes += bytes;
  }

  clear(name: string): void {
    this.#bytes -= this.#drafts.get(name)?.bytes ?? 0;
    if (this.base.has(name)) this.#drafts.set(name, { isCleared: true, items: [], bytes: 0 });
    else this.#drafts.delete(name);
  }

  encode(): FieldChange[] {
    return [...this.#drafts].map(([name, { isCleared, items }]) => {
      return { name, operation: isCleared ? operations.replaceItems : operations.appendItems, value: '', items };
    });
  }

  /** apply returns the lists that the cluster stores if the commit with this version counts. */
  apply(version: string): Lists {
    const lists = new Map(this.base);
    for (const [name, { items, bytes }] of this.#drafts) {
      if (items.length > 0) lists.set(name, this.view(name).stored.withItems(version, items, bytes));
      else lists.delete(name);
    }
    return lists;
  }

  #countLists(): number {
    const names = new Set([...this.base.keys(), ...this.#drafts.keys()]);
    return [...names].filter((name) => this.view(name).length > 0).length;
  }

  #limitError(name: string, problem: string): StateError {
    return new StateError(`can't add to the list ${show(name)} of ${this.title}: ${problem}`, codes.stateLimit);
  }
}
