import { setImmediate as yieldToLoop } from 'node:timers/promises';
import type { Bridge } from '../adapter/hatchet.js';
import { adapterIfUsed } from '../adapter/sdk.js';
import type { Log } from '../base/log.js';
import { show } from '../base/options.js';
import type { Context } from '../base/sdk-types.js';
import { stackOf } from '../base/stack.js';
import type { CallTimes } from '../base/times.js';
import { withSpan } from '../base/tracing.js';
import { type Envelope, parseJson } from '../base/values.js';
import { untilAborted } from '../base/waiting.js';
import { type Method, titleOf } from '../definition.js';
import { codes, describeTooLarge, markError, NonRetryableError } from '../errors.js';
import type { Instances } from '../instances/instances.js';
import { explainFailure } from '../instances/steps.js';
import {
  type ChildCounter,
  type FolderStore,
  type ItemStore,
  type OpenPorts,
  outsideOfScopes,
  type PortRequest,
  type StepStore,
  type Task,
  type TaskStore,
} from '../scope.js';
import { Assignment } from '../wire/assignment.js';
import { decodeResponse } from '../wire/connection.js';
import type { AssignedAction } from '../wire/generated.js';
import { actionTypes, type Link, readState, reportTypes } from '../wire/link.js';
import { ClusterItemStore } from './item-store.js';
import { ClusterStepStore } from './step-store.js';
import { workflowName } from './workflows.js';

/** `stream` waits for the cluster after this much text. Each chunk counts as at least a thousandth of it. */
const maxUnconfirmedLength = 1 << 20;
const freeRunPriority = 3;

let loopTurn = 0;
let isCountingTurn = false;

/** currentLoopTurn returns the same number until the event loop has run. */
function currentLoopTurn(): number {
  if (!isCountingTurn) {
    isCountingTurn = true;
    setImmediate(() => {
      isCountingTurn = false;
      loopTurn++;
    });
  }
  return loopTurn;
}

/** Handler maps an action to a method, or to the free run of the class. */
export interface Handler {
  readonly space: string;
  readonly instances: Instances;
  readonly method: Method | undefined;
}

/** Attempt is the Task of a real worker. */
export class Attempt implements Task {
  key = '';
  fence = 0;
  user: string | undefined;
  callId: string | undefined;
  isTimer = false;
  hasSteps = false;
  hasChildren = false;
  note: string | undefined;
  store: TaskStore | undefined;
  freedVersion: string | undefined;
  readonly runId: string;
  readonly assignment: Assignment;
  #context: Context<unknown> | undefined;
  #controller: AbortController | undefined;
  #unconfirmed = 0;
  #loopTurn = -1;

  constructor(
    private readonly executor: Executor,
    readonly action: AssignedAction,
    readonly handler: Handler,
  ) {
    this.runId = action.workflowRunId;
    this.assignment = new Assignment(executor.link, action, this);
  }

  get controller(): AbortController {
    this.#controller ??= new AbortController();
    return this.#controller;
  }

  get signal(): AbortSignal {
    return this.controller.signal;
  }

  get isAborted(): boolean {
    return this.#controller?.signal.aborted ?? false;
  }

  get context(): Context<unknown> {
    this.#context ??= this.executor.bridge().createContext(this.assignment, this.controller);
    return this.#context;
  }

  get times(): CallTimes {
    return this.assignment.times;
  }

  get steps(): StepStore {
    const { nodes, workerId } = this.executor.link;
    const late = { workerId, callId: this.callId ?? '' };
    return new ClusterStepStore(nodes, this.action, this.signal, () => this.#takeBack(), late);
  }

  get items(): ItemStore {
    return new ClusterItemStore(this.executor.link.nodes, this.action, this.signal, () => this.#takeBack());
  }

  get folders(): FolderStore {
    const { executor, handler, key, signal } = this;
    return {
      open: (fence, onLost) => executor.link.folders.open(handler.space, { key, fence }, signal, onLost),
      cancelAttempt: () => executor.takeBack(this, 'its key has moved, was deleted, or must leave a full disk', 'info'),
    };
  }

  async claimResource(fence: number, amount: number): Promise<void> {
    const { executor, handler, key, signal } = this;
    signal.throwIfAborted();
    const claiming = executor.link.claimResource(handler.space, { key, fence }, amount, signal);
    if (!(await untilAborted(claiming, [signal]))) executor.cancelCallsOfKey(this, fence);
    signal.throwIfAborted();
  }

  openPorts(request: PortRequest): OpenPorts {
    return this.executor.link.ports.open(this.handler.space, this.key, request);
  }

  log(level: string, line: string): void {
    this.executor.link.storeLine(this.action, level, line);
  }

  enter<T>(scope: ChildCounter, fn: () => T): T {
    const sdk = adapterIfUsed();
    return sdk ? sdk.asParent(this.assignment, scope, this.executor.link.workerId, fn) : fn();
  }

  async stream(text: string, isJson = false): Promise<void> {
    if (this.signal.aborted) return;
    if (text) this.assignment.addText(text, isJson);
    this.#unconfirmed += Math.max(text.length, maxUnconfirmedLength / 1000);
    if (this.#unconfirmed >= maxUnconfirmedLength) return this.#confirmText();
    // Text leaves only when the event loop runs, and a loop that only streams must not starve the other keys. Neither
    // matters if the text waits for a round, and the event loop has run since the previous chunk.
    const previousTurn = this.#loopTurn;
    this.#loopTurn = currentLoopTurn();
    if (this.#loopTurn === previousTurn || !this.assignment.waitsForRound) await yieldToLoop();
  }

  dropText(): void {
    this.assignment.dropText();
  }

  /** warn writes to the worker's log and to the call's log. */
  warn(message: string): void {
    this.executor.log.warn(`${titleOf(this.handler.instances.definition, this.key)}, run ${this.runId}: ${message}`);
    this.log('WARN', message);
  }

  interrupt(reason: Error): void {
    if (this.signal.aborted) return;
    this.executor.reportFailure(this, reason);
    cancel(this, reason);
  }

  async checkCompletion(output: unknown): Promise<void> {
    this.encodeOutput({ output });
    await this.#confirmText();
  }

  renewFence(fence: number): Promise<number> {
    return untilAborted(this.executor.link.renewFence(this.action.taskRunExternalId, fence), [this.signal]);
  }

  encodeOutput(envelope: unknown): string {
    return encodeOutput(envelope, this.executor.link.nodes.maxMessage);
  }

  /** watch waits for a run on behalf of this attempt's key. */
  watch<T>(runId: string, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const wait = { taskRunId: this.action.taskRunExternalId, key: `${this.handler.space}/${this.key}`, runId };
    return this.executor.link.waits.watch(wait, work);
  }

  #takeBack(): void {
    this.executor.takeBack(this, 'the cluster has taken this attempt back');
  }

  async #confirmText(): Promise<void> {
    this.#unconfirmed = 0;
    await this.assignment.flush();
  }
}

/** Executor executes the attempts that a worker gets. It passes those of ordinary workflows to the adapter. */
export class Executor {
  /** The number of attempts whose code is running. */
  running = 0;
  /** The latest attempt of each task run. */
  readonly #latest = new Map<string, Attempt>();
  #hasStopped = false;

  constructor(
    readonly link: Link,
    private readonly handlers: ReadonlyMap<string, Handler>,
    readonly log: Log,
    /** Returns the adapter's side of this worker, and creates it if necessary. */
    readonly bridge: () => Bridge,
    private readonly hasMiddleware: () => boolean,
  ) {}

  receive(action: AssignedAction): void {
    const earlier = this.#latest.get(action.taskRunExternalId);
    const isCancellation = action.actionType === actionTypes.cancel;
    if (earlier && !isCancellation) this.takeBack(earlier, 'the cluster has sent another attempt');
    else if (earlier && earlier.action.retryCount <= action.retryCount) {
      this.takeBack(earlier, 'a cancellation has arrived, usually from its caller or after its timeout', 'info');
    }
    const handler = this.handlers.get(action.actionId.toLowerCase());
    const isOfClass = handler !== undefined || earlier !== undefined;
    if (this.#hasStopped) return;
    if (isCancellation && isOfClass) return;
    outsideOfScopes(() => {
      if (handler) void this.#execute(new Attempt(this, action, handler));
      else this.bridge().execute(action);
    });
  }

  /** cancelEndedAttempts asks about the running attempts, because a node doesn't repeat a cancellation that was lost. */
  async cancelEndedAttempts(): Promise<void> {
    try {
      const running = [...this.#latest.values()].filter((attempt) => !attempt.signal.aborted);
      const stale = await this.link.findStaleAttempts(running.map((attempt) => attempt.action));
      for (const attempt of running) {
        const id = attempt.action.taskRunExternalId;
        const isStillRunning = this.#latest.get(id) === attempt;
        if (isStillRunning && stale.has(id)) this.takeBack(attempt, 'the cluster has taken this attempt back');
      }
    } catch {
      // The next check asks again.
    }
  }

  /** cancelOutdated cancels the attempts that have or await the turn of a key from before the key left this worker. */
  #cancelOutdated(newer: Attempt): void {
    const { instances } = newer.handler;
    const fence = instances.findOutdatedFence(newer);
    if (fence === undefined) return;
    // The key's next calls can overtake the answer that it has left.
    if (instances.isClaiming(newer.key)) this.cancelCallsOfKey(newer, fence);
    for (const attempt of this.#latest.values()) {
      const hasKey = attempt.handler.instances === instances && attempt.key === newer.key;
      // Closing the instance interrupts its shared calls.
      if (!hasKey || attempt.handler.method?.shared) continue;
      if (attempt.fence <= fence) this.takeBack(attempt, 'its key has returned with a higher fence');
    }
  }

  /** cancelCallsOfKey cancels the calls of an attempt's key up to a fence, after a claim that didn't fit. It logs nothing. */
  cancelCallsOfKey({ handler: { instances }, key }: Attempt, fence: number): void {
    for (const attempt of this.#latest.values()) {
      const hasKey = attempt.handler.instances === instances && attempt.key === key;
      if (hasKey && attempt.handler.method && attempt.fence <= fence) cancel(attempt);
    }
  }

  /** takeBack cancels an attempt that the cluster no longer counts. During a claim, that is normal, and isn't logged. */
  takeBack(attempt: Attempt, reason: string, level: keyof Log = 'warn'): void {
    const { handler, key, runId, signal } = attempt;
    if (signal.aborted) return;
    const name = workflowName(handler.space, handler.method);
    const message = `an attempt of ${name} is cancelled for the key ${show(key)}, in run ${runId}: ${reason}`;
    if (!handler.instances.isClaiming(key)) this.log[level](message);
    cancel(attempt);
  }

  /** cancelAll cancels all attempts, and accepts no more. */
  cancelAll(): void {
    this.#hasStopped = true;
    for (const attempt of this.#latest.values()) cancel(attempt);
  }

  async #execute(attempt: Attempt): Promise<void> {
    const { action, assignment } = attempt;
    this.#latest.set(action.taskRunExternalId, attempt);
    this.running++;
    try {
      const eventPayload = attempt.encodeOutput(await this.#run(attempt));
      assignment.finish(attempt.isAborted ? undefined : { eventType: reportTypes.completed, eventPayload });
    } catch (error) {
      if (attempt.signal.aborted) assignment.finish();
      else this.reportFailure(attempt, cancellations.has(error as object) ? new Error(staleCancellation) : error);
    }
    this.running--;
    if (this.#latest.get(action.taskRunExternalId) === attempt) this.#latest.delete(action.taskRunExternalId);
  }

  #run(attempt: Attempt): Promise<unknown> {
    const { action, runId, handler } = attempt;
    const { space, instances, method } = handler;
    const { input } = parseJson<{ input: Envelope & FreeInput }>(action.actionPayload);
    const metadata: Record<string, string> = JSON.parse(action.additionalMetadata || '{}');
    if (!method && !isFreeRun(action, input, space)) {
      throw new NonRetryableError(`only the cluster can start ${space}-free: use \`limpet key release\` instead`);
    }
    const [key, fence] = method ? [metadata['limpet.pin.key'], metadata['limpet.pin.fence']] : [input.key, input.fence];
    if (!key || !(Number(fence) > 0)) {
      throw new NonRetryableError('the task has no fence: a class needs a Limpet cluster, and the key strategy HARD');
    }
    Object.assign(attempt, { key, fence: Number(fence), user: metadata['limpet.pin.user'] || undefined });
    attempt.callId = metadata['limpet.pin.call'] || undefined;
    attempt.hasSteps = metadata['limpet.pin.steps'] === 'true';
    attempt.hasChildren = metadata['limpet.pin.children'] === 'true';
    // A call that continues a failed call has an ID too, but it always has a parent.
    attempt.isTimer = !!attempt.callId && !action.parentWorkflowRunId;
    attempt.note = metadata['limpet.pin.note'] || undefined;
    this.#cancelOutdated(attempt);
    const version = metadata['limpet.pin.version'];
    if (!method) attempt.freedVersion = version;
    else if (version !== undefined) {
      const { assignment } = attempt;
      const load = () => untilAborted(this.link.loadState(action.taskRunExternalId, attempt.signal), [attempt.signal]);
      const cursor = metadata['limpet.pin.cursor'] ?? '';
      const isLastCall = metadata['limpet.pin.last'] === 'true';
      const readSent = () => {
        const sent = action.storedState?.length ? decodeResponse('LoadState', action.storedState) : undefined;
        return sent?.version === version ? readState(sent) : undefined;
      };
      attempt.store = { version, cursor, isLastCall, readSent, load, attach: (commit) => assignment.attach(commit) };
    }
    const execute = async (envelope: Envelope) =>
      method ? instances.call(method, envelope, attempt) : instances.free(attempt, input.reason).then(() => ({}));
    const attributes = { 'limpet.run_id': runId, 'limpet.key': key };
    return withSpan(workflowName(space, method), metadata, attributes, instances.definition.isRecorded, () =>
      this.hasMiddleware() ? this.bridge().withMiddleware(attempt.context, input, execute) : execute(input),
    );
  }

  reportFailure(attempt: Attempt, error: unknown): void {
    const { assignment, handler, key, runId } = attempt;
    const { code, reason, isFinal, retryAfterMs } = explainFailure(attempt, error);
    const stack = code === codes.crash ? stackOf(error) : '';
    // For these codes, the class's author must act, and not the caller.
    if (code === codes.crash || code === codes.badState || code === codes.stateLimit || code === codes.stepRefused) {
      const what = `${workflowName(handler.space, handler.method)} has failed for the key ${show(key)}, in run ${runId}`;
      this.log.warn(`${what}\n${reason}\n${stack}`.trimEnd());
    }
    const eventPayload = markError(reason, code, stack);
    assignment.finish({ eventType: reportTypes.failed, eventPayload, shouldNotRetry: isFinal, retryAfterMs });
  }
}

/** encodeOutput returns the JSON of a call's result. It throws if nodes with this max-message would refuse it. */
export function encodeOutput(envelope: unknown, maxMessage: number): string {
  const text = JSON.stringify(envelope);
  const size = Buffer.byteLength(text);
  if (size > maxMessage) throw new NonRetryableError(describeTooLarge(size, `max-message is ${maxMessage}`));
  return text;
}

type FreeInput = Partial<Record<'space' | 'key' | 'fence' | 'reason', string>>;

/** Stored data can have queued runs of the free workflow that a client has triggered. These lack this priority or input. */
function isFreeRun({ priority }: AssignedAction, input: FreeInput | null, space: string): boolean {
  const hasTexts = [input?.key, input?.fence, input?.reason].every((value) => typeof value === 'string');
  return priority === freeRunPriority && input?.space === space && hasTexts;
}

/** The reasons with which attempts were aborted. A later call can await a promise that has failed with one of them. */
const cancellations = new WeakSet<object>();
const staleCancellation = 'the method has awaited a promise that failed when another task was cancelled';

function cancel(
  attempt: Attempt,
  reason = adapterIfUsed()?.cancellation() ??
    new DOMException('the call was cancelled, or has timed out', 'AbortError'),
): void {
  cancellations.add(reason);
  attempt.controller.abort(reason);
}
