import { aBoolean, aSignal, checkOptions, invalid, isObject, isText, type Rule, show } from './base/options.js';
import { encodeArgument } from './base/values.js';
import type { Definition, Method, MethodName } from './definition.js';
import { isInsideKey } from './scope.js';
import type { Fields } from './state/json.js';
import type { TicketRequest } from './tickets.js';
import type { ItemSink, WatchRequest } from './watch.js';

export interface CallOptions {
  /** Ends the session: after the call, the instance is saved and closed. */
  release?: boolean;
  /** Metadata of the call's run. */
  metadata?: Record<string, string>;
  /** Stops waiting for the call. The call itself continues; `Call.cancel` cancels it. */
  signal?: AbortSignal;
  /** Within an hour, calls of one method and key with the same text share one run. */
  idempotencyKey?: string;
}

/** Chunk is a piece of streamed text, a streamed value, or the mark of a new attempt. */
export interface Chunk {
  readonly text: string;
  /** Present if the method has streamed a JSON value other than a string. The text of this chunk is empty. */
  readonly value?: unknown;
  /** True if the method starts again: discard the earlier text. The text of this chunk is empty. */
  readonly restart: boolean;
  /** The number of chunks before this one that were lost, if any. */
  readonly missing?: number;
}

/** InstanceInfo describes the instance that a call has met. */
export interface InstanceInfo {
  /** Another instance of the key has another ID. */
  readonly id: string;
  /** True if no call had completed on this instance before. Shared calls don't count. */
  readonly isNew: boolean;
}

/** Call is a call that has been started. Iterating it yields its text from the beginning, and throws if it fails. */
export interface Call<Result> extends AsyncIterable<Chunk> {
  readonly runId: string;
  /** Waits for the result. Throws a CallError if the call has failed or was cancelled. */
  result(): Promise<Result>;
  /** Waits for the end of the call, also if it fails. Returns its instance, or undefined if no worker has got the call. */
  instance(): Promise<InstanceInfo | undefined>;
  /** Cancels the call, unless it has ended. */
  cancel(): Promise<void>;
}

/** AsJson is the type that a value has after it was sent as JSON. For example, a Date becomes a string. */
type AsJson<T> = T extends Uint8Array
  ? T
  : T extends { toJSON(): infer J }
    ? J
    : T extends object
      ? { [K in keyof T]: AsJson<T[K]> }
      : T;

// biome-ignore lint/suspicious/noConfusingVoidType: methods without a result return void
type Result<T> = unknown extends T ? T : T extends undefined | void ? null : AsJson<T>;

/** Caller has the methods of the class T. `method(argument)` waits for the result, and `method.start` doesn't. */
export type Caller<T> = {
  readonly [K in MethodName<T>]: T[K] extends (...args: infer A) => infer R
    ? ((...args: A) => Promise<Result<Awaited<R>>>) & {
        start(...args: A): Promise<Call<Result<Awaited<R>>>>;
        /** Returns a call that any process has started. It rejects unless the run is a call of this key and method. */
        attach(runId: string): Promise<Call<Result<Awaited<R>>>>;
      }
    : never;
};

/** Address is a method of a key, with the checked options of its calls. */
export interface Address {
  readonly definition: Definition;
  readonly method: Method;
  readonly key: string;
  readonly metadata: Readonly<Record<string, string>>;
  readonly signal: AbortSignal | undefined;
  readonly idempotencyKey: string | undefined;
}

/** Request is a call, with its argument as JSON values. */
export interface Request extends Address {
  readonly input: unknown;
}

/** Backend executes calls: in a cluster, or in the process of a test. */
export interface Backend {
  start(request: Request): Promise<Call<unknown>>;
  call(request: Request): Promise<unknown>;
  attach(runId: string, address: Address): Promise<Call<unknown>>;
  /** Returns the stored fields of a key, or undefined if it has neither state nor timers. */
  readState(definition: Definition, key: string): Promise<Fields | undefined>;
  listKeys(definition: Definition, page: Page): Promise<string[]>;
  /** Returns whether the key had state or timers. */
  deleteKey(definition: Definition, key: string): Promise<boolean>;
  /** Passes the items of a key to the sink, until the sink's signal aborts or the backend gives up. */
  watch(request: WatchRequest, sink: ItemSink): Promise<void>;
  createTicket(definition: Definition, request: TicketRequest): Promise<string>;
}

/** Page selects stored keys. */
export interface Page {
  readonly prefix: string;
  readonly after: string;
  readonly limit: number;
}

const callRules: Record<keyof CallOptions, Rule> = {
  release: aBoolean,
  metadata: {
    allowed: 'an object with strings',
    accepts: (value) => isObject(value) && Object.values(value).every((item) => typeof item === 'string'),
  },
  signal: aSignal,
  idempotencyKey: { allowed: 'a text of 1 to 255 bytes without NUL', accepts: (value) => isText(value, 255) },
};

/** checkKey returns a key as text. It throws a TypeError for a key that the cluster would refuse. */
export function checkKey(definition: Definition, key: unknown): string {
  const text = Number.isSafeInteger(key) ? String(key) : key;
  if (isText(text, 256)) return text;
  throw invalid(definition.title, 'key', key, 'a whole number, or a text of 1 to 256 bytes without NUL');
}

/** createCaller returns the caller for a key. It asks for the backend at each call, because tests replace it. */
export function createCaller<T>(
  definition: Definition,
  givenKey: unknown,
  options: CallOptions,
  backend: () => Pick<Backend, 'start' | 'call' | 'attach'>,
): Caller<T> {
  const key = checkKey(definition, givenKey);
  checkOptions(definition.title, options, callRules);
  const { signal, idempotencyKey, release } = options;
  const metadata = { ...options.metadata, ...(release && { 'limpet.release': 'true' }) };

  const entries = definition.methods.map((method) => {
    const address: Address = { definition, method, key, metadata, signal, idempotencyKey };
    const refuseOwnKey = () => {
      if (!isInsideKey(definition, key)) return;
      const reason = method.shared ? 'loading or closing would wait for itself' : 'its calls run one at a time';
      throw new Error(
        `the key ${show(key)} can't wait for its own method ${method.title}, because ${reason}; ` +
          `use this.${method.name}(), or ${method.name}.start() without waiting for the result`,
      );
    };
    const request = (args: unknown[]): Request => {
      const input = encodeArgument(method, args, method.warnOfChange);
      signal?.throwIfAborted();
      return { ...address, input };
    };
    const call = async (...args: unknown[]) => {
      refuseOwnKey();
      return backend().call(request(args));
    };
    // A method may start a call of its own key, as long as it doesn't wait for it.
    const guard = (started: Call<unknown>): Call<unknown> => ({
      runId: started.runId,
      cancel: () => started.cancel(),
      async result() {
        refuseOwnKey();
        return started.result();
      },
      async instance() {
        refuseOwnKey();
        return started.instance();
      },
      async *[Symbol.asyncIterator]() {
        refuseOwnKey();
        yield* started;
      },
    });
    const start = async (...args: unknown[]) => guard(await backend().start(request(args)));
    const attach = async (runId: unknown) => {
      if (typeof runId !== 'string' || !/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(runId)) {
        throw invalid(method.title, 'runId', runId, 'the ID of a run, which is a UUID');
      }
      return guard(await backend().attach(runId.toLowerCase(), address));
    };
    return [method.name, Object.assign(call, { start, attach })];
  });
  return Object.fromEntries(entries);
}
