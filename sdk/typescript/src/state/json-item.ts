import type { StateError } from '../errors.js';

/** JsonItem takes the place of an item that doesn't fit the type of its list, in a read that has asked for JSON. */
export class JsonItem {
  constructor(
    /** The item as it is stored. A whole number that JavaScript would round is a bigint. */
    readonly value: unknown,
    /** The first item of a list has the position 0. */
    readonly position: number,
    /** The error that an ordinary read throws for this item. */
    readonly error: StateError,
  ) {}
}
