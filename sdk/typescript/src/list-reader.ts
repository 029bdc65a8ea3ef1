import { setImmediate as yieldToLoop } from 'node:timers/promises';
import { ClusterError, NonRetryableError } from './errors.js';
import type { Scope } from './scope.js';
import type { ItemCodec } from './state/item-codec.js';
import { maxPageItems } from './state/limits.js';
import { type ListView, viewOf } from './state/list-changes.js';

const mayHaveLeft = 'the instance may no longer have its key';

/** ListReader executes one read or iteration of a method or hook. Later changes of the list don't affect it. */
export class ListReader<Item> {
  constructor(
    private readonly scope: Scope,
    private readonly codec: ItemCodec,
    private readonly orJson = false,
    private readonly view = viewFor(scope, codec),
  ) {}

  get length(): number {
    return this.view.length;
  }

  /** withoutChanges returns a reader of the committed list. */
  withoutChanges(): ListReader<Item> {
    return new ListReader(this.scope, this.codec, this.orJson, viewOf(this.view.stored));
  }

  async read(start: number, limit: number): Promise<Item[]> {
    const end = Math.min(start + limit, this.length);
    const items: string[] = [];
    while (start + items.length < end) items.push(...(await this.#readPage(start + items.length, end)));
    this.view.stored.fillCache(start, items.slice(0, Math.max(0, this.view.kept - start)));
    return items.map((json, index) => this.codec.decode(json, start + index, this.orJson) as Item);
  }

  async *iterate(): AsyncGenerator<Item> {
    for (let position = 0; position < this.length; ) {
      for (const json of await this.#readPage(position, this.length)) {
        this.#checkScope();
        yield this.codec.decode(json, position++, this.orJson) as Item;
      }
    }
  }

  /** readPage returns 1 to maxPageItems items from `start` on. They end before `end`. */
  async #readPage(start: number, end: number): Promise<readonly string[]> {
    this.#checkScope();
    const { stored, kept, added } = this.view;
    const pageEnd = Math.min(end, start + maxPageItems, start < kept ? kept : end);
    if (start >= kept) return added.slice(start - kept, pageEnd - kept);
    if (start >= stored.cacheStart) return stored.readCache(start, pageEnd);
    try {
      return await this.#loadPage(start, Math.min(pageEnd, stored.cacheStart) - start);
    } catch (error) {
      await yieldToLoop(); // a loop that swallows the cancellation must not block the worker
      if (!this.scope.isHook || this.scope.hasEnded || !this.scope.owner?.signal.aborted) throw error;
      throw new Error(
        `can't read ${this.codec.title}, because the call that runs this hook has timed out or was cancelled; ` +
          'give the method a longer timeout, or use readList',
        { cause: error },
      );
    }
  }

  async #loadPage(start: number, limit: number): Promise<readonly string[]> {
    const { name, title } = this.codec;
    const task = this.scope.owner;
    const store = task?.items;
    // A call closes an instance whose lists can be outdated. Asking for them would end the attempt of that call.
    const isClosedByCall = !this.scope.task && task?.store !== undefined;
    if (!store || isClosedByCall) {
      throw hookReadError(title, mayHaveLeft);
    }
    task.signal.throwIfAborted();
    const { isStale, items } = await store.load({ list: name, generation: this.view.stored.generation, start, limit });
    this.#checkScope(); // the completion of a method also makes its attempt stale
    if (isStale) store.cancelAttempt();
    task.signal.throwIfAborted();
    if (items.length === 0) throw new ClusterError(`can't read ${title}: the node has returned no item ${start}`);
    return items;
  }

  #checkScope(): void {
    if (this.scope.hasEnded) throw outsideReadError(this.codec);
  }
}

/** viewFor returns a list as a method or hook sees it now. */
function viewFor({ state, shared, isHook, storedVersion }: Scope, { name, title }: ItemCodec): ListView {
  if (!state) return viewOf(shared?.state?.lists.get(name));
  if (!isHook) return state.viewList(name);
  const candidates = state.possibleLists(storedVersion).map((lists) => lists.get(name));
  if (candidates.length === 0) throw hookReadError(title, 'its key was deleted or replaced');
  if (candidates[0] !== candidates.at(-1)) throw hookReadError(title, mayHaveLeft);
  return viewOf(candidates[0]);
}

function hookReadError(title: string, reason: string): Error {
  return new NonRetryableError(`can't read ${title}, because ${reason}; use readList`);
}

export function outsideReadError({ title }: ItemCodec): Error {
  return new NonRetryableError(
    `only a running method or hook can read ${title}; in background work and other code, use readList of the class`,
  );
}
