import { stackOf } from '../base/stack.js';
import { ownNameOf, showStep } from '../base/step-name.js';
import { within } from '../base/waiting.js';
import { AppError, codes, isError, NonRetryableError, reasonOf, StateError, StepInterrupted } from '../errors.js';
import { type Scope, StepScope, type StepStore, stepStatuses, type Task } from '../scope.js';
import { itemsOf } from '../state/json.js';
import { maxStepErrorBytes, maxSteps, maxStepValueBytes, maxUnusedSteps } from '../state/limits.js';
import { StepGuard } from '../state/step-guard.js';
import { dropText, streamEncoded } from '../stateful.js';
import type { ChildKeyInfo, MethodStep, StepName } from '../wire/generated.js';
import { EarlierSteps, idOfStep, isAtMostOnce, isOrdinaryError } from './earlier-steps.js';
import { EarlierWork } from './earlier-work.js';
import { describeFailure, type Failure } from './failure.js';
import { limitErrorOf, PendingErrors } from './pending-errors.js';
import { refuse, throwIfRefused } from './refusals.js';
import { decodeChildCounts, type EncodedError, encodeError, isCopy } from './step-errors.js';
import { emptyEntry, type Position, StepFrame, type Use } from './step-frame.js';
import { StepOrder } from './step-order.js';
import { adviseToForget, copyOfError, encodeResult, encodeStreamed, outcomeOf, titleOfStep } from './step-values.js';
import { StoredAnswers, withNote } from './stored-answers.js';
import type { YieldedItems } from './yielded-items.js';

/** A function starts only if the cluster has confirmed the attempt in answer to a request that is at most this old. */
const confirmedMs = 500;
/** optionalMs limits the requests that a call can do without: a late result, and the report of unused steps. */
const optionalMs = 5000;
const maxNamesInWarning = 10;
/** An attempt logs the originals of this many errors. */
const maxLoggedErrors = 20;
const maxLoggedLength = 64 << 10;
const tooManyItems = 'the items that the step has yielded before it are too large';
/** The request that stores a step needs at most this much for its IDs, its numbers and the text of an error. */
const [envelopeBytes, maxReasonBytes] = [1 << 10, 12 << 10];

const stepsOfScopes = new WeakMap<Scope, Steps>();
const stepsOfTasks = new WeakMap<Task, Steps>();

/** stepsOf returns the steps of a method's scope, or undefined if the method has taken no step, and called no key. */
export function stepsOf(scope: Scope): Pick<Steps, 'waitForRunning'> | undefined {
  return stepsOfScopes.get(scope);
}

/** finishSteps must follow the return of a method. If it throws or rejects, the attempt must fail with that error. */
export function finishSteps(scope: Scope, task: Task): Promise<void> | undefined {
  return (task.hasSteps ? Steps.of(scope) : stepsOfScopes.get(scope))?.finish();
}

/** reportUnusedSteps must precede the completion of a call. It does nothing if the method hasn't run, and never rejects. */
export async function reportUnusedSteps(task: Task): Promise<void> {
  await stepsOfTasks.get(task)?.reportUnused();
}

/** explainFailure is like describeFailure. If the attempt has got stored answers, it also says so, and logs that. */
export function explainFailure(task: Task, error: unknown): Failure {
  return stepsOfTasks.get(task)?.explain(error) ?? describeFailure(error);
}

/** StepBody describes the work of a step. */
export interface StepBody {
  readonly fn: (running: StepScope) => unknown;
  readonly atMostOnce: boolean;
  readonly retry: boolean;
  readonly independent: boolean;
  /** Only a yielding step has items. They take the place of the function's result. */
  readonly items?: YieldedItems | undefined;
}

/** Execution is one run of a step's function that has ended. */
interface Execution {
  readonly use: Use;
  readonly running: StepScope;
  readonly body: StepBody;
  readonly ending: Ending;
  /** The entry to store, without its status and its content. */
  readonly ended: Omit<MethodStep, 'status'>;
}

type Ending = { value: unknown } | { error: unknown };

/**
 * Steps executes the steps of one attempt. It exists from the attempt's first step or call on. The first step loads all
 * stored steps.
 *
 *     stored entry           the attempt
 *     none                   runs the function, and stores DONE, or UNSTORABLE if the result can't be stored. PendingErrors
 *                            gets an error. With atMostOnce, it stores STARTED before, and FAILED for an error.
 *     STARTED                throws StepInterrupted
 *     DONE or FAILED         streams the stored chunks, and returns the value or throws the error
 *     RAISED or UNSTORABLE   throws the error once, or if it is kept, once in each execution of the outer function. The
 *                            step keeps its count and its ID. UNSTORABLE is always kept, because its function has returned.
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
  readonly #earlierWork: EarlierWork;
  readonly #answers: StoredAnswers;
  readonly #running = new Set<StepScope>();
  readonly #order = new StepOrder(() => this.#earlier.hasUntaken);
  readonly #pending: PendingErrors;
  #earlier = new EarlierSteps([]);
  #loading: Promise<void> | undefined;
  /** The calls of earlier attempts by their child keys, and the IDs of their runs. */
  readonly #earlierCalls = new Map<string, ChildKeyInfo>();
  readonly #earlierRuns = new Set<string>();
  #loadingCalls: Promise<void> | undefined;
  #loggedErrors = 0;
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
    this.#earlierWork = new EarlierWork(scope);
    this.#answers = new StoredAnswers(scope);
    this.#pending = new PendingErrors(scope, (error) => this.#putError(error));
    stepsOfTasks.set(this.task, this);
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
    const use = frame.beginUse(name, body.retry);
    const { position } = use;
    this.#uses++;
    if (body.atMostOnce) for (const place of frame.places) place.atMostOnceSteps++;
    this.#earlierWork.noteStep(position);
    let ending: Ending;
    let stored: MethodStep | undefined;
    try {
      await this.#loadOnce();
      frame.throwIfOver();
      throwIfRefused(frame.place);
      stored = frame.takeKeptError(position) ?? position.outcome ?? this.#takeEarlier(use);
      if (stored) use.slot = this.#order.reserve(stored.order);
      ending = { value: await (stored ? this.#replay(use, stored, body) : this.#run(use, body)) };
    } catch (error) {
      ending = { error };
    }
    if (!use.hasBegun && (frame.isOver || frame.hasFailed)) frame.warnOfSkipped(name);
    use.isSettled = true;
    const isOnce = body.atMostOnce || position.isStarted || (!!stored && isAtMostOnce(stored));
    const hasResult = use.hasOutcome && position.outcome?.status === stepStatuses.done;
    const failure =
      'error' in ending && use.hasBegun && !hasResult
        ? { error: ending.error, isAtMostOnce: isOnce, items: body.items }
        : undefined;
    const endUse = () => {
      this.#uses--;
      if (!frame.isOver) use.onHandOver?.();
      frame.endUse(use, failure);
    };
    if (!('error' in ending)) this.#answers.noteResult(position);
    if (use.slot) {
      const turn = use.slot.awaitTurn(use.hasOutcome && !stored, this.#uses === 1);
      use.freed = turn.then(endUse);
      await use.freed;
      frame.throwIfOver();
    } else {
      endUse();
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
   * admitCall must precede each call of another key. `caller` is the step whose function makes the call. The result is undefined
   * if the call can start at once. It rejects if the call must not start, and is true if an earlier attempt has made it.
   */
  admitCall(
    caller: StepScope | undefined,
    childKey: string,
    title: string,
    isAtMostOnce: () => Promise<boolean>,
  ): Promise<boolean> | undefined {
    const { scope, task } = this;
    const storing = scope.refusal ? undefined : this.#pending.storeBefore(caller);
    if (!storing && !scope.refusal && !task.hasSteps && !task.hasChildren) return undefined;
    if (task.hasChildren) this.#earlierWork.noteCall(childKey);
    const frame = this.frameAt(caller ?? scope);
    const admit = async () => {
      await Promise.all([storing, task.hasSteps && this.#loadOnce(), this.#loadCallsOnce()]);
      throwIfRefused(frame.place);
      if (storing) frame.throwIfOver(); // the errors may not be stored then
      const isNew = this.#earlierCalls.get(childKey)?.isContinued !== false;
      if (isNew && this.#earlierWork.hasUnasked && (await isAtMostOnce())) {
        await this.#awaitAsking(frame, `the call ${title}`);
      }
      throwIfRefused(frame.place);
      return !isNew;
    };
    return frame.trackCall(admit());
  }

  /** awaitAsking must precede new work that runs at most once. It refuses that work if earlier work stays unasked. */
  async #awaitAsking(frame: StepFrame, title: string): Promise<void> {
    const problem = await this.#earlierWork.awaitAsking(title);
    if (!problem) return;
    frame.throwIfOver();
    const failed = frame.places.findIndex((place) => this.frameAt(place).hasFailed);
    if (failed < 0) refuse(frame.place, problem);
    // Code that has failed asks for nothing more, but its retry can.
    const error = new NonRetryableError(`${title} doesn't begin, because its method or an outer step has failed`);
    for (const step of frame.outer?.chain.slice(0, failed) ?? []) step.stoppedBy ??= { error };
    throw error;
  }

  noteOutcomeOfCall(runId: string, title: string): void {
    if (this.#earlierRuns.has(runId)) this.#answers.noteCall(runId, title);
  }

  /** noteFailedCall records the failure of a call for the step `receiver`, or else the method. The step `awaiter` has got it. */
  noteFailedCall(
    receiver: StepScope | undefined,
    awaiter: StepScope | undefined,
    runId: string,
    description: string,
  ): void {
    this.#pending.addFailedCall(this.frameAt(receiver ?? this.scope), awaiter, runId, description);
  }

  /** waitForRunning must follow a failure or a cancellation of the method. See `StepFrame.waitForRunning`. */
  async waitForRunning(): Promise<void> {
    await this.#methodFrame.waitForRunning();
  }

  /** finish is described at finishSteps. */
  finish(): Promise<void> | undefined {
    if (this.task.signal.aborted) return this.waitForRunning();
    const finishing = this.#methodFrame.finish();
    if (!finishing && !this.task.hasSteps) return void throwIfRefused(this.scope);
    // The answer can be a refusal, which also applies to a method that has taken no step.
    const loading = this.task.hasSteps && this.#loadOnce();
    return Promise.all([finishing, loading]).then(() => throwIfRefused(this.scope));
  }

  explain(error: unknown): Failure {
    const failure = describeFailure(error);
    const note = this.scope.refusal ? '' : this.#answers.describe();
    if (!note) return failure;
    this.task.log?.('WARN', note.trimStart());
    if (this.task.isTimer || !(error instanceof AppError))
      return { ...failure, reason: withNote(failure.reason, note) };
    this.scope.warnLocally(note.trimStart()); // the message of an AppError belongs to the program
    return failure;
  }

  /** reportUnused names the stored steps that the method has left out, which may have run again under another name. */
  async reportUnused(): Promise<void> {
    if (this.task.signal.aborted) return;
    const report = async () => {
      const unused = this.#earlier.findUnused((step) => this.#earlierWork.wasAsked(step));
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

  #loadOnce(): Promise<void> {
    this.#loading ??= this.#load().catch((error: unknown) => {
      this.#loading = undefined;
      throw error;
    });
    return this.#loading;
  }

  async #load(): Promise<void> {
    const steps: MethodStep[] = [];
    let after = 0;
    do {
      const page = await this.#ask(() => this.#store.load({ after }));
      if (page.refusal) this.scope.refusal ??= { error: new StateError(page.refusal, codes.stepRefused) };
      steps.push(...page.steps);
      after = page.next;
    } while (after !== 0);
    this.#earlier = new EarlierSteps(steps);
    this.#earlierWork.setSteps(steps);
    this.#lastOrder = this.#earlier.lastOrder;
    this.#size = this.#earlier.size;
  }

  #loadCallsOnce(): Promise<void> | undefined {
    if (!this.task.hasChildren) return undefined;
    this.#loadingCalls ??= this.#loadCalls().catch((error: unknown) => {
      this.#loadingCalls = undefined;
      throw error;
    });
    return this.#loadingCalls;
  }

  async #loadCalls(): Promise<void> {
    let after = '';
    do {
      const page = await this.#ask(() => this.#store.loadChildren(after));
      for (const child of page.children) {
        this.#earlierCalls.set(child.key, child);
        this.#earlierRuns.add(child.runId);
      }
      after = page.next;
    } while (after);
    this.#earlierWork.setCalls([...this.#earlierCalls.values()]);
  }

  /** takeEarlier returns the next entry of an earlier attempt. After an error, the step continues as that attempt has. */
  #takeEarlier({ frame, position }: Use): MethodStep | undefined {
    const stored = this.#earlier.take(position);
    if (!stored || !isOrdinaryError(stored)) return stored;
    const counts = decodeChildCounts(stored);
    if (counts) position.restoreCounts(counts);
    this.#earlier.discardInnerErrors(stored);
    frame.noteStoredError(position, stored);
    return stored;
  }

  async #replay(use: Use, stored: MethodStep, { items }: StepBody): Promise<unknown> {
    const { position, frame } = use;
    use.hasBegun = true;
    use.isSettled = true;
    this.#earlierWork.noteAnswer(position);
    if (stored.status === stepStatuses.started) {
      position.isStarted = true;
      throw this.#interruptionOf(position);
    }
    if (!isOrdinaryError(stored)) {
      await this.#streamAgain(stored, frame.outer);
      use.hasOutcome = true;
      position.outcome = stored;
    }
    if (stored.status !== stepStatuses.done) items?.restore(stored);
    if (stored.status !== stepStatuses.done && stored.status !== stepStatuses.unstorable) {
      this.#answers.noteError(stored, isAtMostOnce(stored));
    }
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
    if (position.isStarted) {
      use.hasBegun = true;
      throw this.#interruptionOf(position);
    }
    frame.throwIfRefusing();
    this.#pending.retryCalls(position);
    const storing = this.#pending.storeBefore(frame.outer, name);
    if (storing) await storing;
    if (atMostOnce) {
      if (this.task.hasChildren) await this.#loadCallsOnce();
      if (this.#earlierWork.hasUnasked) await this.#awaitAsking(frame, titleOfStep(name));
      for (const { beforeAtMostOnce } of frame.places) if (beforeAtMostOnce) await beforeAtMostOnce();
    } else if (performance.now() - this.#confirmedAt > confirmedMs) {
      await this.#confirm();
    }
    frame.throwIfRefusing(); // it can have failed while this step was waiting for a node
    if (this.#size >= maxSteps) {
      const message = `${titleOfStep(name)} would exceed the limit of ${maxSteps} steps in a call`;
      throw new StateError(`${message}; continue in another call, for example with a timer`, codes.stateLimit);
    }
    const empty = { ...emptyEntry, name, count };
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
      const running = new StepScope(
        this.scope,
        frame.outer,
        position,
        idOfStep(this.task, position),
        position.counts,
        guard,
      );
      running.hasInnerSteps = position.inner.size > 0;
      const began = performance.now();
      const fn = items ? () => items.collect(body.fn(running), () => frame.throwIfOver()) : () => body.fn(running);
      const ending = await this.#execute(running, position, fn);
      if (running.stoppedBy) throw running.stoppedBy.error;
      if ('error' in ending && ending.error === this.scope.refusal?.error) throwIfRefused(frame.place);
      const ended = { ...empty, durationUs: Math.round((performance.now() - began) * 1000), order: ++this.#lastOrder };
      use.slot = this.#order.reserve(ended.order);
      const execution = { use, running, body, ending, ended };
      return await (atMostOnce ? this.#storeOutcome(execution) : this.#storeOrKeep(execution));
    } finally {
      if (!position.isStarted && !use.hasOutcome) this.#size--;
    }
  }

  /** execute runs a function, and ends the frame of its inner steps as a method ends its own. */
  async #execute(running: StepScope, position: Position, fn: () => unknown): Promise<Ending> {
    const { guard } = running;
    const inner = new StepFrame(running, position.inner);
    this.#running.add(running);
    this.#innerFrames.set(running, inner);
    let ending: Ending;
    try {
      ending = { value: await running.run(() => startFunction(running, guard ? () => guard.call(fn) : fn)) };
      if (running.afterReturn) await running.afterReturn();
      const finishing = this.task.signal.aborted ? inner.waitForRunning() : inner.finish();
      if (finishing) await finishing;
    } catch (error) {
      running.hasFailed = true;
      ending = { error };
      const waiting = inner.waitForRunning();
      if (waiting) await waiting;
    }
    this.#running.delete(running);
    running.end();
    if (position.inner.size > 0) this.#pending.dropInside(running.innerPrefix);
    return ending;
  }

  /** storeOrKeep ends the execution of an ordinary step. */
  async #storeOrKeep(execution: Execution): Promise<unknown> {
    const { use, running, body, ending, ended } = execution;
    if ('error' in ending) {
      use.frame.throwIfOver();
      this.#logOriginal(running, ending.error);
      const encoded = encodeError(findStateChange(running, ending) ?? ending.error, use.position.encodeCounts());
      const complete = body.items ? body.items.addTo(encoded, maxStepErrorBytes) : encoded;
      const entry = { ...ended, ...(complete ?? encoded), status: stepStatuses.raised, isKept: !body.independent };
      use.onHandOver = () => this.#pending.add(use, running, entry, complete ? undefined : tooManyItems);
      throw copyOfError(running.name, encoded);
    }
    try {
      return await this.#storeOutcome(execution);
    } catch (error) {
      if (use.hasOutcome || !(error instanceof StateError)) throw error;
      const encoded = encodeError(error, use.position.encodeCounts());
      const entry = { ...ended, ...encoded, status: stepStatuses.unstorable, isKept: true };
      use.frame.noteStoredError(use.position, entry);
      await this.#putError(entry).catch((problem: unknown) => {
        if (use.frame.isOver) throw error;
        this.scope.refusal ??= { error: problem instanceof StateError ? limitErrorOf(problem.message) : problem };
        throwIfRefused(use.frame.place);
      });
      const problem = `${error.message}. The function has returned, so later attempts get this error`;
      throw new StateError(`${problem}. ${adviseToForget(ended, this.scope)}`, error.code);
    }
  }

  /** storeOutcome stores DONE or FAILED, and returns the value for the method. It throws a StateError if it can't. */
  async #storeOutcome({ use, running, body: { items }, ending, ended }: Execution): Promise<unknown> {
    const { frame, position } = use;
    const { name } = position;
    if ('error' in ending || frame.hasEnded) frame.throwIfOver();
    if ('error' in ending) this.#logOriginal(running, ending.error);
    const changed = findStateChange(running, ending);
    if (changed) throw changed;
    const room = this.#store.maxRequestBytes - envelopeBytes - Buffer.byteLength(name);
    const content =
      'error' in ending
        ? { status: stepStatuses.failed, ...encodeFailure(use, ending.error, items, room - maxReasonBytes) }
        : { status: stepStatuses.done, value: items?.encode() ?? encodeResult(name, ending.value), error: '' };
    const streamed = encodeStreamed(
      running,
      room - Buffer.byteLength(content.value) - Buffer.byteLength(content.error),
    );
    const outcome = { ...ended, ...content, streamed };
    const storing = this.#pending.storeBeforeOutcome(running, position, () => ++this.#lastOrder);
    if (storing) await storing;
    const { earlier = outcome } = await this.#ask(() => this.#store.put(outcome)).catch(async (error: unknown) => {
      // The cancellation can also arrive during the write.
      const isLate = outcome.status === stepStatuses.done && this.task.signal.aborted && !frame.hasEnded;
      if (isLate) await this.#store.putLate(outcome, optionalMs).catch(() => {});
      throw error;
    });
    use.hasOutcome = true;
    position.outcome = { ...earlier, order: ended.order };
    this.#pending.drop(running);
    if ('error' in ending && earlier.value === outcome.value) throw copyOfError(name, outcome);
    if (!items) return outcomeOf(earlier, this.scope);
    if (earlier.value === outcome.value) return undefined;
    throw new Error(
      `an earlier attempt has stored another outcome of ${titleOfStep(name)} meanwhile, so the yielded items don't count; ` +
        'the next attempt gets the stored items',
    );
  }

  /** logOriginal shows no members of the error, and nothing in the call's log, because a member can have an API key. */
  #logOriginal({ name }: StepScope, error: unknown): void {
    if (isCopy(error) || ++this.#loggedErrors > maxLoggedErrors) return;
    const last = this.#loggedErrors === maxLoggedErrors ? '\nThe further errors of this attempt are not logged' : '';
    this.scope.warnLocally(`${titleOfStep(name)} has thrown an error: ${describeOriginal(error)}${last}`);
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
    return new StepInterrupted(ownNameOf(step.name), idOfStep(this.task, step), showStep(step.name));
  }
}

let startingStep: StepScope | undefined;

/**
 * stepOnStack returns the step whose function has called the calling code, without an await in between. Unlike the
 * asynchronous context, that is certain: a queue can also run the method's own jobs in the context of a step.
 */
export function stepOnStack(): StepScope | undefined {
  return startingStep;
}

function startFunction(running: StepScope, fn: () => unknown): unknown {
  startingStep = running;
  try {
    return fn();
  } finally {
    startingStep = undefined;
  }
}

/** encodeFailure encodes the error of a step with atMostOnce, which has `room` bytes. */
function encodeFailure(
  { frame, position }: Use,
  error: unknown,
  items: YieldedItems | undefined,
  room: number,
): EncodedError {
  const encoded = encodeError(error, position.encodeCounts());
  const complete = items ? items.addTo(encoded, Math.min(room, maxStepValueBytes)) : encoded;
  if (complete) return complete;
  const { message, code } = limitErrorOf(`can't store the error of ${titleOfStep(position.name)}: ${tooManyItems}`);
  return refuse(frame.place, message, code);
}

function describeOriginal(error: unknown): string {
  try {
    if (isError(error)) return `${reasonOf(error).slice(0, maxLoggedLength)}\n${stackOf(error)}`.trimEnd();
  } catch {
    // A getter has thrown.
  }
  return encodeError(error).error;
}

/** findStateChange returns the error for a function that has changed the state. */
function findStateChange({ name, guard }: StepScope, ending: Ending): StateError | undefined {
  const changed = guard?.findChange();
  if (!changed) return undefined;
  const error = new StateError(
    `${changed} has changed during ${titleOfStep(name)}, so its result isn't stored: a later attempt would skip ` +
      'the change. Return the value from the step, and change the state in the method afterwards',
  );
  return 'error' in ending ? Object.assign(error, { cause: copyOfError(name, encodeError(ending.error)) }) : error;
}
