import { types } from 'node:util';
import { aCount, aStoredName, invalid, show } from './base/options.js';
import { type Definition, titleOf } from './definition.js';
import { NonRetryableError, StateError } from './errors.js';
import { fixField } from './fixed-field.js';
import { ListReader, outsideReadError } from './list-reader.js';
import { sharedScopeOf } from './scope.js';
import { ItemCodec } from './state/item-codec.js';
import { JsonItem } from './state/json-item.js';
import type { KeyState } from './state/key-state.js';
import { maxLists } from './state/limits.js';
import type { ListChanges } from './state/list-changes.js';
import { bindingOf, type Stateful } from './stateful.js';
import { ownScopeOf, requireMethod } from './stored.js';

/** ListName is the union of the fields of T that are stored lists. */
export type ListName<T> = { [K in keyof T]-?: T[K] extends StoredList<unknown> ? K : never }[keyof T];

/** ItemOf is the type of the items of a stored list. */
export type ItemOf<List> = List extends StoredList<infer Item> ? Item : never;

/** ReadonlyList has the reads of a stored list. */
export interface ReadonlyList<Item> extends AsyncIterable<Item> {
  last(n: number): Promise<Item[]>;
  read(start: number, limit: number): Promise<Item[]>;
}

/** Field is the place of a list in its instance. */
interface Field {
  readonly instance: Stateful;
  readonly codec: ItemCodec;
}

/** Contains each StoredList. Its field is undefined until the constructor of its instance has returned. */
const fields = new WeakMap<object, Field | undefined>();

/**
 * StoredList is a list of any length that the cluster stores beside the state of a key, and that is never loaded whole.
 * Declare it as a field of a Stored class: `messages = new StoredList<Message>()`. The name of the field is the stored
 * name, so it can't begin with `#`. The option `lists` of `App.stateful` can add a schema.
 *
 * Changes take effect together with the result of their call, or not at all. A method sees its own changes, and a shared
 * method sees the list that belongs to its `state`. Reads return copies, oldest first.
 */
export class StoredList<Item> implements AsyncIterable<Item> {
  /** The end of the latest `pop` that is unfinished. It never rejects. */
  #popping: Promise<void> | undefined;

  constructor();
  constructor(...args: unknown[]) {
    if (args.length > 0) {
      throw new TypeError('StoredList accepts no arguments; pass a schema in the option lists of App.stateful');
    }
    fields.set(this, undefined);
  }

  /** The number of items. It needs no request. */
  get length(): number {
    return this.#beginRead().length;
  }

  /**
   * Adds a copy of an item to the end. Throws a StateError if the item can't be stored exactly, or if the call would add
   * more than 3 MiB of JSON to its lists.
   */
  append(item: Item): void;
  append(...items: Item[]): void {
    if (items.length !== 1) {
      throw new TypeError(`append accepts one item, but got ${items.length}; use extend for several items`);
    }
    this.extend(items);
  }

  /** Is like `append` for several items. After an error, it has added none of them. */
  extend(items: Iterable<Item> & object): void {
    const { codec } = this.#field;
    const changes = this.#beginChange();
    if (typeof items === 'string' || types.isUint8Array(items) || typeof items?.[Symbol.iterator] !== 'function') {
      throw invalid('extend', 'items', items, 'an array or another iterable of items; use append for one item');
    }
    const { length } = changes.view(codec.name);
    const encoded: string[] = [];
    let bytes = 0;
    for (const item of items) {
      const json = codec.encode(item, length + encoded.length);
      const itemBytes = Buffer.byteLength(json);
      bytes += itemBytes;
      changes.checkRoom(codec.name, bytes, itemBytes); // the iterable can be endless
      encoded.push(json);
    }
    this.#beginChange().add(codec.name, encoded, bytes); // a generator can have called destroy
  }

  /** Removes all items. */
  clear(): void {
    this.truncate(0);
  }

  /** Keeps the first `length` items, and removes the others. A list that isn't longer stays as it is. */
  truncate(length: number): void {
    this.#checkCount('truncate', 'length', length);
    this.#beginChange().truncate(this.#field.codec.name, length);
  }

  /**
   * Removes and returns the last item, or returns undefined if the list is empty. If the item doesn't fit its type, it throws
   * a StateError, and removes nothing. Parallel pops take turns.
   */
  pop(): Promise<Item | undefined> {
    const popped = this.#popping?.then(() => this.#popNow()) ?? this.#popNow();
    const end = () => {
      if (this.#popping === popping) this.#popping = undefined;
    };
    const popping = popped.then(end, end);
    this.#popping = popping;
    return popped.then(); // a new promise, so that Node.js still reports an unhandled error
  }

  /** Returns the latest `n` items, or all items of a shorter list. */
  last(n: number): Promise<Item[]> {
    return this.#last(n, false);
  }

  /** Returns up to `limit` items from the position `start` on. The first item has the position 0. */
  read(start: number, limit: number): Promise<Item[]> {
    return this.#read(start, limit, false);
  }

  /** Returns a view whose reads return a JsonItem for each item that doesn't fit its type, instead of throwing. */
  orJson(): ReadonlyList<Item | JsonItem> {
    return {
      last: (n) => this.#last(n, true),
      read: (start, limit) => this.#read(start, limit, true),
      [Symbol.asyncIterator]: () => this.#beginRead(true).iterate(),
    };
  }

  /** Yields the items that the list has when the loop begins. It keeps one page in memory at a time. */
  [Symbol.asyncIterator](): AsyncIterator<Item> {
    return this.#beginRead().iterate();
  }

  /** @internal Returns a reader of the list without the changes of the running method. */
  _readCommitted(): ListReader<Item> {
    return this.#beginRead().withoutChanges();
  }

  /** @internal */
  [Symbol.iterator](): never {
    throw new TypeError("a StoredList isn't in memory; use `for await`, or await last(n) or read(start, limit)");
  }

  /** @internal */
  toJSON(): never {
    throw new TypeError("a StoredList isn't in memory; use the awaited result of last(n) or read(start, limit)");
  }

  get #field(): Field {
    const field = fields.get(this);
    if (field) return field;
    throw new NonRetryableError(
      'this StoredList has no name: declare it as a field of a Stored class, as in `messages = new StoredList()`, and ' +
        "use it in methods and hooks. The field can't be static, and its name can't begin with #",
    );
  }

  async #last(n: number, orJson: boolean): Promise<Item[]> {
    this.#checkCount('last', 'n', n);
    const reader = this.#beginRead(orJson);
    return reader.read(Math.max(0, reader.length - n), n);
  }

  async #read(start: number, limit: number, orJson: boolean): Promise<Item[]> {
    this.#checkCount('read', 'start', start);
    this.#checkCount('read', 'limit', limit);
    return this.#beginRead(orJson).read(start, limit);
  }

  async #popNow(): Promise<Item | undefined> {
    const { codec } = this.#field;
    for (;;) {
      const { kept, added, length } = this.#beginChange().view(codec.name);
      if (length === 0) return undefined;
      if (length > kept) {
        const item = this.#checkPopped(codec.decode(added[length - kept - 1] as string, length - 1, true));
        this.truncate(length - 1);
        return item;
      }
      const [last] = await this.#beginRead(true).read(kept - 1, 1);
      const changes = this.#beginChange();
      if (changes.view(codec.name).kept !== kept) continue; // the method has removed the item meanwhile
      const item = this.#checkPopped(last);
      changes.removeLastStored(codec.name);
      return item;
    }
  }

  #checkPopped(item: unknown): Item {
    if (!(item instanceof JsonItem)) return item as Item;
    const advice = `To remove this item, call this.${this.#field.codec.name}.truncate(${item.position})`;
    throw new StateError(`${item.error.message}. ${advice}`);
  }

  #beginChange(): ListChanges {
    const { instance, codec } = this.#field;
    return (requireMethod(instance, `change the list ${codec.name}`).state as KeyState).changeLists();
  }

  #beginRead(orJson = false): ListReader<Item> {
    const { instance, codec } = this.#field;
    const scope = ownScopeOf(instance) ?? sharedScopeOf(bindingOf(instance));
    if (!scope) throw outsideReadError(codec);
    return new ListReader(scope, codec, orJson);
  }

  #checkCount(method: string, parameter: string, value: unknown): void {
    if (!aCount.accepts(value)) throw invalid(`${this.#field.codec.name}.${method}`, parameter, value, aCount.allowed);
  }
}

// Without a compiler, list[0] would be undefined, and an assigned item would be lost. Only unknown members reach the proxy.
const arrayGuard: ProxyHandler<object> = {
  get: (target, name, list) => Reflect.get(target, refuseArrayMember(name), list),
  set: (target, name, value, list) => Reflect.set(target, refuseArrayMember(name), value, list),
};
Object.setPrototypeOf(StoredList.prototype, new Proxy({}, arrayGuard));

// A setter in the class would make the compiler accept the assignment.
Object.defineProperty(StoredList.prototype, 'length', {
  set() {
    throw new TypeError("the length of a StoredList can't be set; use clear or truncate to remove items");
  },
});

function refuseArrayMember(name: string | symbol): string | symbol {
  if (name === 'push') throw new TypeError('a StoredList has no push; use append or extend');
  if (typeof name === 'symbol' || !/^-?\d+$/.test(name)) return name;
  throw new TypeError(`a StoredList has no index [${name}]; await last(n) or read(start, limit), or use append`);
}

/** instanceOfList returns the instance that has a list in a field, if there is one. */
export function instanceOfList(list: StoredList<unknown>): Stateful | undefined {
  return fields.get(list)?.instance;
}

/** bindLists names the lists of a new instance after their fields, and makes these fields read-only. */
export function bindLists(definition: Definition, instance: Stateful): void {
  const { title, stateType, listSchemas } = definition;
  const fieldValue = (name: string) => Object.getOwnPropertyDescriptor(instance, name)?.value;
  const names = Object.getOwnPropertyNames(instance).filter((name) => fields.has(fieldValue(name)));
  if (names.length > maxLists) {
    throw new NonRetryableError(`${title} has ${names.length} stored lists, but the limit is ${maxLists}`);
  }
  for (const name of listSchemas.keys()) {
    if (names.includes(name)) continue;
    throw new NonRetryableError(`the option lists names ${show(name)}, but ${title} has no StoredList in such a field`);
  }
  for (const name of names) {
    const list = fieldValue(name);
    const refuse = (problem: string) => new NonRetryableError(`the StoredList ${title}.${name} ${problem}`);
    if (!stateType) throw refuse('is in a class that stores nothing: extend Stored instead of Stateful');
    if (!aStoredName.accepts(name)) throw refuse(`needs another name: it must be ${aStoredName.allowed}`);
    if (fields.get(list)) throw refuse('is also in another field or instance: write `new StoredList()` for each field');
    const codec = new ItemCodec(name, titleOf(definition, bindingOf(instance).key), listSchemas.get(name));
    fields.set(list, { instance, codec });
    fixField(
      instance,
      name,
      list,
      `the StoredList ${title}.${name} can't be replaced; use its methods clear and extend`,
    );
  }
}
