import { isObjectJson, membersOf } from './json.js';

/** Items has the items of a list, and their JSON. */
interface Items {
  readonly texts: readonly string[];
  readonly items: ArrayLike<unknown>;
}

/** findOrigins returns the old index of each item: that of the same object, of an equal item, or of one with its `id`. */
export function findOrigins(before: Items, after: Items): (number | undefined)[] {
  const unpaired = new Set([...before.texts.keys()].reverse());
  const origins: (number | undefined)[] = [];
  const pairBy = (traitOf: (json: string, item: unknown) => unknown) => {
    const byTrait = new Map<unknown, number[]>();
    for (const index of unpaired) {
      const trait = traitOf(before.texts[index] as string, before.items[index]);
      if (!byTrait.get(trait)?.push(index)) byTrait.set(trait, [index]);
    }
    byTrait.delete(undefined);
    after.texts.forEach((json, index) => {
      origins[index] ??= byTrait.get(traitOf(json, after.items[index]))?.pop();
      unpaired.delete(origins[index] ?? -1);
    });
  };
  pairBy((_, item) => item);
  pairBy((json) => json);
  pairBy((json) => (isObjectJson(json) ? membersOf(json).get('id') : undefined));
  return origins;
}
