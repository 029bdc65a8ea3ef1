import { messageOf } from '../errors.js';
import type { FieldChange } from '../wire/generated.js';
import type { StateCache } from './cache.js';
import { describeSource, findUnchangedSource } from './error-sources.js';
import { type Fields, findChangedFields, findDifference } from './json.js';
import { maxKeyBytes, sizeOf } from './limits.js';
import { migrate } from './migration.js';
import { deletedField } from './nested-defaults.js';
import type { StateObjects } from './objects.js';
import { checkNames, type StateType, type VersionedFields } from './state-type.js';
import { keepUnknownMembers } from './unknown-members.js';

export const operations = { set: 1, append: 2, remove: 3, appendItems: 4, replaceItems: 5, cutItems: 6 } as const;

/** isListChange reports whether a change belongs to a stored list, and not to a field of the state. */
export function isListChange({ operation }: FieldChange): boolean {
  return (
    operation === operations.appendItems || operation === operations.replaceItems || operation === operations.cutItems
  );
}

/** Base is the state before a method. */
export interface Base extends VersionedFields {
  readonly seen: Fields;
  readonly objects: StateObjects;
  /** True if `stored` needs no change to be read as `seen` again. */
  readonly isExact: boolean;
  /** True if this instance has stored a change, and with it the shape of its code. */
  readonly isMigrated: boolean;
}

/** Plan has the fields to store, and the order in which a load returns the known fields. */
export interface Plan {
  readonly stored: Fields;
  readonly order: readonly string[];
}

/** ChangePlanner finds the stored form from which another worker reads the state that a method has left. */
export class ChangePlanner {
  /** `seen` is the encoding of `state`. */
  constructor(
    private readonly type: StateType,
    private readonly cache: StateCache,
    private readonly base: Base,
    private readonly state: object,
    private readonly seen: Fields,
  ) {}

  /** plan throws an error with the name of a field that would be read differently. */
  plan(): Plan {
    const { base, seen } = this;
    const hasChanged = findChangedFields(seen, base.seen).length > 0;
    if (!hasChanged && base.isExact) return { stored: base.stored, order: [...base.seen.keys()] };
    checkNames(seen);
    let [problem, last] = ['', base.stored];
    for (const stored of this.#candidates(hasChanged)) {
      const result = this.#verify(stored, seen);
      if (typeof result !== 'string') return result;
      [problem, last] = [result, stored];
    }
    const fitsWithout = (suspect: string) => {
      const without = (fields: Fields) => new Map([...fields].filter(([name]) => name !== suspect));
      return typeof this.#verify(without(last), without(seen)) !== 'string';
    };
    throw new Error(problem + describeSource(findUnchangedSource(base.stored, last, fitsWithout)));
  }

  /** candidates yields stored forms. Later forms keep less of the stored JSON. */
  *#candidates(hasChanged: boolean): Generator<Fields> {
    const { stored, seen, isMigrated } = this.base;
    if (!hasChanged) yield stored;
    else if (isMigrated) yield this.#applyTo(stored);
    const consumed = this.type.findConsumed(stored, seen);
    const migrated = migrate(stored, seen, { consumed, convertsValues: false });
    const preferred = this.#applyTo(migrated);
    // New defaults in many items must not make a key too large.
    if (sizeOf(preferred) > maxKeyBytes) yield this.#applyTo(stored);
    yield preferred;
    yield this.#applyTo(migrate(stored, seen, { consumed, convertsValues: true }));
    yield this.#applyTo(stored);
    yield this.#applyTo(new Map([...stored, ...seen]));
    yield this.#applyTo(new Map([...migrated, ...seen]));
  }

  /** applyTo returns stored fields with the method's changes. It adds defaults, for readers without the class. */
  #applyTo(stored: Fields): Fields {
    const { objects, seen: before } = this.base;
    const earlier = objects.membersOf(objects.root);
    const result = new Map([...stored].filter(([name]) => !before.has(name)));
    for (const [name, json] of this.seen) {
      const [old, known] = [stored.get(name), before.get(name)];
      const hasOtherItems = old !== known && old?.startsWith('[') && old !== '[]';
      const items = hasOtherItems && findAppended(known, json);
      const lineage = { objects, before: earlier.get(name), after: Reflect.get(this.state, name) };
      result.set(name, items ? append(old, items) : keepUnknownMembers(old, known, json, lineage));
    }
    const deleted = this.type.findDeleted(this.state, stored);
    if (deleted.length > 0) result.set(deletedField, JSON.stringify(deleted));
    else result.delete(deletedField);
    return result;
  }

  /** verify returns the plan for stored fields, or the reason why they would not be read as `seen`. */
  #verify(stored: Fields, seen: Fields): Plan | string {
    try {
      const read = this.type.read({ version: this.base.version, stored }, this.cache).seen;
      return findDifference(seen, read, this.type.shape.computedPaths) ?? { stored, order: [...read.keys()] };
    } catch (error) {
      return messageOf(error);
    }
  }
}

/** diffFields returns the changes that lead from one stored form to another. */
export function diffFields(before: Fields, after: Fields): FieldChange[] {
  return findChangedFields(after, before).map((name) => {
    const json = after.get(name);
    if (json === undefined) return { name, operation: operations.remove, value: '', items: [], keptItems: 0 };
    const items = findAppended(before.get(name), json);
    return {
      name,
      operation: items ? operations.append : operations.set,
      value: items ?? json,
      items: [],
      keptItems: 0,
    };
  });
}

/** applyChanges returns the fields that the cluster has after the changes. */
export function applyChanges(fields: Fields, changes: readonly FieldChange[]): Fields {
  const result = new Map(fields);
  for (const { name, operation, value } of changes.filter((change) => !isListChange(change))) {
    if (operation === operations.remove) result.delete(name);
    else result.set(name, operation === operations.append ? append(fields.get(name), value) : value);
  }
  return result;
}

/** findAppended returns the list of the new items, if a list that wasn't empty has only grown at its end. */
function findAppended(before: string | undefined, after: string): string | undefined {
  if (!before?.startsWith('[') || after[before.length - 1] !== ',') return undefined;
  return after.slice(0, before.length - 1) === before.slice(0, -1) ? `[${after.slice(before.length)}` : undefined;
}

function append(list: string | undefined, items: string): string {
  return `${list?.slice(0, -1)},${items.slice(1)}`;
}
