import { aBoolean, aSignal, checkOptions, isText, type Rule } from './base/options.js';
import { decodeJson, parseJson } from './base/values.js';
import { keepAlive, untilAborted } from './base/waiting.js';
import { type Definition, titleOf } from './definition.js';
import { messageOf } from './errors.js';
import type { WatchItem } from './wire/generated.js';

export interface WatchOptions {
  /** The cursor after which the events begin. By default, they begin now. */
  after?: string | undefined;
  /** Adds the updates 'call', 'chunk' and 'end' for the running calls of the key. */
  calls?: boolean | undefined;
  /** Closes the stream. The loop then throws the reason of the signal. */
  signal?: AbortSignal | undefined;
}

interface OfCall {
  readonly runId: string;
  /** The name of the method in lower case. */
  readonly method: string;
}

/** Update is a message to the watchers of a key. */
export type Update =
  | {
      /** A completed call has published the value. */
      readonly kind: 'event';
      readonly value: unknown;
      readonly cursor: string;
    }
  | {
      /** Events are missing, or the key was deleted or replaced. Load the state, and watch from its own cursor. */
      readonly kind: 'reset';
      readonly cursor: string;
    }
  | (OfCall & {
      /** An attempt of a call is running. Discard the earlier text of this run. */
      readonly kind: 'call';
    })
  | (OfCall & {
      readonly kind: 'chunk';
      readonly text: string;
      /** Present if the method has streamed a JSON value other than a string. The text is then empty. */
      readonly value?: unknown;
      /** The number of lost chunks before this chunk. */
      readonly missing: number;
      /** True if the rest of this attempt's text was dropped at a limit. The call goes on. The text is then empty. */
      readonly dropped?: boolean;
    })
  | (OfCall & {
      readonly kind: 'end';
      /** Empty if the outcome is unknown, as after a reconnect. A call that still runs is then named again. */
      readonly status: 'COMPLETED' | 'FAILED' | 'CANCELLED' | '';
    });

/**
 * Updates is an open stream of a key's updates. Leaving a loop over it closes the stream. A program that reads too slowly
 * gets a reset once the cluster has removed the unsent events.
 */
export interface Updates extends AsyncIterableIterator<Update> {
  /** Closes the stream, and ends a running loop without an error. */
  close(): void;
}

export const itemKinds = { start: 1, event: 2, reset: 3, call: 4, chunk: 5, end: 6, dropped: 7 } as const;

export const emptyItem: WatchItem = {
  kind: 0,
  cursor: '',
  value: '',
  runId: '',
  method: '',
  text: '',
  missing: 0,
  status: '',
};

/** WatchRequest is a key with the checked options of a watcher. */
export interface WatchRequest {
  readonly definition: Definition;
  readonly key: string;
  readonly after: string;
  readonly withCalls: boolean;
}

/** ItemSink accepts the items that a backend reads for a watcher. */
export interface ItemSink {
  /** Aborts when the watcher is closed. */
  readonly signal: AbortSignal;
  /** Set while the program is too far behind. The backend must then stop reading until this promise resolves. */
  readonly room: Promise<void> | undefined;
  add(items: readonly WatchItem[]): void;
}

const watchRules: Record<keyof WatchOptions, Rule> = {
  after: {
    allowed: 'the cursor of an update, or of this.cursor',
    accepts: (value) => value === '' || isText(value, 1024),
  },
  calls: aBoolean,
  signal: aSignal,
};

/** The backend stops reading when the unread items have about this size. */
const maxUnreadLength = 1 << 20;
const itemOverhead = 256;

/** watchKey resolves when the position of the new watcher is fixed. `read` is the method watch of a backend. */
export async function watchKey(
  definition: Definition,
  key: string,
  options: WatchOptions,
  read: (request: WatchRequest, sink: ItemSink) => Promise<void>,
): Promise<Updates> {
  checkOptions(`watch of ${definition.title}`, options, watchRules);
  const { after = '', calls = false, signal } = options;
  signal?.throwIfAborted();
  const watcher = new Watcher(titleOf(definition, key), signal);
  await watcher.open(read({ definition, key, after, withCalls: calls }, watcher));
  const updates: Updates = {
    next: () => watcher.next(),
    close: () => watcher.close(),
    async return() {
      watcher.close();
      return { done: true, value: undefined };
    },
    [Symbol.asyncIterator]: () => updates,
  };
  return updates;
}

/** Watcher keeps the items of a backend until the program asks for them, and converts them to updates. */
class Watcher implements ItemSink {
  readonly #stop = new AbortController();
  readonly signal = this.#stop.signal;
  readonly #unread: WatchItem[] = [];
  #unreadLength = 0;
  /** The method of each call that has been named and hasn't ended, by run ID. */
  readonly #openCalls = new Map<string, string>();
  #hasStarted = false;
  #hasEnded = false;
  /** The error that follows the unread items. */
  #failure: { readonly error: unknown } | undefined;
  #change = newWakeUp();
  #room: WakeUp | undefined;

  /** `title` names the class and the key. */
  constructor(
    private readonly title: string,
    private readonly programSignal: AbortSignal | undefined,
  ) {}

  get room(): Promise<void> | undefined {
    return this.#room?.promise;
  }

  /** open waits for the first item. `reading` is the work of the backend. */
  async open(reading: Promise<void>): Promise<void> {
    void untilAborted(reading, this.programSignal ? [this.programSignal] : []).then(
      () => this.#end(),
      (error: unknown) => this.#end({ error }),
    );
    while (!this.#hasStarted && !this.#hasEnded) await keepAlive(this.#change.promise);
    if (!this.#hasStarted && this.#failure) throw this.#failure.error;
  }

  add(items: readonly WatchItem[]): void {
    if (this.#hasEnded) return;
    for (const item of items) {
      if (item.kind === itemKinds.start) {
        this.#hasStarted = true;
        for (const [runId, method] of this.#openCalls) this.#push({ ...emptyItem, kind: itemKinds.end, runId, method });
      } else {
        this.#push(item);
      }
    }
    if (this.#unreadLength > maxUnreadLength) this.#room ??= newWakeUp();
    this.#noteChange();
  }

  async next(): Promise<IteratorResult<Update, undefined>> {
    while (this.#unread.length > 0 || !this.#hasEnded) {
      if (this.programSignal?.aborted) {
        this.close();
        throw this.programSignal.reason;
      }
      const item = this.#take();
      const update = item && this.#updateOf(item);
      if (update) return { done: false, value: update };
      if (!item) await keepAlive(this.#change.promise);
    }
    const failure = this.#failure;
    this.#failure = undefined;
    if (failure) throw failure.error;
    return { done: true, value: undefined };
  }

  close(): void {
    this.#end();
    this.#unread.length = 0;
    this.#failure = undefined;
  }

  #push(item: WatchItem): void {
    if (item.kind === itemKinds.call) this.#openCalls.set(item.runId, item.method);
    if (item.kind === itemKinds.end) this.#openCalls.delete(item.runId);
    this.#unread.push(item);
    this.#unreadLength += lengthOf(item);
  }

  #take(): WatchItem | undefined {
    const item = this.#unread.shift();
    if (item) this.#unreadLength -= lengthOf(item);
    if (this.#unreadLength <= maxUnreadLength / 2) {
      this.#room?.resolve();
      this.#room = undefined;
    }
    return item;
  }

  /** updateOf returns undefined for a kind that only newer nodes know. */
  #updateOf(item: WatchItem): Update | undefined {
    const { cursor, runId, method, text, missing } = item;
    switch (item.kind) {
      case itemKinds.event:
        return { kind: 'event', value: this.#decode(item, `event with the cursor ${cursor}`), cursor };
      case itemKinds.reset:
        return { kind: 'reset', cursor };
      case itemKinds.call:
        return { kind: 'call', runId, method };
      case itemKinds.chunk: {
        const value = item.value ? { value: this.#decode(item, `streamed value in the run ${runId}`) } : {};
        return { kind: 'chunk', runId, method, text, ...value, missing };
      }
      case itemKinds.dropped:
        return { kind: 'chunk', runId, method, text: '', missing, dropped: true };
      case itemKinds.end:
        return { kind: 'end', runId, method, status: item.status as (Update & { kind: 'end' })['status'] };
      default:
        return undefined;
    }
  }

  /** decode closes the watcher and throws a TypeError if the value would change. */
  #decode({ value }: WatchItem, subject: string): unknown {
    try {
      return decodeJson(parseJson(value), 'value', {});
    } catch (error) {
      this.close(); // a loop doesn't close an iterator that has thrown
      throw new TypeError(`${this.title} has an invalid ${subject}: ${messageOf(error)}`);
    }
  }

  #end(failure?: { readonly error: unknown }): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#failure = failure;
    this.#stop.abort();
    this.#noteChange();
  }

  #noteChange(): void {
    this.#change.resolve();
    this.#change = newWakeUp();
  }
}

interface WakeUp {
  readonly promise: Promise<void>;
  resolve(): void;
}

function newWakeUp(): WakeUp {
  let resolve = () => {};
  const promise = new Promise<void>((found) => {
    resolve = found;
  });
  return { promise, resolve };
}

function lengthOf({ value, text }: WatchItem): number {
  return value.length + text.length + itemOverhead;
}
