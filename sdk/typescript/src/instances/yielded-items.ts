import { types } from 'node:util';
import { codes, messageOf, StateError } from '../errors.js';
import { stepStatuses } from '../scope.js';
import { adviseJsonForm, decodeExactly, encodeExactly, itemsOf, membersOf } from '../state/json.js';
import { maxStepValueBytes } from '../state/limits.js';
import type { MethodStep } from '../wire/generated.js';
import type { EncodedError } from './step-errors.js';
import { titleOfStep } from './step-values.js';

/** YieldedItems has the JSON of the items of one use of a yielding step. Each item is encoded once. */
export class YieldedItems {
  /** Is called after each item of the running function. */
  onItem = () => {};
  /** True once the loop has taken all items, so that it gets the step's error. */
  isLoopComplete = false;
  #json: string[] = [];
  /** The size of an array with all items. */
  #bytes = 1;
  /** Why the function was stopped. */
  #problem: StateError | undefined;

  /** `name` is the stored name of the step. */
  constructor(private readonly name: string) {}

  get length(): number {
    return this.#json.length;
  }

  decode(index: number): unknown {
    return decodeExactly('item', this.#json[index] as string);
  }

  /** collect reads the result of the step's function to its end. An error of throwIfOver stops the function. */
  async collect(result: unknown, throwIfOver: () => void): Promise<void> {
    // Without an await, a generator begins at once, where the guard of the state sees its first changes.
    const source = isSource(result) ? result : await result;
    if (!isSource(source)) {
      this.#problem = new StateError(
        `the function of ${titleOfStep(this.name)} has returned no iterable of items; for a single result, use step`,
      );
      return;
    }
    try {
      for await (const item of source) {
        throwIfOver();
        this.#problem = this.#add(item);
        if (this.#problem) return;
        this.onItem();
      }
    } catch (error) {
      if (!this.#problem) throw error; // otherwise, only the cleanup of the stopped function has failed
    }
  }

  /** encode returns the value of the step. It throws a StateError if an item couldn't be stored. */
  encode(): string {
    if (this.#problem) throw this.#problem;
    return `[${this.#json}]`;
  }

  /** addTo puts the items into the value of the function's error. It returns undefined if that would exceed maxBytes. */
  addTo(error: EncodedError, maxBytes: number): EncodedError | undefined {
    if (this.length === 0) return error;
    const value = `${error.value.slice(0, -1)},"items":[${this.#json}]}`;
    return Buffer.byteLength(value) <= maxBytes ? { ...error, value } : undefined;
  }

  /** restore takes the items from a stored outcome or error. */
  restore({ status, value }: MethodStep): void {
    this.#json = itemsOf(status === stepStatuses.done ? value : (membersOf(value.trim()).get('items') ?? ''));
  }

  #add(item: unknown): StateError | undefined {
    let json: string;
    try {
      json = encodeExactly('item', item ?? null);
    } catch (error) {
      const problem = `item ${this.length} of ${titleOfStep(this.name)} can't be stored exactly: ${messageOf(error)}`;
      return new StateError(`${problem}. ${adviseJsonForm('yield')}`);
    }
    this.#bytes += Buffer.byteLength(json) + 1;
    if (this.#bytes > maxStepValueBytes) {
      const problem = `the items of ${titleOfStep(this.name)} have ${this.#bytes} bytes, but the limit is ${maxStepValueBytes}`;
      return new StateError(`${problem}; yield only the parts that you need`, codes.stateLimit);
    }
    this.#json.push(json);
    return undefined;
  }
}

function isSource(value: unknown): value is Iterable<unknown> | AsyncIterable<unknown> {
  if (typeof value !== 'object' || value === null || types.isUint8Array(value)) return false;
  return Symbol.asyncIterator in value || Symbol.iterator in value;
}
