import { createHash } from 'node:crypto';
import { show } from '../base/options.js';
import { within } from '../base/waiting.js';
import { codes, messageOf, NonRetryableError, StateError, StepInterrupted } from '../errors.js';
import { type ChildCounts, type Scope, StepScope, type StepStore, stepStatuses, type Task } from '../scope.js';
import { splitJson } from '../state/json.js';
import { maxSteps, maxUnusedSteps } from '../state/limits.js';
import { StepGuard } from '../state/step-guard.js';
import { streamEncoded } from '../stateful.js';
import type { MethodStep, StepName } from '../wire/generated.js';
import { EarlierSteps, isOrdinaryError, keyOf } from './earlier-steps.js';
import { KeptErrors } from './kept-errors.js';
import { decodeChildCounts, encodeError } from './step-errors.js';
import { type Slot, StepOrder } from './step-order.js';
import { adviseToForget, encodeResult, encodeStreamed, outcomeOf, outlivedAdvice, titleOfStep } from './step-values.js';

/** A function starts only if the cluster has confirmed the attempt in answer to a request that is at most this old. */
const confirmedMs = 500;
/** A method that has failed or was cancelled waits this long for its running steps. */
const graceMs = 10_000;
/** optionalMs limits the requests that a call can do without: a late result, and the report of unused steps. */
const optionalMs = 5000;
const maxNamesInWarning = 10;

const stepsOfScopes = new WeakMap<Scope, Steps>();
const stepsOfReturnedMethods = new WeakMap<Task, Steps>();

/** stepsOf returns the steps of a method's scope, or undefined if the method has taken no step. */
export function stepsOf(scope: Scope): Pick<Steps, 'waitForRunning' | 'storeErrors'> | undefined {
  return stepsOfScopes.get(scope);
}

/** noteReturn records that a method has returned. It warns if one of its steps is still running. */
export function noteReturn(scope: Scope, task: Task): void {
  const steps = task.hasSteps ? Steps.of(scope) : stepsOfScopes.get(scope);
  steps?.warnIfRunning();
  if (steps && task.hasSteps) stepsOfReturnedMethods.set(task, steps);
}

/** reportUnusedSteps must precede the completion of a call. It does nothing if the method hasn't run, and never rejects. */
export async function reportUnusedSteps(task: Task): Promise<void> {
  await stepsOfReturnedMethods.get(task)?.reportUnused();
}

export function warnOfSkippedStep(scope: Scope, name: string): void {
  const cause = scope.task?.signal.aborted ? 'its attempt was cancelled or has timed out' : 'its method has ended';
  scope.warnOnce(`skipped ${name}`, `${titleOfStep(name)} doesn't run, because ${cause}`);
}

/** Position is the next step of one name in an attempt. An outcome replaces it with the following position. */
interface Position extends StepName {
  /** All executions of the function count their children together, so that a retry makes new calls. */
  counts: ChildCounts;
  /** True if STARTED is stored. Then the function never runs again. */
  isStarted: boolean;
}

/** Use is one call of `step`, until the method gets its result. */
interface Use {
  readonly position: Position;
  /** True once the function has started, or a stored entry has taken its place. */
  hasBegun: boolean;
  /** True once nothing remains to be stored. */
  isSettled: boolean;
  /** True if the step has got its outcome, so that the next use of the name is another step. */
  hasOutcome: boolean;
  slot?: Slot;
  /** Set while the step only waits for its turn. It resolves when the name is free. */
  freed?: Promise<void>;
}

type Ending = { value: unknown } | { error: unknown };

/**
 * Steps executes the steps of one attempt. It exists only from the attempt's first step on, which loads all stored steps.
 *
 *     stored entry           the attempt
 *     none                   runs the function, and stores DONE, or UNSTORABLE if the result can't be stored. KeptErrors
 *                            gets an error. With atMostOnce, it stores STARTED before, and FAILED for an error.
 *     STARTED                throws StepInterrupted
 *     DONE or FAILED         streams the stored chunks, and returns the value or throws the error
 *     RAISED or UNSTORABLE   throws the error once; the step keeps its count and its ID
 *
 * StepOrder decides when the method gets each result.
 *
 * After each wait, it checks that the attempt and its method are still running. Otherwise, it starts no function, and returns
 * no value. But a function that has returned has had its effect, so its result is stored as long as the attempt has the key.
 */
export class Steps {
  /** True once the method has thrown an error. Running steps go on, but new steps are refused. */
  hasMethodFailed = false;
  readonly task: Task;
  readonly #store: StepStore;
  /** By name. */
  readonly #positions = new Map<string, Position>();
  readonly #uses = new Map<string, Use>();
  /** By name, the highest count that the method has asked for. */
  readonly #requested = new Map<string, number>();
  readonly #running = new Set<StepScope>();
  readonly #order = new StepOrder(() => this.#earlier.hasUntaken);
  readonly #kept: KeptErrors;
  #earlier = new EarlierSteps([]);
  #loading: Promise<void> | undefined;
  #isLoaded = false;
  #storesErrors = false;
  #lastOrder = 0;
  /** The steps that are stored or running. */
  #size = 0;
  #onLastUseEnded: (() => void) | undefined;
  #check: { readonly sentAt: number; readonly answered: Promise<unknown> } | undefined;
  /** When the latest request was sent whose answer has confirmed the attempt, by performance.now. */
  #confirmedAt = Number.NEGATIVE_INFINITY;

  /** of returns the steps of a method's scope, and creates them if necessary. */
  static of(scope: Scope): Steps {
    const steps = stepsOfScopes.get(scope) ?? new Steps(scope);
    stepsOfScopes.set(scope, steps);
    return steps;
  }

  private constructor(private readonly scope: Scope) {
    this.task = scope.task as Task;
    this.#store = this.task.steps as StepStore;
    this.#kept = new KeptErrors(
      scope,
      (error) => this.#putError(error),
      () => this.isOver,
    );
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
    for (let earlier = this.#uses.get(name); earlier?.freed; earlier = this.#uses.get(name)) await earlier.freed;
    const use = this.#beginUse(name);
    let ending: Ending;
    let stored: MethodStep | undefined;
    try {
      this.#loading ??= this.#load((page) => this.#ask(() => this.#store.load(page)));
      await this.#loading;
      this.#throwIfOver();
      stored = this.#earlier.take(use.position);
      if (stored) use.slot = this.#order.reserve(stored.order);
      ending = { value: await (stored ? this.#replay(use, stored) : this.#run(use, fn, atMostOnce)) };
    } catch (error) {
      ending = { error };
    }
    if (!use.hasBegun && (this.isOver || this.hasMethodFailed)) warnOfSkippedStep(this.scope, name);
    use.isSettled = true;
    if (use.slot) {
      const turn = use.slot.awaitTurn(use.hasOutcome && !stored, this.#uses.size === 1);
      use.freed = turn.then(() => this.#endUse(use));
      await use.freed;
      this.#throwIfOver();
    } else {
      this.#endUse(use);
    }
    if ('error' in ending) throw ending.error;
    return ending.value;
  }

  /** storeErrors must precede each call of another key that the method itself makes. See `KeptErrors.store`. */
  storeErrors(): Promise<void> | undefined {
    return this.#kept.store();
  }

  /**
   * waitForRunning lets the running steps store their outcomes after the method has failed or was cancelled. Otherwise, the
   * next attempt would repeat their effects. The method's scope must not have ended.
   */
  async waitForRunning(): Promise<void> {
    this.hasMethodFailed = true;
    if (this.#uses.size === 0) return;
    await within(
      graceMs,
      new Promise<void>((resolve) => {
        this.#onLastUseEnded = resolve;
      }),
    );
  }

  warnIfRunning(): void {
    const running = [...this.#uses.values()].find(({ isSettled }) => !isSettled);
    if (!running || this.task.signal.aborted) return;
    this.scope.warnOnce(
      'running',
      `the method has returned while its step ${show(running.position.name)} is running, ` +
        "so the step's outcome isn't stored; await the step before the method returns",
    );
  }

  /** reportUnused names the stored steps that the method has left out, which may have run again under another name. */
  async reportUnused(): Promise<void> {
    if (this.task.signal.aborted) return;
    const report = async () => {
      if (!this.#isLoaded) await this.#load((page) => this.#store.load(page));
      const unused = this.#earlier.findUnused(({ name, count }) => count <= (this.#requested.get(name) ?? 0));
      if (unused.length === 0) return;
      const names = unused
        .slice(0, maxNamesInWarning)
        .map(({ name, count }) => show(name) + (count > 1 ? ` #${count}` : ''));
      const more = unused.length > names.length ? ` and ${unused.length - names.length} more` : '';
      this.scope.warn(
        `the method has returned without using stored steps of an earlier attempt: ${names.join(', ')}${more}. ` +
          'It has taken another path, or a step was renamed; check whether an effect has happened twice',
      );
      await this.#store.reportUnused(unused.slice(0, maxUnusedSteps));
    };
    await within(optionalMs, report()).catch(() => {});
  }

  #beginUse(name: string): Use {
    if (this.isOver || this.hasMethodFailed) {
      warnOfSkippedStep(this.scope, name);
      this.#throwIfOver();
      throw outlivedError();
    }
    if (this.#uses.has(name)) {
      throw new NonRetryableError(
        `${titleOfStep(name)} is already running; give parallel steps different names, such as the IDs of their items. ` +
          'To retry a step, for example after Promise.race, wait until it has ended, because another name gets another ID',
      );
    }
    const position = this.#positions.get(name) ?? newPosition(name, 1);
    const use = { position, hasBegun: false, isSettled: false, hasOutcome: false };
    this.#positions.set(name, position);
    this.#uses.set(name, use);
    this.#requested.set(name, position.count);
    return use;
  }

  #endUse({ position: { name, count }, hasOutcome }: Use): void {
    if (hasOutcome) this.#positions.set(name, newPosition(name, count + 1));
    this.#uses.delete(name);
    if (this.#uses.size === 0) this.#onLastUseEnded?.();
  }

  async #load(loadPage: StepStore['load']): Promise<void> {
    try {
      const steps: MethodStep[] = [];
      let after = 0;
      do {
        const page = await loadPage({ after });
        steps.push(...page.steps);
        this.#storesErrors = page.storesErrors;
        after = page.next;
      } while (after !== 0);
      this.#earlier = new EarlierSteps(steps);
      this.#isLoaded = true;
      this.#lastOrder = this.#earlier.lastOrder;
      this.#size = this.#earlier.size;
    } catch (error) {
      this.#loading = undefined;
      throw error;
    }
  }

  async #replay(use: Use, stored: MethodStep): Promise<unknown> {
    use.hasBegun = true;
    use.isSettled = true;
    if (stored.status === stepStatuses.started) {
      use.position.isStarted = true;
      throw new StepInterrupted(stored.name, this.#idOf(stored));
    }
    if (isOrdinaryError(stored)) {
      use.position.counts = decodeChildCounts(stored) ?? use.position.counts;
      return outcomeOf(stored, this.scope);
    }
    const chunks = splitJson(stored.streamed.trim()).flatMap((json) => json.trim() || []);
    await Promise.all(
      chunks.map((json) =>
        json.startsWith('"') ? streamEncoded(this.task, JSON.parse(json), false) : streamEncoded(this.task, json, true),
      ),
    );
    use.hasOutcome = true;
    return outcomeOf(stored, this.scope);
  }

  async #run(use: Use, fn: () => unknown, atMostOnce: boolean): Promise<unknown> {
    const { position } = use;
    const { name, count } = position;
    if (position.isStarted) throw new StepInterrupted(name, this.#idOf(position));
    const storing = this.#kept.store(name);
    if (storing) await storing;
    if (!atMostOnce && performance.now() - this.#confirmedAt > confirmedMs) await this.#confirm();
    this.#throwIfOver();
    if (this.hasMethodFailed) throw outlivedError(); // while this step was waiting for a node
    if (this.#size >= maxSteps) {
      const message = `${titleOfStep(name)} would exceed the limit of ${maxSteps} steps in a call`;
      throw new StateError(`${message}; continue in another call, for example with a timer`, codes.stateLimit);
    }
    const empty = { name, count, value: '', error: '', streamed: '', durationUs: 0, order: 0 };
    this.#size++;
    try {
      if (atMostOnce) {
        const started = { ...empty, status: stepStatuses.started };
        const { earlier } = await this.#ask(() => this.#store.put(started));
        position.isStarted = true;
        if (earlier) return await this.#replay(use, earlier);
      }
      this.#throwIfOver();
      use.hasBegun = true;
      const guard = this.scope.state && new StepGuard(this.scope.state);
      const running = new StepScope(this.scope, name, this.#idOf(position), position.counts, guard);
      const began = performance.now();
      const ending = await this.#execute(running, fn);
      const ended = { ...empty, durationUs: Math.round((performance.now() - began) * 1000), order: ++this.#lastOrder };
      use.slot = this.#order.reserve(ended.order);
      if (atMostOnce) return await this.#storeOutcome(use, running, ending, ended);
      return await this.#storeOrKeep(use, running, ending, ended);
    } finally {
      if (!position.isStarted && !use.hasOutcome) this.#size--;
    }
  }

  async #execute(running: StepScope, fn: () => unknown): Promise<Ending> {
    const { guard } = running;
    this.#running.add(running);
    try {
      return { value: await running.run(guard ? () => guard.call(fn) : fn) };
    } catch (error) {
      running.hasFailed = true;
      return { error };
    } finally {
      this.#running.delete(running);
      running.end();
    }
  }

  /** storeOrKeep ends the execution of an ordinary step. `ended` lacks only the status and the content. */
  async #storeOrKeep(
    use: Use,
    running: StepScope,
    ending: Ending,
    ended: Omit<MethodStep, 'status'>,
  ): Promise<unknown> {
    if ('error' in ending) {
      this.#throwIfOver();
      const error = findStateChange(running, ending) ?? ending.error;
      const { lacks, ...fields } = encodeError(error, running.counts);
      this.#kept.keep({ ...ended, ...fields, status: stepStatuses.raised }, lacks);
      throw error;
    }
    try {
      return await this.#storeOutcome(use, running, ending, ended);
    } catch (error) {
      if (use.hasOutcome || !(error instanceof StateError)) throw error;
      const { lacks: _, ...fields } = encodeError(error, running.counts);
      await this.#putError({ ...ended, ...fields, status: stepStatuses.unstorable }).catch((problem: unknown) => {
        if (this.isOver) throw error;
        this.scope.warnOnce(
          `unstorable ${running.name}`,
          `the function of ${titleOfStep(running.name)} has returned, but neither its result nor the error about it is ` +
            `stored, so a later attempt runs it again: ${messageOf(problem)}`,
        );
        throw error;
      });
      const problem = `${error.message}. The function has returned, so later attempts get this error`;
      throw new StateError(`${problem}. ${adviseToForget(ended, this.scope)}`, error.code);
    }
  }

  /** storeOutcome stores DONE or FAILED, and returns the value for the method. It throws a StateError if it can't. */
  async #storeOutcome(
    use: Use,
    running: StepScope,
    ending: Ending,
    ended: Omit<MethodStep, 'status'>,
  ): Promise<unknown> {
    if ('error' in ending || this.scope.hasEnded) this.#throwIfOver();
    const changed = findStateChange(running, ending);
    if (changed) throw changed;
    const content =
      'error' in ending
        ? { status: stepStatuses.failed, ...this.#encodeFailure(running.name, ending.error) }
        : { status: stepStatuses.done, value: encodeResult(running.name, ending.value) };
    const outcome = { ...ended, ...content, streamed: encodeStreamed(running) };
    const { earlier = outcome } = await this.#ask(() => this.#store.put(outcome)).catch(async (error: unknown) => {
      // The cancellation can also arrive during the write.
      const isLate = outcome.status === stepStatuses.done && this.task.signal.aborted && !this.scope.hasEnded;
      if (isLate) await this.#store.putLate(outcome, optionalMs).catch(() => {});
      throw error;
    });
    use.hasOutcome = true;
    this.#kept.drop(running.name);
    if ('error' in ending && earlier.value === outcome.value) throw ending.error;
    return outcomeOf(earlier, this.scope);
  }

  /** encodeFailure encodes the error of a step with atMostOnce. It warns now, because only later attempts get the copy. */
  #encodeFailure(name: string, error: unknown): Pick<MethodStep, 'value' | 'error'> {
    const { lacks, ...fields } = encodeError(error);
    if (lacks.length > 0) {
      this.scope.warnOnce(
        `inexact ${name}`,
        `later attempts get a copy of the error of ${titleOfStep(name)}, which will lack ${lacks.join(', ')}. ` +
          'Catch the error inside the function, and return a value',
      );
    }
    return fields;
  }

  async #putError(error: MethodStep): Promise<void> {
    if (!this.#storesErrors) throw new Error('the nodes are too old to store it; upgrade them');
    await this.#ask(() => this.#store.put(error));
  }

  /** confirm asks whether the attempt is still current. Parallel steps share a request. */
  async #confirm(): Promise<void> {
    const now = performance.now();
    if (!this.#check || now - this.#check.sentAt > confirmedMs) {
      this.#check = { sentAt: now, answered: this.#ask(() => this.#store.load({ onlyCheck: true })) };
    }
    await this.#check.answered;
  }

  /** ask sends a request, and cancels the attempt if the cluster has taken it back. */
  async #ask<T extends { isStale: boolean }>(send: () => Promise<T>): Promise<T> {
    this.#throwIfOver();
    const sentAt = performance.now();
    const answer = await send();
    if (answer.isStale && !this.isOver) this.#store.cancelAttempt();
    this.#throwIfOver();
    this.#confirmedAt = Math.max(this.#confirmedAt, sentAt);
    return answer;
  }

  #throwIfOver(): void {
    this.task.signal.throwIfAborted();
    if (this.scope.hasEnded) throw outlivedError();
  }

  /** idOf returns a UUID of version 5 in the namespace of the call's ID. All libraries and releases must agree on it. */
  #idOf(identity: StepName): string {
    const namespace = Buffer.from((this.task.callId ?? this.task.runId).replaceAll('-', ''), 'hex');
    const hash = createHash('sha1').update(namespace).update(keyOf(identity)).digest();
    hash[6] = (hash.readUInt8(6) & 0x0f) | 0x50;
    hash[8] = (hash.readUInt8(8) & 0x3f) | 0x80;
    return hash.toString('hex', 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
  }
}

function newPosition(name: string, count: number): Position {
  return { name, count, counts: { children: 0, calls: new Map() }, isStarted: false };
}

function outlivedError(): Error {
  return new NonRetryableError(`a step has outlived its method; let the method await it. ${outlivedAdvice}`);
}

/** findStateChange returns the error for a function that has changed the state. */
function findStateChange({ name, guard }: StepScope, ending: Ending): StateError | undefined {
  const changed = guard?.findChange();
  if (!changed) return undefined;
  const error = new StateError(
    `${changed} has changed during ${titleOfStep(name)}, so its result isn't stored: a later attempt would skip ` +
      'the change. Return the value from the step, and change the state in the method afterwards',
  );
  return 'error' in ending ? Object.assign(error, { cause: ending.error }) : error;
}
