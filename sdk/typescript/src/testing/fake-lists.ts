import type { ItemRange, ListPage } from '../list-page.js';
import { isListChange, operations } from '../state/changes.js';
import type { ListHead } from '../state/list-version.js';
import type { Commit } from '../wire/generated.js';

const maxPageBytes = 1 << 20;

/** FakeList is a stored list of a FakeCluster. */
export interface FakeList extends ListHead {
  /** All versions of a generation share this array, so that an append copies nothing. Only `length` items count. */
  readonly items: string[];
}

/** applyListChanges returns the lists after a commit. The given lists stay valid, in case the commit is refused. */
export function applyListChanges(before: readonly FakeList[], { changes, version }: Commit): readonly FakeList[] {
  const lists = new Map(before.map((list) => [list.name, list]));
  for (const { name, operation, items: added, keptItems } of changes.filter(isListChange)) {
    if (operation === operations.replaceItems) lists.delete(name);
    const old = lists.get(name);
    if (old && operation === operations.cutItems) {
      lists.set(name, { name, generation: version, length: keptItems, items: old.items.slice(0, keptItems) });
    }
    const { generation = version, length = 0, items = [] } = lists.get(name) ?? {};
    items.length = length;
    for (const json of added) items.push(json);
    if (items.length > 0) lists.set(name, { name, generation, length: items.length, items });
  }
  return [...lists.values()];
}

/** readItems ends a page after about 1 MiB, as a node does. */
export function readItems(lists: readonly FakeList[], { list, start, limit }: ItemRange): ListPage<string> {
  const { generation = '', length = 0, items = [] } = lists.find(({ name }) => name === list) ?? {};
  let end = start;
  for (let bytes = 0; end < Math.min(start + limit, length) && bytes < maxPageBytes; end++) {
    bytes += Buffer.byteLength(items[end] as string);
  }
  return { items: items.slice(start, end), length, generation };
}
