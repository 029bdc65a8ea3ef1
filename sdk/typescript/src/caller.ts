import type { Definition, Method, MethodName } from './definition.js';
import { isInsideKey } from './instances.js';
import { aBoolean, checkOptions, invalid, isObject, type Rule, show } from './options.js';
import { copyAsJson } from './values.js';

export interface CallOptions {
  /** Ends the session: after the call, the instance is saved and closed. */
  release?: boolean;
  /** Metadata of the call's run. */
  metadata?: Record<string, string>;
  /** Stops waiting for the call. The call itself continues; `Call.cancel` cancels it. */
  signal?: AbortSignal;
}

/** Chunk is a piece of streamed text, or the mark of a new attempt. */
export interface Chunk {
  readonly text: string;
  /** True if the method starts again: discard the earlier text. The text of this chunk is empty. */
  readonly restart: boolean;
}

/** Call is a call that has been started. Iterating it yields its text from the beginning, and throws if it fails. */
export interface Call<Result> extends AsyncIterable<Chunk> {
  readonly runId: string;
  /** Waits for the result. Throws a CallError if the call has failed or was cancelled. */
  result(): Promise<Result>;
  cancel(): Promise<void>;
}

/** CallError reports that a call has failed or was cancelled. */
export class CallError extends Error {
  override readonly name = 'CallError';

  constructor(
    /** Undefined for calls from a durable task, because the SDK doesn't report the ID there. */
    readonly runId: string | undefined,
    readonly status: 'FAILED' | 'CANCELLED',
    /** The error of the last attempt. */
    readonly reason: string,
  ) {
    super(`${runId ? `run ${runId}` : 'the run'} ${status === 'FAILED' ? `failed: ${reason}` : 'was cancelled'}`);
  }
}

/** AsJson is the type that a value has after it was sent as JSON. For example, a Date becomes a string. */
type AsJson<T> = T extends { toJSON(): infer J } ? J : T extends object ? { [K in keyof T]: AsJson<T[K]> } : T;

// biome-ignore lint/suspicious/noConfusingVoidType: methods without a result return void
type Result<T> = unknown extends T ? T : T extends undefined | void ? null : AsJson<T>;

/** Caller has the methods of the class T. `method(argument)` waits for the result, and `method.start` doesn't. */
export type Caller<T> = {
  readonly [K in MethodName<T>]: T[K] extends (...args: infer A) => infer R
    ? ((...args: A) => Promise<Result<Awaited<R>>>) & { start(...args: A): Promise<Call<Result<Awaited<R>>>> }
    : never;
};

/** Request is a call whose key, argument and options have been checked. */
export interface Request extends CallOptions {
  readonly definition: Definition;
  readonly method: Method;
  readonly key: string;
  readonly input: unknown;
}

/** Backend executes calls: in a cluster, or in the process of a test. */
export interface Backend {
  start(request: Request): Promise<Call<unknown>>;
  call(request: Request): Promise<unknown>;
}

const callRules: Record<keyof CallOptions, Rule> = {
  release: aBoolean,
  metadata: {
    allowed: 'an object with strings',
    accepts: (value) => isObject(value) && Object.values(value).every((item) => typeof item === 'string'),
  },
  signal: { allowed: 'an AbortSignal', accepts: (value) => value instanceof AbortSignal },
};

/** checkKey returns a key as text. It throws a TypeError for a key that the cluster would refuse. */
export function checkKey(definition: Definition, key: unknown): string {
  const text = Number.isSafeInteger(key) ? String(key) : key;
  if (typeof text === 'string' && /^\P{Cs}+$/u.test(text) && !text.includes('\0') && Buffer.byteLength(text) <= 256)
    return text;
  throw invalid(definition.title, 'key', key, 'a whole number, or a text of 1 to 256 bytes without NUL');
}

/** createCaller returns the caller for a key. It asks for the backend at each call, because tests replace it. */
export function createCaller<T>(
  definition: Definition,
  givenKey: unknown,
  options: CallOptions,
  backend: () => Backend,
): Caller<T> {
  const key = checkKey(definition, givenKey);
  checkOptions(definition.title, options, callRules);

  const entries = definition.methods.map((method) => {
    const refuseOwnKey = () => {
      if (!isInsideKey(definition, key)) return;
      throw new Error(
        `the key ${show(key)} can't wait for its own method ${method.title}, because its calls run one at a time; ` +
          `use this.${method.name}(), or ${method.name}.start() without waiting for the result`,
      );
    };
    const request = ([argument, ...more]: unknown[]): Request => {
      if (more.length > 0) throw new TypeError(`${method.title} accepts one argument, but got ${more.length + 1}`);
      options.signal?.throwIfAborted();
      const input = argument === undefined ? undefined : copyAsJson(argument, `the argument of ${method.title}`);
      return { ...options, definition, method, key, input };
    };
    const call = async (...args: unknown[]) => {
      refuseOwnKey();
      return backend().call(request(args));
    };
    // A method may start a call of its own key, as long as it doesn't wait for it.
    const start = async (...args: unknown[]): Promise<Call<unknown>> => {
      const started = await backend().start(request(args));
      return {
        runId: started.runId,
        cancel: () => started.cancel(),
        async result() {
          refuseOwnKey();
          return started.result();
        },
        async *[Symbol.asyncIterator]() {
          refuseOwnKey();
          yield* started;
        },
      };
    };
    return [method.name, Object.assign(call, { start })];
  });
  return Object.fromEntries(entries);
}
