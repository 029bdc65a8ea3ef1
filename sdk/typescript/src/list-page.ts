import { aBoolean, aCount, aStoredName, aWholeNumber, checkOptions, invalid } from './base/options.js';
import { type Definition, titleOf } from './definition.js';
import { ItemCodec } from './state/item-codec.js';
import { maxPageItems } from './state/limits.js';

/** ListPage is a part of a stored list. */
export interface ListPage<Item> {
  /** Oldest first. */
  readonly items: Item[];
  /** The number of items in the whole list. */
  readonly length: number;
  /** While it stays the same, the list only grows, so its pages belong together. It is empty for an empty list. */
  readonly generation: string;
}

export interface ReadListOptions {
  /** The position of the first item. The default is 0. */
  start?: number | undefined;
  /** The maximum number of items, up to 1000. The default is 100. */
  limit?: number | undefined;
}

/** ItemRange selects items of a stored list. */
export interface ItemRange {
  readonly list: string;
  readonly start: number;
  readonly limit: number;
}

const rules = { start: aCount, limit: aWholeNumber(1, maxPageItems), orJson: aBoolean };

/** readListPage implements `readList`. `request` returns the JSON of items, and can end a page early. */
export async function readListPage(
  definition: Definition,
  key: string,
  list: string,
  options: ReadListOptions & { orJson?: boolean | undefined },
  request: (range: ItemRange) => Promise<ListPage<string>>,
): Promise<ListPage<unknown>> {
  const where = `readList of ${definition.title}`;
  if (!aStoredName.accepts(list)) throw invalid(where, 'name', list, aStoredName.allowed);
  checkOptions(where, options, rules);
  const { start = 0, limit = 100, orJson } = options;
  let page = await request({ list, start, limit });
  while (page.items.length < Math.min(limit, page.length - start)) {
    const { items, generation } = page;
    const next = await request({ list, start: start + items.length, limit: limit - items.length });
    if (next.generation === generation) page = { ...next, items: items.concat(next.items) };
    else page = await request({ list, start, limit });
  }
  const codec = new ItemCodec(list, titleOf(definition, key), definition.listSchemas.get(list));
  const items = page.items.map((json, index) => codec.decode(json, start + index, orJson));
  return { items, length: page.length, generation: page.generation };
}
