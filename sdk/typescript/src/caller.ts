import { createHash } from 'node:crypto';
import {
  aBoolean,
  aSignal,
  aWholeNumber,
  checkOptions,
  invalid,
  isObject,
  isText,
  type Rule,
  show,
} from './base/options.js';
import { showStep } from './base/step-name.js';
import type { Chunk } from './base/values.js';
import { decodeCall, type UnfinishedCall } from './call-list.js';
import type { MethodName } from './declare.js';
import { type Definition, encodeArgument, type Method, titleOf } from './definition.js';
import { NonRetryableError } from './errors.js';
import { type ItemRange, type ListPage, type ReadListOptions, readListPage } from './list-page.js';
import type { PortName } from './port.js';
import { isInsideKey, outlivedFailure, type Scope, StepScope } from './scope.js';
import type { JsonItem } from './state/json-item.js';
import type { VersionedFields } from './state/state-type.js';
import type { Stateful } from './stateful.js';
import type { StateOf, Stored } from './stored.js';
import type { ItemOf, ListName } from './stored-list.js';
import {
  checkTicket,
  checkUrl,
  type TicketOptions,
  type TicketRequest,
  type UrlOptions,
  type UrlRequest,
} from './tickets.js';
import { type ItemSink, type Updates, type WatchOptions, type WatchRequest, watchKey } from './watch.js';
import type { UnfinishedCall as SentCall } from './wire/generated.js';

// The side of the caller: `Chat.key('k').say(...)`, and the other members of a declared class. A Backend executes them.

/** StatefulClass is a class that an app has declared. */
export interface StatefulClass<T extends Stateful> {
  readonly name: string;
  /** Returns an object with the methods of the class. They call the instance of the key, at whichever worker has it. */
  key(key: string | number, options?: CallOptions): Caller<T>;
  /** Returns the calls of a key that run or wait, oldest first, with shared calls and those of timers. It needs no worker. */
  listCalls(key: string | number): Promise<UnfinishedCall[]>;
  /** Returns a ticket, with which a browser can reach this key at the port for browsers. It needs no worker. */
  createTicket(key: string | number, options: TicketOptions<MethodName<T>, PortName<T>>): Promise<string>;
  /**
   * Returns the address at which a browser opens one port of this key as a page. It contains a ticket, so give it only to
   * that user. It needs no worker: the first request loads the key.
   */
  createUrl(key: string | number, port: PortName<T>, options: UrlOptions): Promise<string>;
}

/** StoredClass is a stored class that an app has declared. Reading its keys needs no worker. */
export interface StoredClass<T extends Stored<object>> extends StatefulClass<T> {
  /**
   * Returns the state after all completed calls of a key, or undefined if the key has no stored data. Throws a
   * StateError if the state doesn't fit its type.
   */
  readState(key: string | number): Promise<StateOf<T> | undefined>;
  /** With `orJson`, an item that doesn't fit its type comes as a JsonItem. */
  readList<Name extends ListName<T>>(
    key: string | number,
    name: Name,
    options: ReadListOptions & { orJson: boolean },
  ): Promise<ListPage<ItemOf<T[Name]> | JsonItem>>;
  /**
   * Returns a page of a stored list after all completed calls. A missing key or list yields an empty page. Throws a
   * StateError if an item doesn't fit its type.
   */
  readList<Name extends ListName<T>>(
    key: string | number,
    name: Name,
    options?: ReadListOptions,
  ): Promise<ListPage<ItemOf<T[Name]>>>;
  /** Returns stored keys, ordered by their bytes. */
  listKeys(options?: ListOptions): Promise<string[]>;
  /**
   * Deletes the state, the lists, the timers and the events of a key, even if the state doesn't fit its type. Returns
   * whether the key had stored data. It needs the permission of `limpet key delete`. For its own key, a method uses
   * `destroy`.
   */
  deleteKey(key: string | number): Promise<boolean>;
  /**
   * Returns the updates of a key. It resolves when their position is fixed, so they include the events of all later
   * calls. The stream reconnects by itself. It throws a ClusterError for a refusal, and after two minutes in which no
   * node has answered or has had room for another watcher.
   */
  watch(key: string | number, options?: WatchOptions): Promise<Updates>;
}

export interface ListOptions {
  /** Selects the keys that begin with this text. */
  prefix?: string | undefined;
  /** The last key of the previous page. */
  after?: string | undefined;
  /** The maximum number of keys, up to 1000. The default is 100. */
  limit?: number | undefined;
}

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

export interface AttachOptions {
  /** Leaves out the text of the attempts that have already ended. A later attempt still begins with `restart`. */
  latestAttempt?: boolean | undefined;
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

type Json = string | number | boolean | null | undefined | (JsonContainer & { toJSON?: never });
type JsonContainer = readonly Json[] | { readonly [name: string]: Json };

/** AsJson is the type that a value has after it was sent as JSON. For example, a Date becomes a string. */
// Without the case Json, the compiler gives up on recursive types such as the AI SDK's UIMessage.
type AsJson<T> = T extends Uint8Array | Json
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
        attach(runId: string, options?: AttachOptions): Promise<Call<Result<Awaited<R>>>>;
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

/** Parent is the task whose child a call is. */
export interface Parent {
  readonly runId: string;
  readonly taskRunId: string;
  /** Stays the same during one execution of the task, method, hook or step. */
  readonly execution: object;
  readonly isHook: boolean;
  /** Missing for a task of the SDK. */
  readonly scope?: Scope;
  readonly signal: AbortSignal | undefined;
  takeChildIndex(): number;
}

/** Backend executes calls: in a cluster, or in the process of a test. */
export interface Backend {
  start(request: Request): Promise<Call<unknown>>;
  call(request: Request): Promise<unknown>;
  attach(runId: string, address: Address, latestAttempt: boolean): Promise<Call<unknown>>;
  listCalls(definition: Definition, key: string): Promise<SentCall[]>;
  /** Returns the stored fields of a key, or undefined if it has no state, lists or timers. */
  readState(definition: Definition, key: string): Promise<VersionedFields | undefined>;
  /** Returns the JSON of items. The page can end early. */
  readList(definition: Definition, key: string, range: ItemRange): Promise<ListPage<string>>;
  listKeys(definition: Definition, page: Page): Promise<string[]>;
  /** Returns whether the key had state, lists or timers. */
  deleteKey(definition: Definition, key: string): Promise<boolean>;
  /** Passes the items of a key to the sink, until the sink's signal aborts or the backend gives up. */
  watch(request: WatchRequest, sink: ItemSink): Promise<void>;
  createTicket(definition: Definition, request: TicketRequest): Promise<string>;
  createUrl(definition: Definition, request: UrlRequest): Promise<string>;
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

const aPartOfAKey: Rule = {
  allowed: 'a text of up to 256 bytes without NUL',
  accepts: (value) => value === '' || isText(value, 256),
};

const listRules = { prefix: aPartOfAKey, after: aPartOfAKey, limit: aWholeNumber(1, 1000) };

/** createClass returns the result of `App.stateful`. It asks for the backend at each call, because tests replace it. */
export function createClass<T extends Stateful>(definition: Definition, backend: () => Backend): StatefulClass<T> {
  const { name, title, stateType } = definition;
  const declared: StatefulClass<T> = {
    name,
    key: (key, callOptions = {}) => createCaller(definition, key, callOptions, backend),
    async listCalls(key) {
      const calls = await backend().listCalls(definition, checkKey(definition, key));
      return calls.map((call) => decodeCall(definition, call));
    },
    async createTicket(key, ticketOptions) {
      const request = checkTicket(definition, checkKey(definition, key), ticketOptions);
      return backend().createTicket(definition, request);
    },
    async createUrl(key, port, urlOptions) {
      const request = checkUrl(definition, checkKey(definition, key), port, urlOptions);
      return backend().createUrl(definition, request);
    },
  };
  if (!stateType) return declared;
  return Object.assign(declared, {
    async readState(givenKey: unknown) {
      const key = checkKey(definition, givenKey);
      const stored = await backend().readState(definition, key);
      return stored && stateType.createState(stateType.readKey(titleOf(definition, key), stored));
    },
    async readList(givenKey: unknown, list: string, readOptions: ReadListOptions = {}) {
      const key = checkKey(definition, givenKey);
      return readListPage(definition, key, list, readOptions, (range) => backend().readList(definition, key, range));
    },
    async listKeys(listOptions: ListOptions = {}) {
      checkOptions(`listKeys of ${title}`, listOptions, listRules);
      const { prefix = '', after = '', limit = 100 } = listOptions;
      return backend().listKeys(definition, { prefix, after, limit });
    },
    async deleteKey(givenKey: unknown) {
      const key = checkKey(definition, givenKey);
      if (isInsideKey(definition, key)) {
        throw new Error(
          `${title} ${show(key)} can't delete its own key, because its call would start again; use this.destroy()`,
        );
      }
      return backend().deleteKey(definition, key);
    },
    async watch(key: unknown, watchOptions: WatchOptions = {}) {
      return watchKey(definition, checkKey(definition, key), watchOptions, (request, sink) =>
        backend().watch(request, sink),
      );
    },
  });
}

/** checkKey returns a key as text. It throws a TypeError for a key that the cluster would refuse. */
export function checkKey(definition: Definition, key: unknown): string {
  const text = Number.isSafeInteger(key) ? String(key) : key;
  if (isText(text, 256)) return text;
  throw invalid(definition.title, 'key', key, 'a whole number, or a text of 1 to 256 bytes without NUL');
}

/** createCaller returns the caller for a key. */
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
      const input = encodeArgument(method, args);
      signal?.throwIfAborted();
      throwIfBranchOfFailure(method);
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
    const attach = async (runId: unknown, given: AttachOptions = {}) => {
      if (typeof runId !== 'string' || !/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(runId)) {
        throw invalid(method.title, 'runId', runId, 'the ID of a run, which is a UUID');
      }
      // In ids.map(chat.say.attach), the second argument is an index.
      const attachOptions = typeof given === 'number' ? {} : given;
      checkOptions(`attach of ${method.title}`, attachOptions, { latestAttempt: aBoolean });
      return guard(await backend().attach(runId.toLowerCase(), address, attachOptions.latestAttempt ?? false));
    };
    return [method.name, Object.assign(call, { start, attach })];
  });
  return Object.fromEntries(entries);
}

/** throwIfBranchOfFailure ends a branch that has outlived a failed method or step, because their retry makes its calls again. */
function throwIfBranchOfFailure({ title, shared }: Method): void {
  const failed = shared ? undefined : outlivedFailure();
  if (!failed) return;
  const owner = failed instanceof StepScope ? `the step ${showStep(failed.name)}` : 'a method';
  throw new NonRetryableError(
    `the call of ${title} has outlived ${owner}, which has failed or was cancelled, so a retry could repeat the call. ` +
      'Wait for all branches with Promise.allSettled, start lasting background work in load, and in the job of a ' +
      'shared queue use the handle from currentCall(), as in call.run(() => wallet.charge(900))',
  );
}

const callCounts = new WeakMap<object, Map<string, number>>();

/**
 * nextChildKey identifies a call among the children of a task, so that a retry of the task gets the same run for the
 * same call. The key must stay the same in all releases, because an attempt can be repeated after an upgrade. So it
 * depends on the order of an object's members, and nodes recognize a call that differs only in that order.
 * Calls in hooks don't use it: each `load` must read the store again, and each `save` must write again.
 * A step counts its own calls, and their keys begin with its ID. Each execution counts from the start, so a retry finds the
 * calls of the earlier executions. Calls of shared methods only read, so their count goes on, and a step can poll.
 */
export function nextChildKey(execution: object, request: Request): string {
  const { definition, method, key, input, idempotencyKey } = request;
  const hashOf = (argument: unknown) =>
    createHash('sha256')
      .update(JSON.stringify([definition.name, method.name, key, argument]) + (idempotencyKey ?? ''))
      .digest('base64url');
  const step = execution instanceof StepScope ? execution : undefined;
  // Two such calls of one attempt need different numbers, or a node could give the first one the key of the second.
  const sorted = hashOf(sortMembers(input));
  const counts = callCounts.get(execution) ?? new Map<string, number>();
  const count = (counts.get(sorted) ?? step?.counts.calls.get(sorted) ?? 0) + 1;
  callCounts.set(execution, counts.set(sorted, count));
  if (method.shared) step?.counts.calls.set(sorted, count);
  return step ? `${step.id}-${count - 1}-${hashOf(input)}` : `${hashOf(input)}-${count}`;
}

export function sortMembers(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(sortMembers);
  if (!isObject(value)) return value;
  const names = Object.keys(value).sort();
  return Object.fromEntries(names.map((name) => [name, sortMembers(value[name])]));
}
