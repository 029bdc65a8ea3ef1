import { AsyncLocalStorage, executionAsyncId, executionAsyncResource } from 'node:async_hooks';
import { randomInt } from 'node:crypto';
import { format } from 'node:util';
import type { Log } from './base/log.js';
import type { Context } from './base/sdk-types.js';
import { prefixInside } from './base/step-name.js';
import type { CallTimes } from './base/times.js';
import { type Definition, titleOf } from './definition.js';
import { NonRetryableError } from './errors.js';
import type { SharedState } from './state/copy.js';
import type { KeyState, LoadedState } from './state/key-state.js';
import { maxStepStreamedBytes } from './state/limits.js';
import type { StepGuard } from './state/step-guard.js';
import type {
  Commit,
  LoadChildKeysResponse,
  LoadItemsRequest,
  LoadItemsResponse,
  LoadStepsResponse,
  MethodStep,
  PutNoteResponse,
  PutStepResponse,
  StepName,
} from './wire/generated.js';

export function throwIfAborted(task: Task): void {
  if (task.isAborted !== false) task.signal.throwIfAborted();
}

/** FencedKey is a key with the fence of one stay at a worker. */
export interface FencedKey {
  readonly key: string;
  readonly fence: number;
}

/** Task is one attempt of a call or of a free run. Workers and tests without a cluster implement it. */
export interface Task extends FencedKey {
  readonly runId: string;
  /** The ID that all tries of a timer share, or the ID of the failed call that this call continues. Other calls lack it. */
  readonly callId?: string | undefined;
  readonly isTimer?: boolean;
  readonly signal: AbortSignal;
  /** Like `signal.aborted`. A real worker creates the signal only at its first use, because that is slow in Node.js 20. */
  readonly isAborted?: boolean;
  /** The user in the ticket that has started the call. */
  readonly user?: string | undefined;
  /** The SDK's context. It is missing in tests without a cluster, and in a save without a free run. */
  readonly context?: Context<unknown> | undefined;
  /** Only the attempts of a real worker have times, and store log lines. */
  readonly times?: CallTimes;
  log?(level: string, line: string): void;
  /** With isJson, the text is the JSON of a value. */
  stream(text: string, isJson?: boolean): Promise<void>;
  /** Discards all further text of the attempt, and tells its readers. Only calls need it. */
  dropText?(): void;
  /** Fails the attempt with this error, and aborts its signal, unless it is aborted. Only shared calls need it. */
  interrupt?(reason: Error): void;
  /** Throws if the cluster would fail the call after all, because of its output or its text. */
  checkCompletion?(output: unknown): Promise<void>;
  /** Returns a higher fence for the key. Only calls need it. */
  renewFence?(fence: number): Promise<number>;
  /** Only the calls of stored classes have it. */
  readonly store?: TaskStore | undefined;
  /** The version of the state when a free run of a stored class was assigned. */
  readonly freedVersion?: string | undefined;
  /** Only calls have it. */
  readonly steps?: StepStore;
  /** True if earlier attempts had stored steps when this one was assigned. */
  readonly hasSteps?: boolean;
  /** True if the attempt could find earlier calls of other keys when it was assigned. */
  readonly hasChildren?: boolean;
  /** The JSON of the key's note when the task was assigned. See putNote. */
  readonly note?: string | undefined;
  /** Only calls and free runs have it. */
  readonly items?: ItemStore;
  /** Only calls have it. */
  readonly folders?: FolderStore;
  /**
   * Only the calls of a real worker have it. It asks the cluster for an amount in thousandths. If the key has left the
   * worker, it cancels all calls with this fence, and rejects.
   */
  claimResource?(fence: number, amount: number): Promise<void>;
  /** Only calls have it. The caller must close the result. */
  openPorts?(request: PortRequest): OpenPorts;
  /** Wraps each method, hook and function of a step. A handle enters the same scope again. */
  enter?<T>(scope: ChildCounter, fn: () => T): T;
}

/** ChildCounter numbers the child runs of a method, hook or step. The adapter for the published SDK replaces its members. */
export interface ChildCounter {
  takeChildIndex: () => number;
  onEnd: () => void;
}

/** ChildCounts has what the next execution of a step must know about the children of its earlier executions. */
export interface ChildCounts {
  /** The child runs of all executions together. */
  children: number;
  /**
   * How many equal calls the next execution skips, by the hash of their target and argument. These are the calls of shared
   * methods, and in an error of release 0.4.0 all calls.
   */
  readonly calls: Map<string, number>;
  /** The runs of the failed calls that the next execution continues. */
  readonly failedRuns: Set<string>;
}

export const stepStatuses = {
  started: 1,
  done: 2,
  failed: 3,
  raised: 4,
  unstorable: 5,
  cancelled: 6,
  callFailed: 7,
  callRetried: 8,
} as const;

/** StepPage selects the stored steps after an earlier page, or none. */
export interface StepPage {
  readonly after?: number;
  readonly onlyCheck?: boolean;
}

/** StepStore gives an attempt the stored steps of its call, and its earlier calls of other keys. */
export interface StepStore {
  /** The nodes' setting max-message, which limits the request of put. */
  readonly maxRequestBytes: number;
  load(page: StepPage): Promise<LoadStepsResponse>;
  loadChildren(after: string): Promise<LoadChildKeysResponse>;
  put(step: MethodStep): Promise<PutStepResponse>;
  /** Stores a result although the attempt's signal has aborted, and gives up after limitMs. */
  putLate(step: MethodStep, limitMs: number): Promise<void>;
  reportUnused(steps: StepName[]): Promise<void>;
  putNote(json: string): Promise<PutNoteResponse>;
  /** Aborts the attempt's signal, after an answer has said that the attempt is over. */
  cancelAttempt(): void;
}

export type ItemRequest = Pick<LoadItemsRequest, 'list' | 'generation' | 'start' | 'limit'>;

/** ItemStore loads the committed items of the stored lists of an attempt's key. */
export interface ItemStore extends Pick<StepStore, 'cancelAttempt'> {
  load(request: ItemRequest): Promise<LoadItemsResponse>;
}

/** FolderStore gives a call the folder of its key. */
export interface FolderStore extends Pick<StepStore, 'cancelAttempt'> {
  /** Waits for the lock until the attempt's signal aborts. Returns undefined if the worker no longer holds the key. */
  open(fence: number, onLost: () => void): Promise<LockedFolder | undefined>;
}

/** LockedFolder is the folder of a key, from its opening until close. */
export interface LockedFolder {
  /** The companion's ID of the folder. */
  readonly id?: number;
  readonly path: string;
  readonly isNew: boolean;
  /** True if another process has locked the folder while the companion restarted. */
  readonly isLost: boolean;
  /** Makes a new folder the key's folder. Returns false if the worker no longer holds the key. */
  markLoaded(): Promise<boolean>;
  /** Unlocks the folder, and discards a new one that wasn't marked. */
  close(): void;
}

export interface PortSpec {
  readonly name: string;
  readonly graceMs: number;
  readonly address: 'local' | 'public';
}

/** PortRequest describes the ports of a new instance. */
export interface PortRequest {
  readonly fence: number;
  /** The processes keep this folder locked until they have ended. */
  readonly folder: LockedFolder | undefined;
  readonly ports: readonly PortSpec[];
  /** Is called if a restarted companion can't reserve the same numbers. */
  onLost(): void;
}

/** Command is a process to start. `cwd` is absolute, and `env` lacks only PORT. */
export interface Command {
  readonly arguments: readonly string[];
  readonly cwd: string;
  readonly env: Readonly<Record<string, string>>;
}

/** OpenPorts has the numbers and the processes of one instance, in the companion or in a fake cluster. */
export interface OpenPorts {
  /** By the name of the port. */
  readonly numbers: Promise<Record<string, number>>;
  /** True once a process has ended whose start `load` has awaited. */
  hasLostServer(): boolean;
  /** With wait, it resolves when the process listens. If a signal aborts before that, it ends the process, and rejects. */
  start(name: string, command: Command, wait: boolean, signals: readonly AbortSignal[]): Promise<void>;
  /** Returns the latest lines of a port's processes, after a short wait for a process that is starting. */
  readOutput(name: string): Promise<string>;
  /** Lets the next request start a failed server without a pause, because a method may have repaired it. */
  noteCallEnd(): void;
  /** Lets requests in. */
  admit(): Promise<void>;
  /** Refuses new connections, and cuts those that are still open after their port's grace or after timeoutMs. */
  drain(timeoutMs: number): Promise<void>;
  /** Waits until all processes have ended, and frees the numbers. It never rejects. */
  close(): Promise<void>;
}

/** TaskStore gives a call the stored state of its key. */
export interface TaskStore {
  /** The version of the state when the task was assigned. */
  readonly version: string;
  /** The cursor for watchers that belongs to this version. */
  readonly cursor: string;
  /** True if the key leaves the worker after this call, so that an instance without hooks can be dropped at once. */
  readonly isLastCall?: boolean;
  /** Returns the state with this version, if it came with the assignment. */
  readSent?(): LoadedState | undefined;
  /** Returns the current state. */
  load(): Promise<LoadedState>;
  /** Adds a commit to the completion. The result resolves when the cluster has applied or ignored it. */
  attach(commit: Commit): Promise<void>;
}

/** storeOf returns the store of a call of a stored class. */
export function storeOf({ store }: Task, { title }: Definition): TaskStore {
  if (store) return store;
  throw new NonRetryableError(`${title} is stored, but the task has no version of its state`);
}

/** maxWarnings limits the warnings of one scope, because a loop can use any number of step names. */
const maxWarnings = 20;

/** Scope is one execution of a method or hook. Promises and timers that it starts inherit the scope, and can outlive it. */
export class Scope implements ChildCounter {
  hasEnded = false;
  /** True if the method or hook has returned without an error. */
  hasReturned = false;
  /** The attempt that gets the log lines. During close, it is the attempt that closes the instance, if any. */
  owner: Task | undefined;
  /** The state of a stored class, except in a shared method. */
  state: KeyState | undefined;
  /** In save and close, the version of the key's state, if the cluster has named it. */
  storedVersion: string | undefined;
  takeChildIndex: () => number;
  onEnd: () => void = () => {};
  /** The number of steps with atMostOnce that the method has asked for, with inner steps. */
  atMostOnceSteps = 0;
  /** Runs before the start of such a step is stored. If it rejects, the step throws that error, and doesn't begin. */
  beforeAtMostOnce: (() => Promise<void>) | undefined;
  /** Runs after the method has returned, while steps can still be stored. It must not reject. */
  afterReturn: (() => Promise<void>) | undefined;
  /** The error with which the attempt fails, even if the method catches it. See `refuse`. */
  refusal: { readonly error: unknown } | undefined;
  #warned: Set<string> | undefined;

  constructor(
    readonly definition: Definition,
    private readonly log: Pick<Log, 'warn'>,
    readonly key: string,
    /** Undefined during close. */
    readonly task: Task | undefined,
    readonly isHook: boolean,
    /** Set for a shared method: the binding of its instance, and in a stored class its own state. */
    readonly shared?: { readonly binding: object; readonly state: SharedState | undefined },
  ) {
    // The cluster recognizes a child run by its number, and only some attempts run a hook. With shared numbers, the
    // method would get the children of load in the next attempt.
    let next = isHook ? randomInt(2 ** 20, 2 ** 30) : 0;
    this.takeChildIndex = () => next++;
    this.owner = task;
  }

  /** True if the method or hook has ended with an error, or has ended and its attempt was cancelled. */
  get hasFailed(): boolean {
    return this.hasEnded && (!this.hasReturned || !!this.task?.signal.aborted);
  }

  run<T>(fn: () => T): T {
    return storage.run(this, () => (this.task?.enter ? this.task.enter(this, fn) : fn()));
  }

  /** warn writes to the worker's log, and until the end of the scope also to the call's log. */
  warn(message: string): void {
    this.warnLocally(message);
    if (!this.hasEnded) this.owner?.log?.('WARN', message);
  }

  /** warnLocally writes only to the worker's log. */
  warnLocally(message: string): void {
    this.log.warn(`${titleOf(this.definition, this.key)}, run ${this.task?.runId}: ${message}`);
  }

  /** warnOnce is like warn, but writes only the first warning about each topic. */
  warnOnce(topic: string, message: string): void {
    this.#warned ??= new Set();
    if (this.#warned.has(topic) || this.#warned.size >= maxWarnings) return;
    this.#warned.add(topic);
    this.warn(message);
  }

  end(): void {
    this.hasEnded = true;
    this.onEnd();
  }
}

/** StepScope is one execution of a step's function. Promises and timers that it starts inherit the scope, and can outlive it. */
export class StepScope implements ChildCounter {
  hasEnded = false;
  /** True if the function has ended with an error. */
  hasFailed = false;
  /** True if this execution or an earlier execution in the attempt has taken an inner step. */
  hasInnerSteps = false;
  /**
   * An error of the library that a later attempt wouldn't get, such as a refusal, or the attempt's cancellation in an inner
   * step or a call. The step throws it even if its function catches it, and stores nothing.
   */
  stoppedBy: { readonly error: unknown } | undefined;
  /** True if this execution has stored or replayed an error of an inner step that isn't kept, at any depth. */
  hasInnerErrors = false;
  /** The JSON of the streamed chunks, and the size of a list with all of them. */
  readonly chunks: string[] = [];
  streamedBytes = 1;
  /** True if further chunks have followed, which were dropped at a limit. */
  lacksChunks = false;
  /** The stored name, and the start of the stored names of the inner steps. */
  readonly name: string;
  readonly innerPrefix: string;
  readonly count: number;
  /** This execution, and then the executions of its outer steps. */
  readonly chain: readonly StepScope[];
  /** The start of the step's own range of child indexes. So a skipped step doesn't shift the method's child indexes. */
  readonly #firstChildIndex: number;
  takeChildIndex: () => number;
  onEnd: () => void = () => {};
  /** The number of inner steps with atMostOnce that this execution has asked for, at any depth. */
  atMostOnceSteps = 0;
  /** Runs before the start of such a step is stored. If it rejects, the step throws that error, and doesn't begin. */
  beforeAtMostOnce: (() => Promise<void>) | undefined;
  /** Runs after the function has returned, while inner steps can still be stored. It must not reject. */
  afterReturn: (() => Promise<void>) | undefined;

  constructor(
    readonly scope: Scope,
    readonly outer: StepScope | undefined,
    step: StepName,
    readonly id: string,
    /** The same object in all executions of this step in one attempt. */
    readonly counts: ChildCounts,
    /** Finds the step's changes in the state. It is undefined if the class isn't stored. */
    readonly guard: StepGuard | undefined,
  ) {
    this.name = step.name;
    this.count = step.count;
    this.innerPrefix = prefixInside(step);
    this.chain = [this, ...(outer?.chain ?? [])];
    this.#firstChildIndex = 2 ** 30 + (Number.parseInt(id.slice(0, 8), 16) % 2 ** 29);
    let next = this.#firstChildIndex + counts.children;
    this.takeChildIndex = () => next++;
  }

  run<T>(fn: () => T): T {
    const { task } = this.scope;
    return storage.run(this, () => (task?.enter ? task.enter(this, fn) : fn()));
  }

  noteInnerError(): void {
    for (const step of this.chain) step.hasInnerErrors = true;
  }

  /** recordChunk adds a chunk to this step and to its outer steps. */
  recordChunk(text: string, isJson: boolean): void {
    const json = isJson ? text : JSON.stringify(text);
    const bytes = Buffer.byteLength(json) + 1;
    for (const step of this.chain) {
      step.lacksChunks ||= step.streamedBytes + bytes > maxStepStreamedBytes;
      if (step.lacksChunks) continue;
      step.chunks.push(json);
      step.streamedBytes += bytes;
    }
  }

  end(): void {
    this.counts.children = this.takeChildIndex() - this.#firstChildIndex;
    this.hasEnded = true;
    this.onEnd();
  }
}

/** A string names a user's code that is neither a method nor a hook. A second storage would slow down each promise. */
const storage = new AsyncLocalStorage<Scope | StepScope | string>();

/**
 * currentPlace returns the step, method or hook that the calling code belongs to. It skips steps that have ended, because
 * timers, listeners and queues keep their context, and also run the method's own work in it.
 */
function currentPlace(): Scope | StepScope | undefined {
  return currentStep() ?? currentScope();
}

/**
 * placeOfSteps is like currentPlace, but doesn't skip an ended step that has taken inner steps, or a timer or promise of a
 * failed step. A late step can't begin there, because the function's next execution would take it again with another ID.
 */
export function placeOfSteps(): Scope | StepScope | undefined {
  const origin = storage.getStore();
  const owns = (step: StepScope) => !step.hasEnded || step.hasInnerSteps || (step.hasFailed && isTimerOrPromise());
  const owner = origin instanceof StepScope && origin.chain.find(owns);
  return owner || currentScope();
}

export function currentScope(): Scope | undefined {
  const origin = storage.getStore();
  if (origin instanceof StepScope) return origin.scope;
  return typeof origin === 'string' ? undefined : origin;
}

/** currentStep returns the innermost step whose unfinished function the calling code is part of. */
export function currentStep(): StepScope | undefined {
  const origin = storage.getStore();
  return origin instanceof StepScope ? origin.chain.find((step) => !step.hasEnded) : undefined;
}

/** outlivedStep returns the step whose function has ended, if the calling code is a timer or a promise of that function. */
export function outlivedStep(): StepScope | undefined {
  const origin = storage.getStore();
  return origin instanceof StepScope && origin.hasEnded && isTimerOrPromise() ? origin : undefined;
}

/** outlivedFailure returns the method or step that has failed and ended, if the calling code is one of its timers or promises. */
export function outlivedFailure(): Scope | StepScope | undefined {
  const scope = currentScope();
  if (scope?.hasFailed && !scope.isHook && isTimerOrPromise()) return scope;
  return outlivedStep()?.chain.find((step) => step.hasEnded && step.hasFailed);
}

/** withOrigin calls a user's code, and names it for currentOrigin. A current scope stays in effect. */
export function withOrigin<T>(name: string, fn: () => T): T {
  return storage.run(currentPlace() ?? name, fn);
}

/** currentOrigin names the key or schema whose code has started the calling code, if there is one. */
export function currentOrigin(): string | undefined {
  const scope = currentScope();
  return scope ? titleOf(scope.definition, scope.key) : (storage.getStore() as string | undefined);
}

/** sharedScopeOf returns the current scope if it belongs to an unfinished shared method of the instance with this binding. */
export function sharedScopeOf(binding: object): Scope | undefined {
  const scope = currentScope();
  return scope?.shared?.binding === binding && !scope.hasEnded ? scope : undefined;
}

/** outsideOfScopes calls fn as if no method had started it. */
export function outsideOfScopes<T>(fn: () => T): T {
  return storage.run(undefined as never, fn);
}

/**
 * isLateWork reports whether the calling code is a timer or a promise of a method of this key that has returned. The
 * work of a hook belongs to the instance, and not to one call.
 */
export function isLateWork(instance: object, key: string): boolean {
  const scope = currentScope();
  if (!scope?.hasEnded || scope.isHook || scope.key !== key || !(instance instanceof scope.definition.type))
    return false;
  return isTimerOrPromise();
}

/**
 * isTimerOrPromise is false in a callback of a socket or a process. Such a callback has the scope that opened its source,
 * even if other code has registered it.
 */
function isTimerOrPromise(): boolean {
  return (
    executionAsyncId() === 0 || ['Promise', 'Timeout', 'Immediate'].includes(executionAsyncResource().constructor?.name)
  );
}

/** isInsideKey reports whether the calling code is part of an unfinished method or hook of this key. */
export function isInsideKey(definition: Definition, key: string): boolean {
  const scope = currentScope();
  return scope?.definition === definition && scope.key === key && !scope.hasEnded;
}

function writer(level: 'debug' | 'info' | 'warn' | 'error'): (...values: unknown[]) => void {
  return (...values) => {
    const line = format(...values);
    console[level]('%s', line);
    const scope = currentScope();
    if (scope && !scope.hasEnded) scope.owner?.log?.(level.toUpperCase(), line);
  };
}

/**
 * log prints a line as `console` does. In a running method or hook, it also stores the line with the run, where
 * `limpet key logs` and the dashboard show it. It doesn't wait for the cluster.
 */
export const log = { debug: writer('debug'), info: writer('info'), warn: writer('warn'), error: writer('error') };
