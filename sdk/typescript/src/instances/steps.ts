import { createHash } from 'node:crypto';
import { outerStepsOf, ownNameOf, prefixInside, showStep } from '../base/step-name.js';
import { within } from '../base/waiting.js';
import { codes, messageOf, StateError, StepInterrupted } from '../errors.js';
import { type Scope, StepScope, type StepStore, stepStatuses, type Task } from '../scope.js';
import { itemsOf } from '../state/json.js';
import { maxStepErrorBytes, maxSteps, maxStepValueBytes, maxUnusedSteps } from '../state/limits.js';
import { StepGuard } from '../state/step-guard.js';
import { dropText, streamEncoded } from '../stateful.js';
import type { MethodStep, StepName } from '../wire/generated.js';
import { EarlierSteps, isOrdinaryError, keyOf } from './earlier-steps.js';
import { KeptErrors } from './kept-errors.js';
import { decodeChildCounts, encodeError } from './step-errors.js';
import { StepFrame, type Use } from './step-frame.js';
import { StepOrder } from './step-order.js';
import { adviseToForget, encodeResult, encodeStreamed, outcomeOf, titleOfStep } from './step-values.js';
import type { YieldedItems } from './yielded-items.js';

/** A function starts only if the cluster has confirmed the attempt in answer to a request that is at most this old. */
const confirmedMs = 500;
/** optionalMs limits the requests that a call can do without: a late result, and the report of unused steps. */
const optionalMs = 5000;
const maxNamesInWarning = 10;
/** The request that stores a step needs at most this much for its IDs, its numbers and the text of an error. */
const [envelopeBytes, maxReasonBytes] = [1 << 10, 12 << 10];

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

/** StepBody describes the work of a step. */
export interface StepBody {
  readonly fn: () => unknown;
  readonly atMostOnce: boolean;
  /** Only a yielding step has items. They take the place of the function's result. */
  readonly items?: YieldedItems | undefined;
}

/** Execution is one run of a step's function that has ended. */
interface Execution {
  readonly use: Use;
  readonly running: StepScope;
  readonly items: YieldedItems | undefined;
  readonly ending: Ending;
  /** The entry to store, without its status and its content. */
  readonly ended: Omit<MethodStep, 'status'>;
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
 * StepOrder decides when the method gets each result. The method, and each execution of a step's function, has a StepFrame
 * that counts its steps. Apart from its frame and its longer name, an inner step is like any other.
 *
 * After each wait, it checks that the attempt and the step's frame are still running. Otherwise, it starts no function, and
 * returns no value. But a function that has returned has had its effect, so its result is stored as long as the attempt has the key.
 */
export class Steps {
  readonly task: Task;
  readonly #store: StepStore;
  readonly #methodFrame: StepFrame;
  readonly #innerFrames = new WeakMap<StepScope, StepFrame>();
  /** By the stored name, the highest count that the attempt has asked for. */
  readonly #requested = new Map<string, number>();
  /** The results of prefixInside for the steps that the store has answered. Their inner steps aren't missed. */
  readonly #answered = new Set<string>();
  readonly #running = new Set<StepScope>();
  readonly #order = new StepOrder(() => this.#earlier.hasUntaken);
  readonly #kept: KeptErrors;
  #earlier = new EarlierSteps([]);
  #loading: Promise<void> | undefined;
  #isLoaded = false;
  #lastOrder = 0;
  /** The steps that are stored or running. */
  #size = 0;
  /** The number of unfinished uses in all frames. */
  #uses = 0;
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
    this.#methodFrame = new StepFrame(scope);
    this.#kept = new KeptErrors(
      scope,
      (error) => this.#putError(error),
      () => this.#methodFrame.isOver,
    );
    const { onEnd } = scope;
    scope.onEnd = () => {
      onEnd();
      for (const running of this.#running) running.onEnd();
    };
  }

  frameAt(place: Scope | StepScope): StepFrame {
    return place instanceof StepScope ? (this.#innerFrames.get(place) as StepFrame) : this.#methodFrame;
  }

  /** take returns the result of a step. `name` is the stored name. */
  async take(frame: StepFrame, name: string, body: StepBody): Promise<unknown> {
    for (let freed = frame.whenFreed(name); freed; freed = frame.whenFreed(name)) await freed;
    const use = frame.beginUse(name);
    const { position } = use;
    this.#uses++;
    if (body.atMostOnce) for (const place of [this.scope, ...(frame.outer?.chain ?? [])]) place.atMostOnceSteps++;
    this.#requested.set(name, Math.max(position.count, this.#requested.get(name) ?? 0));
    let ending: Ending;
    let stored: MethodStep | undefined;
    try {
      await this.#loadOnce();
      frame.throwIfOver();
      stored = position.outcome ?? this.#earlier.take(position);
      if (stored) use.slot = this.#order.reserve(stored.order);
      ending = { value: await (stored ? this.#replay(use, stored, body) : this.#run(use, body)) };
    } catch (error) {
      ending = { error };
    }
    if (!use.hasBegun && frame.refusesSteps) frame.warnOfSkipped(name);
    use.isSettled = true;
    if (use.slot) {
      const turn = use.slot.awaitTurn(use.hasOutcome && !stored, this.#uses === 1);
      use.freed = turn.then(() => this.#endUse(use));
      await use.freed;
      frame.throwIfOver();
    } else {
      this.#endUse(use);
    }
    if ('error' in ending) throw ending.error;
    return ending.value;
  }

  /** wasStored reports whether an earlier attempt has stored a step. `name` is the stored name. */
  async wasStored(name: string): Promise<boolean> {
    await this.#loadOnce();
    return this.#earlier.has(name);
  }

  /**
   * storeErrors must precede each call of another key. `caller` is the step whose function makes the call. Its errors and
   * the errors of its outer steps stay kept. See `KeptErrors.store`.
   */
  storeErrors(caller: StepScope | undefined): Promise<void> | undefined {
    return this.#kept.store((failed) => !isRetriedBy(caller, failed));
  }

  /** waitForRunning must follow a failure or a cancellation of the method. See `StepFrame.waitForRunning`. */
  async waitForRunning(): Promise<void> {
    await this.#methodFrame.waitForRunning();
  }

  warnIfRunning(): void {
    const name = this.#methodFrame.unsettled;
    if (name === undefined || this.task.signal.aborted) return;
    this.scope.warnOnce(
      'running',
      `the method has returned while its step ${showStep(name)} is running, ` +
        "so the step's outcome isn't stored; await the step before the method returns",
    );
  }

  /** reportUnused names the stored steps that the method has left out, which may have run again under another name. */
  async reportUnused(): Promise<void> {
    if (this.task.signal.aborted) return;
    const report = async () => {
      if (!this.#isLoaded) await this.#load((page) => this.#store.load(page));
      const unused = this.#earlier.findUnused((step) => this.#wasUsed(step));
      if (unused.length === 0) return;
      const names = unused
        .slice(0, maxNamesInWarning)
        .map(({ name, count }) => showStep(name) + (count > 1 ? ` #${count}` : ''));
      const more = unused.length > names.length ? ` and ${unused.length - names.length} more` : '';
      this.scope.warn(
        `the method has returned without using stored steps of an earlier attempt: ${names.join(', ')}${more}. ` +
          'It has taken another path, or a step was renamed; check whether an effect has happened twice',
      );
      await this.#store.reportUnused(unused.slice(0, maxUnusedSteps));
    };
    await within(optionalMs, report()).catch(() => {});
  }

  #wasUsed({ name, count }: StepName): boolean {
    if (count <= (this.#requested.get(name) ?? 0)) return true;
    let prefix = '';
    return outerStepsOf(name).some((outer) => {
      prefix += `${outer}\0`;
      return this.#answered.has(prefix);
    });
  }

  #endUse(use: Use): void {
    this.#uses--;
    use.frame.endUse(use);
  }

  #loadOnce(): Promise<void> {
    this.#loading ??= this.#load((page) => this.#ask(() => this.#store.load(page)));
    return this.#loading;
  }

  async #load(loadPage: StepStore['load']): Promise<void> {
    try {
      const steps: MethodStep[] = [];
      let after = 0;
      do {
        const page = await loadPage({ after });
        steps.push(...page.steps);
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

  async #replay(use: Use, stored: MethodStep, { items }: StepBody): Promise<unknown> {
    const { position, frame } = use;
    use.hasBegun = true;
    use.isSettled = true;
    this.#answered.add(prefixInside(position));
    if (stored.status === stepStatuses.started) {
      position.isStarted = true;
      throw this.#interruptionOf(position);
    }
    if (isOrdinaryError(stored)) {
      const counts = decodeChildCounts(stored);
      if (counts) position.restoreCounts(counts);
      this.#earlier.discardInnerErrors(stored);
      frame.outer?.noteInnerError();
    } else {
      await this.#streamAgain(stored, frame.outer);
      use.hasOutcome = true;
      position.outcome = stored;
    }
    if (stored.status !== stepStatuses.done) items?.restore(stored);
    const value = outcomeOf(stored, this.scope);
    if (items && !Array.isArray(value)) {
      const problem = `the stored result of ${titleOfStep(stored.name)} is no array, so it can't be yielded`;
      throw new StateError(`${problem}. ${adviseToForget(stored, this.scope)}`);
    }
    items?.restore(stored);
    return value;
  }

  async #streamAgain({ streamed }: MethodStep, outer: StepScope | undefined): Promise<void> {
    const sending = itemsOf(streamed).map((json) => {
      if (json === 'null') return dropText(this.task, outer);
      const isJson = !json.startsWith('"');
      return streamEncoded(this.task, outer, isJson ? json : JSON.parse(json), isJson);
    });
    await Promise.all(sending);
  }

  async #run(use: Use, body: StepBody): Promise<unknown> {
    const { position, frame } = use;
    const { name, count } = position;
    const { atMostOnce, items } = body;
    if (position.isStarted) throw this.#interruptionOf(position);
    const storing = this.#kept.store((failed) =>
      failed.name === name ? failed.hasInnerErrors : !isRetriedBy(frame.outer, failed),
    );
    if (storing) await storing;
    if (!atMostOnce && performance.now() - this.#confirmedAt > confirmedMs) await this.#confirm();
    frame.throwIfRefusing(); // it can have failed while this step was waiting for a node
    if (this.#size >= maxSteps) {
      const message = `${titleOfStep(name)} would exceed the limit of ${maxSteps} steps in a call`;
      throw new StateError(`${message}; continue in another call, for example with a timer`, codes.stateLimit);
    }
    const empty = { name, count, value: '', error: '', streamed: '', durationUs: 0, order: 0, isKept: false, isAtMostOnce: false };
    this.#size++;
    try {
      if (atMostOnce) {
        const started = { ...empty, status: stepStatuses.started };
        const { earlier } = await this.#ask(() => this.#store.put(started));
        position.isStarted = true;
        if (earlier) return await this.#replay(use, earlier, body);
      }
      frame.throwIfOver();
      use.hasBegun = true;
      const guard = this.scope.state && new StepGuard(this.scope.state);
      const running = new StepScope(this.scope, frame.outer, position, this.#idOf(position), position.counts, guard);
      running.hasInnerSteps = position.inner.size > 0;
      const began = performance.now();
      const fn = items ? () => items.collect(body.fn(), () => frame.throwIfOver()) : body.fn;
      const ending = await this.#execute(running, new StepFrame(running, position.inner), fn);
      const ended = { ...empty, durationUs: Math.round((performance.now() - began) * 1000), order: ++this.#lastOrder };
      use.slot = this.#order.reserve(ended.order);
      const execution = { use, running, items, ending, ended };
      return await (atMostOnce ? this.#storeOutcome(execution) : this.#storeOrKeep(execution));
    } finally {
      if (!position.isStarted && !use.hasOutcome) this.#size--;
    }
  }

  /** execute runs a function, and ends the frame of its inner steps as a method ends its own. */
  async #execute(running: StepScope, inner: StepFrame, fn: () => unknown): Promise<Ending> {
    const { guard } = running;
    this.#running.add(running);
    this.#innerFrames.set(running, inner);
    let ending: Ending;
    try {
      ending = { value: await running.run(guard ? () => guard.call(fn) : fn) };
      if (running.afterReturn) await running.afterReturn();
    } catch (error) {
      running.hasFailed = true;
      ending = { error };
    }
    const waiting = (running.hasFailed || this.task.signal.aborted) && inner.waitForRunning();
    if (waiting) await waiting;
    const outliving = inner.unsettled;
    if (outliving !== undefined && !inner.isOver) inner.warnOfOutlived(outliving);
    this.#running.delete(running);
    running.end();
    this.#kept.dropInside(running.innerPrefix);
    return ending;
  }

  /** storeOrKeep ends the execution of an ordinary step. */
  async #storeOrKeep(execution: Execution): Promise<unknown> {
    const { use, running, items, ending, ended } = execution;
    if ('error' in ending) {
      use.frame.throwIfOver();
      const error = findStateChange(running, ending) ?? ending.error;
      const encoded = encodeError(error, use.position.encodeCounts());
      const { lacks, ...fields } = items?.addTo(encoded, maxStepErrorBytes) ?? encoded;
      this.#kept.keep(running, { ...ended, ...fields, status: stepStatuses.raised }, lacks);
      throw error;
    }
    try {
      return await this.#storeOutcome(execution);
    } catch (error) {
      if (use.hasOutcome || !(error instanceof StateError)) throw error;
      const { lacks: _, ...fields } = encodeError(error, use.position.encodeCounts());
      running.outer?.noteInnerError();
      await this.#putError({ ...ended, ...fields, status: stepStatuses.unstorable }).catch((problem: unknown) => {
        if (use.frame.isOver) throw error;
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
  async #storeOutcome({ use, running, items, ending, ended }: Execution): Promise<unknown> {
    const { frame, position } = use;
    const { name } = position;
    if ('error' in ending || frame.hasEnded) frame.throwIfOver();
    const changed = findStateChange(running, ending);
    if (changed) throw changed;
    const room = this.#store.maxRequestBytes - envelopeBytes - Buffer.byteLength(name);
    const content =
      'error' in ending
        ? { status: stepStatuses.failed, ...this.#encodeFailure(name, ending.error, items, room - maxReasonBytes) }
        : { status: stepStatuses.done, value: items?.encode() ?? encodeResult(name, ending.value), error: '' };
    const streamed = encodeStreamed(
      running,
      room - Buffer.byteLength(content.value) - Buffer.byteLength(content.error),
    );
    const outcome = { ...ended, ...content, streamed };
    const { earlier = outcome } = await this.#ask(() => this.#store.put(outcome)).catch(async (error: unknown) => {
      // The cancellation can also arrive during the write.
      const isLate = outcome.status === stepStatuses.done && this.task.signal.aborted && !frame.hasEnded;
      if (isLate) await this.#store.putLate(outcome, optionalMs).catch(() => {});
      throw error;
    });
    use.hasOutcome = true;
    position.outcome = { ...earlier, order: ended.order };
    this.#kept.drop(name);
    if ('error' in ending && earlier.value === outcome.value) throw ending.error;
    if (!items) return outcomeOf(earlier, this.scope);
    if (earlier.value === outcome.value) return undefined;
    throw new Error(
      `an earlier attempt has stored another outcome of ${titleOfStep(name)} meanwhile, so the yielded items don't count; ` +
        'the next attempt gets the stored items',
    );
  }

  /** encodeFailure encodes the error of a step with atMostOnce. It warns now, because only later attempts get the copy. */
  #encodeFailure(
    name: string,
    error: unknown,
    items: YieldedItems | undefined,
    room: number,
  ): Pick<MethodStep, 'value' | 'error'> {
    const encoded = encodeError(error);
    const { lacks, ...fields } = items?.addTo(encoded, Math.min(room, maxStepValueBytes)) ?? encoded;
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
    this.#methodFrame.throwIfOver();
    const sentAt = performance.now();
    const answer = await send();
    if (answer.isStale && !this.#methodFrame.isOver) this.#store.cancelAttempt();
    this.#methodFrame.throwIfOver();
    this.#confirmedAt = Math.max(this.#confirmedAt, sentAt);
    return answer;
  }

  #interruptionOf(step: StepName): StepInterrupted {
    return new StepInterrupted(ownNameOf(step.name), this.#idOf(step), showStep(step.name));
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

/** isRetriedBy reports whether the work of `running` is part of a retry of `failed`. A retry doesn't go on from the error. */
function isRetriedBy(running: StepScope | undefined, failed: StepScope): boolean {
  return !!running?.chain.some(({ name }) => name === failed.name);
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
