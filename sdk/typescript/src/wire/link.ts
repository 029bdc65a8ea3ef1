import { randomUUID } from 'node:crypto';
import type { Log } from '../base/log.js';
import type { Settings } from '../base/settings.js';
import { pause, within } from '../base/waiting.js';
import { describeTooLarge, markError, messageOf } from '../errors.js';
import type { FencedKey } from '../scope.js';
import type { LoadedState } from '../state/key-state.js';
import { Addresses } from './addresses.js';
import { LateCalls, LoopWatch } from './blocked-loop.js';
import { type Kind, kinds } from './call-stream.js';
import { Companion, type Jobs } from './companion.js';
import {
  type Connection,
  encodeRequest,
  hasCode,
  type Name,
  type Request,
  type Response,
  RpcError,
} from './connection.js';
import type { Folders } from './folders.js';
import type { AssignedAction, Commit, LoadStateResponse, StepActionEvent, WorkerClass } from './generated.js';
import { Heartbeats } from './heartbeats.js';
import { waitForLevel } from './level.js';
import { LogLines } from './log-lines.js';
import { Nodes } from './nodes.js';
import type { Ports } from './ports.js';
import { encode, type Init } from './protobuf.js';
import type { ReportName } from './report-copies.js';
import { TextRounds } from './text-rounds.js';
import { Waits } from './waits.js';

export const actionTypes = { start: 0, cancel: 1 } as const;
export const reportTypes = { started: 1, completed: 2, failed: 3 } as const;
export const forever = { patienceMs: Number.POSITIVE_INFINITY };

const typeScript = 3;
/** Nodes take the version "limpet" for the Go SDK, whose durable tasks have another protocol. */
const sdkVersion = 'limpet-library';
/** A node delays a registration until the worker's identity is free. */
const registerMs = 28_000;
const drainPollMs = 100;
const leaveMs = 5000;
const logWaitMs = 2000;
const confirmMs = 15_000;
const renewMs = 15_000;
const rememberedAssignments = 10_000;
const keysPerRequest = 1000;
/** A larger completion follows a report of the start, because it may arrive after the delivery timeout. */
const slowReportBytes = 64 << 10;
/** Every node reads a message of this size, whatever its limit is. */
const alwaysAcceptedBytes = 64 << 10;

/** Offer is what a worker registers. */
export interface Offer {
  readonly name: string;
  readonly actions: readonly string[];
  readonly slots: Readonly<Record<string, number>>;
  readonly labels: Readonly<Record<string, string | number | undefined>>;
  /** The classes that have options for the cluster. */
  readonly classes: readonly Partial<WorkerClass>[];
  /** The names of the classes with `record: false`. */
  readonly unrecorded: readonly string[];
}

/** Registration is the gRPC method and the request that register a workflow. */
export type Registration =
  ['PutWorkflow', Request<'PutWorkflow'> | Buffer] | ['PutClassWorkflow', Request<'PutClassWorkflow'>];

export interface Listener {
  onOpen(): void;
  /** Registers the workflows again. After a restore, a cluster that doesn't know the worker can lack them too. */
  onForgotten(): Promise<void>;
  onAction(action: AssignedAction): void;
}

/** The cluster refuses the worker, or with UNAVAILABLE, the worker has stopped. */
const finalCodes = [
  'FAILED_PRECONDITION',
  'UNAUTHENTICATED',
  'PERMISSION_DENIED',
  'INVALID_ARGUMENT',
  'UNIMPLEMENTED',
  'UNAVAILABLE',
];

function startOf({ jobRunId, taskRunExternalId, retryCount }: Init<StepActionEvent>): Init<StepActionEvent> {
  return { jobRunId, taskRunExternalId, retryCount, eventType: reportTypes.started };
}

/** Link connects a worker with its cluster: registration, assignments, heartbeats, reports and the drain. */
export class Link {
  readonly nodes: Nodes;
  readonly waits = new Waits((waits) => this.#call('ReportWaits', { waits }, 0));
  readonly texts = new TextRounds((texts) => this.nodes.call('PutTexts', { texts }, forever));
  workerId = '';
  isListening = false;
  /** By performance.now. */
  drainAnsweredAt = 0;
  readonly #headers = { 'limpet-incarnation': randomUUID() };
  /** The newer and the older assignments. */
  #seen: [Set<string>, Set<string>] = [new Set(), new Set()];
  readonly #unsent = new Set<Promise<unknown>>();
  readonly #lines: LogLines;
  #watch: LoopWatch | undefined;
  #heartbeats: Heartbeats | undefined;
  #companion: Companion | undefined;

  constructor(
    private readonly settings: Settings,
    private readonly log: Log,
  ) {
    this.nodes = new Nodes(new Addresses(settings), log);
    this.#lines = new LogLines((line) => this.nodes.call('PutLog', line, { patienceMs: leaveMs }, this.#headers), log);
  }

  /** start starts the thread of the heartbeats, and the companion if it has a job. The caller must call close. */
  start(jobs: Jobs): void {
    if (jobs.watchesWorker || jobs.disk || jobs.portClass)
      this.#companion = Companion.create(this.settings, this.#headers['limpet-incarnation'], this.log, jobs);
    this.#watch = new LoopWatch();
    this.#heartbeats = new Heartbeats(this.nodes, this.log, this.#watch, this.#companion?.forThread);
  }

  /** Only a worker with a disk may use it. */
  get folders(): Folders {
    return (this.#companion as Companion).folders;
  }

  /** Only a worker with ports may use it. */
  get ports(): Ports {
    return (this.#companion as Companion).ports;
  }

  /** checkCompanion throws if the companion can't serve the worker's disk or its ports. It returns the disk's ID, or ''. */
  async checkCompanion(): Promise<string> {
    return (await this.#companion?.check()) ?? '';
  }

  /** close fails all calls, and ends the companion and the thread. These stay while an abandoned method keeps its folder. */
  async close(): Promise<void> {
    this.nodes.close();
    this.#watch?.close();
    await this.#companion?.ports.stop();
    if (!this.#companion?.folders.deferUntilClosed(() => void this.#endCompanion())) await this.#endCompanion();
  }

  async #endCompanion(): Promise<void> {
    await this.#companion?.stop();
    this.#heartbeats?.close();
  }

  /** putWorkflows waits for the cluster's level first. It runs again after a restore, which can lower the level. */
  async putWorkflows(registrations: readonly Registration[]): Promise<void> {
    await waitForLevel(this.nodes, this.log);
    await Promise.all(registrations.map(([name, request]) => this.nodes.call(name, request, forever)));
  }

  /** serve registers the worker, and receives its assignments. It throws if the cluster refuses it, or after close. */
  async serve(offer: Offer, listener: Listener): Promise<never> {
    const calls = new LateCalls(
      (time) => this.#watch?.wasBlockedSince(time) ?? false,
      (actions) => this.#confirm(actions),
      (action) => listener.onAction(action),
    );
    for (;;) {
      await this.#register(offer);
      await within(1000, this.nodes.describe());
      try {
        await this.nodes.retry((connection) => this.#listen(connection, listener, calls), forever);
      } catch (error) {
        if (!(error instanceof RpcError) || finalCodes.includes(error.code)) throw error;
        this.log.warn(`the stream of tasks has ended, so the worker registers again: ${error.message}`);
        await pause(1000);
        if (error.code === 'NOT_FOUND') await listener.onForgotten();
      }
    }
  }

  /** findStaleAttempts returns the task runs of those assignments whose attempts the cluster has taken from this worker. */
  async findStaleAttempts(actions: readonly AssignedAction[], patienceMs = 0): Promise<Set<string>> {
    const all = actions.map((action) => ({ taskRunId: action.taskRunExternalId, attempt: action.retryCount }));
    const stale = new Set<string>();
    while (all.length > 0) {
      const { attempts } = await this.#call(
        'FindStaleAttempts',
        { attempts: all.splice(0, keysPerRequest) },
        patienceMs,
      );
      for (const { taskRunId } of attempts) stale.add(taskRunId);
    }
    return stale;
  }

  /** sendLater makes the worker wait for some work before it leaves. The work must not reject. */
  sendLater(work: Promise<unknown>): void {
    const tracked: Promise<unknown> = work.then(() => this.#unsent.delete(tracked));
    this.#unsent.add(tracked);
  }

  /** storeLine stores a log line with an attempt. It doesn't wait. */
  storeLine({ taskRunExternalId, retryCount }: AssignedAction, level: string, line: string): void {
    this.sendLater(this.#lines.send(taskRunExternalId, retryCount, level, line));
  }

  /** reportStartIfBlocked has the start of an attempt reported if the event loop is blocked before the result is called. */
  reportStartIfBlocked(attempt: Init<StepActionEvent>): (() => void) | undefined {
    return this.#heartbeats?.reports.add('SendStepActionEvent', encodeRequest('SendStepActionEvent', startOf(attempt)));
  }

  /** report repeats a report until a node accepts or refuses it, and never rejects. times is the header limpet-call-times. */
  async report(event: Init<StepActionEvent>, times = ''): Promise<void> {
    const lines = event.eventType === reportTypes.failed && this.#lines.unsentOf(event.taskRunExternalId ?? '');
    if (lines) await within(logWaitMs, lines); // nodes refuse lines while a task waits for a retry
    const request = encodeRequest('SendStepActionEvent', event);
    if (request.length > slowReportBytes) this.#reportStart(event);
    try {
      await this.#sendReport('SendStepActionEvent', kinds.report, request, times);
    } catch (error) {
      if (hasCode(error, 'UNAVAILABLE')) return; // the worker has stopped
      if (request.length <= alwaysAcceptedBytes) {
        this.log.warn(
          `the cluster has refused a report about the task run ${event.taskRunExternalId}: ${messageOf(error)}`,
        );
      } else if (event.eventType === reportTypes.completed) {
        // Without a report, the attempt would last until its timeout.
        const eventPayload = markError(describeTooLarge(request.length, messageOf(error)));
        await this.report({ ...event, eventType: reportTypes.failed, eventPayload, shouldNotRetry: true }, times);
      } else {
        const eventPayload = `${event.eventPayload?.slice(0, alwaysAcceptedBytes / 8)} (cut off)`;
        await this.report({ ...event, eventPayload }, times);
      }
    }
  }

  /** commit is like report, for the completion of a call of a stored class. */
  async commit(completion: Init<StepActionEvent>, commit: Commit, times: string): Promise<void> {
    const { taskRunExternalId: taskRunId, retryCount: attempt, jobRunId: proof, eventPayload: output } = completion;
    const request = encodeRequest('CommitCall', { taskRunId, attempt, proof, output, commit });
    if (request.length > slowReportBytes) this.#reportStart(completion);
    try {
      await this.#sendReport('CommitCall', kinds.commit, request, times);
    } catch (error) {
      if (hasCode(error, 'UNAVAILABLE')) return; // the worker has stopped
      // Without a report, the attempt would last until its timeout.
      const eventPayload = markError(`the cluster has refused the commit: ${messageOf(error)}`);
      await this.report({ ...completion, eventType: reportTypes.failed, eventPayload }, times);
    }
  }

  /** loadState returns the state of a task run's key. It tries until the signal aborts. */
  async loadState(taskRunId: string, signal: AbortSignal): Promise<LoadedState> {
    const request = { workerId: this.workerId, taskRunId };
    return readState(await this.nodes.call('LoadState', request, { ...forever, signal }, this.#headers));
  }

  /**
   * drain lets the cluster free all keys. While no node answers, it calls mayGiveUp to learn whether there is anything
   * left to wait for. If not, or when the time is over, it throws.
   */
  async drain(seconds: number, mayGiveUp: () => boolean): Promise<void> {
    const deadline = performance.now() + seconds * 1000;
    for (; ; await pause(drainPollMs)) {
      const leftMs = Math.round(deadline - performance.now());
      try {
        const request = { deadlineMs: Math.max(1000, leftMs), reason: 'the worker is stopping' };
        const { drain } = await this.#call('DrainWorker', request, 1000);
        this.drainAnsweredAt = performance.now();
        if (drain?.drained || leftMs <= 0) return;
      } catch (error) {
        if (!hasCode(error, 'UNAVAILABLE') || performance.now() >= deadline || mayGiveUp()) throw error;
      }
    }
  }

  /** renewFence returns a higher fence for the key of a task run. */
  async renewFence(taskRunId: string, fence: number): Promise<number> {
    const renewed = await this.#call('RenewFence', { taskRunId, fence }, renewMs).catch((error: unknown) => {
      throw new Error(`can't get a new fence for the next instance: ${messageOf(error)}`);
    });
    return renewed.fence;
  }

  /** claimResource asks for an amount in thousandths until the signal aborts. It returns false if the key has left the worker. */
  async claimResource(space: string, key: FencedKey, amount: number, signal: AbortSignal): Promise<boolean> {
    const request = { workerId: this.workerId, key: { space, ...key }, amount };
    try {
      return !(await this.nodes.call('ClaimResource', request, { ...forever, signal }, this.#headers)).isStale;
    } catch (error) {
      throw new Error(`can't claim its resource: ${messageOf(error)}`);
    }
  }

  /** findStale returns the given keys that aren't bound to this worker with their fence any more. */
  async findStale(space: string, fenced: readonly FencedKey[]): Promise<FencedKey[]> {
    const stale: FencedKey[] = [];
    for (let first = 0; first < fenced.length; first += keysPerRequest) {
      const keys = fenced.slice(first, first + keysPerRequest).map(({ key, fence }) => ({ space, key, fence }));
      stale.push(...(await this.#call('FindStaleKeys', { keys }, 3000)).keys);
    }
    return stale;
  }

  /** leave sends the last reports, and removes the worker from the cluster. If that fails, its lease expires. */
  async leave(): Promise<void> {
    await within(leaveMs, Promise.all(this.#unsent));
    const leaving = this.#call('Unsubscribe', {}, leaveMs).catch(() => {});
    await within(leaveMs, leaving);
  }

  #reportStart(attempt: Init<StepActionEvent>): void {
    this.sendLater(this.report(startOf(attempt)));
  }

  /** sendReport keeps a copy for the thread of the heartbeats, unless a second upload would be too slow. */
  async #sendReport(name: ReportName, kind: Kind, request: Buffer, times: string): Promise<void> {
    const removeCopy = request.length <= slowReportBytes ? this.#heartbeats?.reports.add(name, request) : undefined;
    try {
      await this.nodes.callQuickly(name, kind, request, forever, times);
    } finally {
      removeCopy?.();
    }
  }

  /** confirm implements Confirm. If no node answers the question, the attempts run, as they do without a block. */
  async #confirm(actions: readonly AssignedAction[]): Promise<ReadonlySet<string>> {
    await Promise.all(actions.map((action) => this.report(startOf(action))));
    return this.findStaleAttempts(actions, confirmMs).catch(() => new Set());
  }

  #call<N extends Name>(name: N, request: Request<N>, patienceMs: number): Promise<Response<N>> {
    const own = { ...(request as object), workerId: this.workerId } as Request<N>;
    return this.nodes.call(name, own, { patienceMs }, this.#headers);
  }

  async #register({ name, actions, slots, labels, classes, unrecorded }: Offer): Promise<void> {
    const encodedLabels = Object.entries(labels)
      .filter(([, value]) => value !== undefined)
      .map(([label, value]) => [label, typeof value === 'number' ? { intValue: value } : { strValue: value }]);
    const request = {
      workerName: name,
      actions,
      slotConfig: slots,
      labels: Object.fromEntries(encodedLabels),
      runtimeInfo: { sdkVersion, language: typeScript, languageVersion: process.version, os: process.platform },
    };
    const tries = { ...forever, tryMs: registerMs };
    const companion = await this.#companion?.name();
    const disk = await this.checkCompanion();
    const declared = encode('WorkerClasses', { classes, unrecorded, ...(disk && { disk }) }).toString('base64');
    const headers = {
      ...this.#headers,
      ...(companion && { 'limpet-companion': companion }),
      ...(declared && { 'limpet-classes-bin': declared }),
    };
    ({ workerId: this.workerId } = await this.nodes.call('Register', request, tries, headers));
    this.#companion?.setWorker(this.workerId, this.nodes.address);
  }

  async #listen(connection: Connection, listener: Listener, calls: LateCalls): Promise<never> {
    const stream = connection.start('ListenV2', {
      headers: { ...this.#headers, 'limpet-filters-repeats': 'true', 'limpet-accepts-state': 'true' },
      onOpen: () => {
        this.isListening = true;
        listener.onOpen();
      },
      onMessage: (action) => {
        if (action.actionType === actionTypes.cancel) calls.cancel(action);
        else if (this.#isNew(action)) calls.start(action);
      },
    });
    stream.sendLast({ workerId: this.workerId });
    const stopHeartbeats = this.#heartbeats?.sendTo(connection, this.workerId, this.#headers);
    const reason = await stream.ended;
    stopHeartbeats?.();
    this.isListening = false;
    throw reason;
  }

  /** A node repeats an assignment until its start is reported. After a restore, a new one has another job ID. */
  #isNew({ taskRunExternalId, retryCount, durableTaskInvocationCount, jobRunId, jobId }: AssignedAction): boolean {
    const key = [taskRunExternalId, retryCount, durableTaskInvocationCount, jobRunId || jobId].join(' ');
    if (this.#seen.some((keys) => keys.has(key))) return false;
    if (this.#seen[0].size >= rememberedAssignments) this.#seen = [new Set(), this.#seen[0]];
    this.#seen[0].add(key);
    return true;
  }
}

/** readState converts the answer of LoadState, or the state in an assignment. */
export function readState({ version, cursor, fields, lists }: LoadStateResponse): LoadedState {
  return { version, cursor, lists, stored: new Map(fields.map(({ name, value }) => [name, value])) };
}
