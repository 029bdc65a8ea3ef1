import { createHash } from 'node:crypto';
import { setImmediate as yieldToLoop } from 'node:timers/promises';
import type { Log } from '../base/log.js';
import { aBoolean, checkOptions, invalid, isText, show } from '../base/options.js';
import { addNote } from '../base/stack.js';
import { untilAborted, within } from '../base/waiting.js';
import { codes, isError, messageOf, NonRetryableError, StateError, StepInterrupted } from '../errors.js';
import { currentPlace, currentStep, type Scope, StepScope, type StepStore, stepStatuses, type Task } from '../scope.js';
import { decodeExactly, encodeExactly, splitJson } from '../state/json.js';
import { maxStepStreamedBytes, maxSteps, maxStepValueBytes } from '../state/limits.js';
import { StepGuard } from '../state/step-guard.js';
import { streamEncoded } from '../stateful.js';
import type { MethodStep } from '../wire/generated.js';
import { decodeError, encodeError } from './step-errors.js';

export interface StepOptions {
  /**
   * Never runs the function twice. If its worker has died before the outcome was stored, the step throws StepInterrupted.
   * If the function has thrown an error, later attempts get that error. If the method fails while the step runs, the
   * attempt waits up to 10 seconds for the step.
   */
  atMostOnce?: boolean | undefined;
}

// biome-ignore lint/suspicious/noConfusingVoidType: functions without a result return void
export type StepResult<T> = unknown extends T ? T : T extends undefined | void ? null : T;

/** A function starts only if the cluster has confirmed the attempt in answer to a request that is at most this old. */
const confirmedMs = 500;
/** A failed method waits this long for its running steps with the option atMostOnce. */
const graceMs = 10_000;

const stepRules = { atMostOnce: aBoolean };
const stepsOfScopes = new WeakMap<Scope, Steps>();
const tasksWithCancelledSteps = new WeakSet<Task>();

/**
 * step runs a function, stores its result with the current call, and returns the stored value. Once it has returned, the
 * function never runs again for this call: later attempts get the same value. An error isn't stored.
 *
 * Steps are found by name, and a name that is used again is counted. In a loop over different things, put their IDs into
 * the names. The result must be a value that stored state accepts, and undefined becomes null. The function can stream and
 * call other keys. It gets a copy from `this.state`, and must not change the state, set timers or publish.
 */
export function step<T>(name: string, fn: () => T, options?: StepOptions): Promise<StepResult<Awaited<T>>> {
  return takeStep(currentPlace(), name, fn, options, false) as Promise<StepResult<Awaited<T>>>;
}

/** takeStep takes a step for the code of a place. With passesId, fn gets an object with the step's ID. */
export function takeStep(
  place: Scope | StepScope | undefined,
  name: string,
  fn: (...args: never[]) => unknown,
  options: StepOptions | undefined,
  passesId: boolean,
): Promise<unknown> {
  let steps: Steps;
  try {
    if (!isText(name, 256)) throw invalid('step', 'name', name, 'a text of 1 to 256 bytes without NUL');
    if (typeof fn !== 'function') {
      const kind = (fn as unknown) instanceof Promise ? 'is a promise' : `has the type ${typeof fn}`;
      throw new TypeError(
        `${titleOfStep(name)} needs a function, but its second argument ${kind}; ` +
          `pass a function without calling it, as in step(${show(name)}, () => pay(order))`,
      );
    }
    if (options !== undefined) checkOptions(titleOfStep(name), options, stepRules);
    steps = stepsAt(place, name);
  } catch (error) {
    return Promise.reject(error);
  }
  const invoke = passesId ? () => fn({ id: stepId() } as never) : fn;
  const result: Promise<unknown> = steps
    .take(name, invoke, options?.atMostOnce ?? false)
    .catch(async (error: unknown) => {
      if (!steps.isOver && !steps.hasMethodFailed) throw error;
      if (steps.task.signal.aborted) tasksWithCancelledSteps.add(steps.task);
      result.catch(() => {}); // the method may never await this step
      await yieldToLoop(); // a loop that swallows the cancellation must not block the worker
      throw error;
    });
  return result;
}

/**
 * stepId returns a UUID for the running step, which is the same in each attempt. Pass it to another service as an
 * idempotency key. It throws outside of a step's function.
 */
export function stepId(): string {
  const running = currentStep();
  if (!running) throw new NonRetryableError('stepId is available only inside the function that is passed to step');
  return running.id;
}

/** hasCancelledStep reports whether a step has thrown the attempt's cancellation. Then the method's result doesn't count. */
export function hasCancelledStep(task: Task): boolean {
  return tasksWithCancelledSteps.has(task);
}

/** stepsOf returns the steps of a method's scope, or undefined if the method has taken no step. */
export function stepsOf(scope: Scope): Pick<Steps, 'waitAfterError' | 'warnIfRunning'> | undefined {
  return stepsOfScopes.get(scope);
}

function titleOfStep(name: string): string {
  return `the step ${show(name)}`;
}

function stepsAt(place: Scope | StepScope | undefined, name: string): Steps {
  const scope = place instanceof StepScope ? place.scope : place;
  const refuse = (problem: string) => new NonRetryableError(`${titleOfStep(name)} ${problem}`);
  if (!scope) throw refuse('is outside of a method; take steps only in the methods of a class');
  if (scope.isHook) throw refuse('is in a hook, or in work that a hook has started; take it in a method');
  if (scope.shared) throw refuse("is in a shared method; use a method that isn't shared");
  if (scope.hasEnded) throw refuse('is in work that has outlived its method; let the method await that work');
  if (place instanceof StepScope && !place.hasEnded) {
    throw refuse(`is inside ${titleOfStep(place.name)}; take both steps in the method, one after the other`);
  }
  let steps = stepsOfScopes.get(scope);
  if (!steps) {
    const task = scope.task as Task;
    steps = new Steps(scope, task, task.steps as StepStore);
    stepsOfScopes.set(scope, steps);
  }
  return steps;
}

/** Position is the next step of one name in an attempt. A stored outcome replaces it with the following position. */
interface Position {
  readonly name: string;
  readonly count: number;
  isTaken: boolean;
  /** The number of child runs that the function has started in this attempt. */
  children: number;
}

/**
 * Steps executes the steps of one attempt. It exists only from the attempt's first step on, which loads all stored steps.
 *
 *     stored step      the attempt
 *     none             runs the function, and stores DONE; with atMostOnce, it stores STARTED before, and FAILED for an error
 *     STARTED          throws StepInterrupted
 *     DONE or FAILED   streams the stored chunks, and returns the value or throws the error
 *
 * After each wait, it checks that the attempt and its method are still running. Otherwise, it starts no function, stores
 * nothing, and returns no value.
 */
class Steps {
  /** True once the method has thrown an error. Running steps go on, but new steps are refused. */
  hasMethodFailed = false;
  readonly #positions = new Map<string, Position>();
  /** By keyOf. Undefined stands for a step whose function is running, or whose outcome this attempt has stored. */
  readonly #stored = new Map<string, MethodStep | undefined>();
  readonly #running = new Set<StepScope>();
  /** The number of unfinished steps with the option atMostOnce. */
  #onceCount = 0;
  #onLastOnceEnded: (() => void) | undefined;
  #loading: Promise<void> | undefined;
  #check: { readonly sentAt: number; readonly answered: Promise<unknown> } | undefined;
  /** When the latest request was sent whose answer has confirmed the attempt, by performance.now. */
  #confirmedAt = Number.NEGATIVE_INFINITY;

  constructor(
    private readonly scope: Scope,
    readonly task: Task,
    private readonly store: StepStore,
  ) {
    const { onEnd } = scope;
    scope.onEnd = () => {
      onEnd();
      for (const running of this.#running) running.onEnd();
    };
  }

  get isOver(): boolean {
    return this.scope.hasEnded || this.task.signal.aborted;
  }

  async take(name: string, fn: () => unknown, atMostOnce: boolean): Promise<unknown> {
    this.#throwIfOver();
    if (this.hasMethodFailed) throw outlivedError();
    const position = this.#positions.get(name) ?? { name, count: 1, isTaken: false, children: 0 };
    if (position.isTaken) {
      throw new NonRetryableError(
        `${titleOfStep(name)} is already running; give parallel steps different names, such as the IDs of their items. ` +
          'To retry a step, for example after Promise.race, wait until it has ended, because another name gets another ID',
      );
    }
    position.isTaken = true;
    this.#positions.set(name, position);
    if (atMostOnce) this.#onceCount++;
    try {
      this.#loading ??= this.#load();
      await this.#loading;
      this.#throwIfOver();
      const stored = this.#stored.get(keyOf(position));
      return await (stored ? this.#replay(stored) : this.#run(position, fn, atMostOnce));
    } finally {
      position.isTaken = false;
      if (atMostOnce && --this.#onceCount === 0) this.#onLastOnceEnded?.();
    }
  }

  /**
   * waitAfterError lets the running steps with the option atMostOnce store their outcomes, because no later attempt could
   * run them again. The method's scope must not have ended.
   */
  async waitAfterError(): Promise<void> {
    this.hasMethodFailed = true;
    if (this.#onceCount === 0) return;
    const ended = new Promise<void>((resolve) => {
      this.#onLastOnceEnded = resolve;
    });
    const endedOrAborted = untilAborted(ended, [this.task.signal]).catch(() => {});
    await within(graceMs, endedOrAborted);
  }

  /** warnIfRunning logs one warning if the method has returned before one of its steps. */
  warnIfRunning(log: Pick<Log, 'warn'>): void {
    const running = [...this.#positions.values()].find(({ isTaken }) => isTaken);
    if (!running || this.task.signal.aborted) return;
    log.warn(
      `a method has returned while its step ${show(running.name)} is running, in run ${this.task.runId}, ` +
        "so the step's outcome isn't stored; await the step before the method returns",
    );
  }

  async #load(): Promise<void> {
    try {
      let after = 0;
      do {
        const page = await this.#ask(() => this.store.load({ after }));
        for (const stored of page.steps) this.#stored.set(keyOf(stored), stored);
        after = page.next;
      } while (after !== 0);
    } catch (error) {
      this.#loading = undefined;
      throw error;
    }
  }

  async #replay(stored: MethodStep): Promise<unknown> {
    if (stored.status === stepStatuses.started) throw new StepInterrupted(stored.name, this.#idOf(stored));
    const chunks = splitJson(stored.streamed.trim()).flatMap((json) => json.trim() || []);
    await Promise.all(
      chunks.map((json) =>
        json.startsWith('"') ? streamEncoded(this.task, JSON.parse(json), false) : streamEncoded(this.task, json, true),
      ),
    );
    this.#throwIfOver();
    this.#advance(stored);
    return outcomeOf(stored);
  }

  async #run(position: Position, fn: () => unknown, atMostOnce: boolean): Promise<unknown> {
    if (!atMostOnce && performance.now() - this.#confirmedAt > confirmedMs) await this.#confirm();
    if (this.hasMethodFailed) throw outlivedError(); // while this step was waiting for a node
    const { name, count } = position;
    const key = keyOf(position);
    if (this.#stored.size >= maxSteps) {
      const message = `${titleOfStep(name)} would exceed the limit of ${maxSteps} steps in a call`;
      throw new StateError(`${message}; continue in another call, for example with a timer`, codes.stateLimit);
    }
    const empty = { name, count, value: '', error: '', streamed: '', durationUs: 0, order: 0 };
    let isStored = false;
    this.#stored.set(key, undefined);
    try {
      if (atMostOnce) {
        const started = { ...empty, status: stepStatuses.started };
        const { earlier } = await this.#ask(() => this.store.put(started));
        this.#stored.set(key, earlier ?? started);
        isStored = true;
        if (earlier) return await this.#replay(earlier);
      }
      this.#throwIfOver();
      const guard = this.scope.state && new StepGuard(this.scope.state);
      const running = new StepScope(this.scope, name, this.#idOf(position), position.children, position, guard);
      const began = performance.now();
      const ending = await this.#execute(running, position, fn);
      if ('error' in ending && !atMostOnce) throw ending.error;
      const outcome = {
        ...empty,
        ...('error' in ending
          ? { status: stepStatuses.failed, ...encodeError(ending.error) }
          : { status: stepStatuses.done, value: encodeResult(name, ending.value) }),
        streamed: encodeStreamed(running),
        durationUs: Math.round((performance.now() - began) * 1000),
      };
      const { earlier = outcome } = await this.#ask(() => this.store.put(outcome));
      this.#stored.set(key, undefined);
      isStored = true;
      this.#advance(position);
      if ('error' in ending && earlier.value === outcome.value) throw ending.error;
      return outcomeOf(earlier);
    } finally {
      if (!isStored) this.#stored.delete(key);
    }
  }

  /** execute returns the result or the error of a step's function. It throws if neither may be stored. */
  async #execute(
    running: StepScope,
    position: Position,
    fn: () => unknown,
  ): Promise<{ value: unknown } | { error: unknown }> {
    const { guard } = running;
    let ending: { value: unknown } | { error: unknown };
    this.#running.add(running);
    try {
      ending = { value: await running.run(guard ? () => guard.call(fn) : fn) };
    } catch (error) {
      ending = { error };
    }
    this.#running.delete(running);
    position.children = running.end();
    this.#throwIfOver();
    const changed = guard?.findChange();
    if (!changed) return ending;
    const error = new StateError(
      `${changed} has changed during ${titleOfStep(running.name)}, so the step isn't stored: a later attempt would skip ` +
        'the change. Return the value from the step, and change the state in the method afterwards',
    );
    throw 'error' in ending ? Object.assign(error, { cause: ending.error }) : error;
  }

  /** confirm asks whether the attempt is still current. Parallel steps share a request. */
  async #confirm(): Promise<void> {
    const now = performance.now();
    if (!this.#check || now - this.#check.sentAt > confirmedMs) {
      this.#check = { sentAt: now, answered: this.#ask(() => this.store.load({ onlyCheck: true })) };
    }
    await this.#check.answered;
  }

  /** ask sends a request, and cancels the attempt if the cluster has taken it back. */
  async #ask<T extends { isStale: boolean }>(send: () => Promise<T>): Promise<T> {
    this.#throwIfOver();
    const sentAt = performance.now();
    const answer = await send();
    if (answer.isStale && !this.isOver) this.store.cancelAttempt();
    this.#throwIfOver();
    this.#confirmedAt = Math.max(this.#confirmedAt, sentAt);
    return answer;
  }

  #throwIfOver(): void {
    this.task.signal.throwIfAborted();
    if (this.scope.hasEnded) throw outlivedError();
  }

  #advance({ name, count }: Identity): void {
    this.#positions.set(name, { name, count: count + 1, isTaken: false, children: 0 });
  }

  /** idOf returns a UUID of version 5 in the namespace of the call's ID. All libraries and releases must agree on it. */
  #idOf(identity: Identity): string {
    const namespace = Buffer.from((this.task.callId ?? this.task.runId).replaceAll('-', ''), 'hex');
    const hash = createHash('sha1').update(namespace).update(keyOf(identity)).digest();
    hash[6] = (hash.readUInt8(6) & 0x0f) | 0x50;
    hash[8] = (hash.readUInt8(8) & 0x3f) | 0x80;
    return hash.toString('hex', 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
  }
}

type Identity = Pick<MethodStep, 'name' | 'count'>;

function outlivedError(): Error {
  return new NonRetryableError('a step has outlived its method; let the method await it');
}

function keyOf({ name, count }: Identity): string {
  return `${count}:${name}`;
}

function encodeResult(name: string, result: unknown): string {
  let json: string;
  try {
    json = encodeExactly('result', result ?? null);
  } catch (error) {
    throw new StateError(`the result of ${titleOfStep(name)} can't be stored exactly: ${messageOf(error)}`);
  }
  const size = Buffer.byteLength(json);
  if (size <= maxStepValueBytes) return json;
  const message = `the result of ${titleOfStep(name)} has ${size} bytes, but the limit is ${maxStepValueBytes}`;
  throw new StateError(`${message}; store large data elsewhere, and return a reference`, codes.stateLimit);
}

function encodeStreamed({ name, chunks, streamedBytes }: StepScope): string {
  if (streamedBytes <= maxStepStreamedBytes) return chunks.length > 0 ? `[${chunks}]` : '';
  const message = `${titleOfStep(name)} has streamed ${streamedBytes} bytes, but the limit is ${maxStepStreamedBytes}`;
  throw new StateError(`${message}; divide it into several steps, or stream in the method`, codes.stateLimit);
}

/** outcomeOf returns the value of a stored step, or throws its error. */
function outcomeOf(stored: MethodStep): unknown {
  if (stored.status === stepStatuses.failed) {
    const error = decodeError(stored);
    const note = `stored error of ${titleOfStep(stored.name)} from an earlier attempt; its function didn't run again`;
    if (isError(error)) addNote(error, note);
    throw error;
  }
  try {
    return decodeExactly('result', stored.value);
  } catch (error) {
    throw new StateError(`the stored result of ${titleOfStep(stored.name)} can't be read: ${messageOf(error)}`);
  }
}
