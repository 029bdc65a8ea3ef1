import type { SentChunk } from '../base/values.js';
import { untilAborted } from '../base/waiting.js';
import { ClusterError, messageOf } from '../errors.js';
import { type Connection, RpcError, type Stream } from './connection.js';
import type { WorkflowEvent, WorkflowRunEvent } from './generated.js';
import { describeOldNode } from './level.js';
import type { Nodes } from './nodes.js';

/** A caller gives up if no node has answered for this time. */
export const patienceMs = 120_000;
const idleMs = 5000;
const streamEvent = 6;

type Waiter = (outcome: WorkflowRunEvent | ClusterError) => void;

/**
 * Results has one stream for the results of all runs. It is also open while a trigger waits for its answer: a node that
 * has lost the others delays a trigger for 8 s, but ends its streams after 2 s, and so all calls go to another node sooner.
 */
export class Results {
  readonly #waiters = new Map<string, Set<Waiter>>();
  #stream: Stream<'SubscribeToWorkflowRuns'> | undefined;
  #reader: AbortController | undefined;
  #wasUsed = false;

  constructor(private readonly nodes: Nodes) {}

  keepOpen(): void {
    this.#wasUsed = true;
    if (!this.#reader) void this.#read();
  }

  async wait(runId: string, signals: readonly AbortSignal[]): Promise<WorkflowRunEvent> {
    const waiters = this.#waiters.get(runId) ?? new Set();
    let waiter: Waiter = () => {};
    const ended = new Promise<WorkflowRunEvent>((resolve, reject) => {
      waiter = (outcome) => (outcome instanceof ClusterError ? reject(outcome) : resolve(outcome));
    });
    this.#waiters.set(runId, waiters.add(waiter));
    this.#stream?.send({ workflowRunId: runId });
    this.keepOpen();
    try {
      return await untilAborted(ended, signals);
    } finally {
      if (waiters.delete(waiter) && waiters.size === 0) this.#waiters.delete(runId);
    }
  }

  async #read(): Promise<void> {
    const reader = new AbortController();
    this.#reader = reader;
    const closeIfIdle = () => {
      if (!this.#wasUsed && this.#waiters.size === 0) {
        reader.abort();
        this.#stream?.close();
        this.#reader = undefined;
        clearInterval(timer);
      }
      this.#wasUsed = false;
    };
    const timer = setInterval(closeIfIdle, idleMs).unref();
    try {
      await this.nodes.retry((connection) => this.#readFrom(connection), { patienceMs, signal: reader.signal });
    } catch (error) {
      if (reader.signal.aborted) return;
      this.#reader = undefined;
      clearInterval(timer);
      for (const [runId, waiters] of this.#waiters) for (const waiter of waiters) waiter(cannotWait(runId, error));
    }
  }

  async #readFrom(connection: Connection): Promise<never> {
    this.#stream = connection.start('SubscribeToWorkflowRuns', {
      onMessage: (event) => {
        for (const waiter of this.#waiters.get(event.workflowRunId) ?? []) waiter(event);
      },
    });
    for (const workflowRunId of this.#waiters.keys()) this.#stream.send({ workflowRunId });
    throw await this.#stream.ended;
  }
}

export function cannotWait(runId: string, error: unknown): ClusterError {
  const status = error instanceof ClusterError ? error.status : undefined;
  return new ClusterError(`can't wait for the run ${runId}, which may continue: ${messageOf(error)}`, status);
}

/**
 * TextReader passes each chunk of a run on once, although each new subscription repeats the chunks. A chunk is identified by
 * the attempt that has begun its text, and its index.
 */
export class TextReader {
  /** The latest delivered chunk, and the attempt that the task had then. */
  #last = { textAttempt: -1, index: -1, attempt: 0 };
  /** Whether text was delivered since the latest mark of a new attempt. */
  #hasText = false;

  constructor(
    private readonly runId: string,
    private readonly latestAttempt: boolean,
    private readonly deliver: (chunk: SentChunk) => void,
  ) {}

  /** readFrom returns when the run has ended. */
  async readFrom(connection: Connection, signal: AbortSignal): Promise<void> {
    let hasEnded = false;
    let isOldNode = false;
    const onMessage = (event: WorkflowEvent) => {
      hasEnded ||= event.hangup;
      if ((event.retryCount ?? 0) > this.#last.attempt) this.#markNewAttempt();
      if (event.eventType !== streamEvent) return;
      // Without the attempt, the text of a later attempt would look like a repetition.
      if (event.limpetTextAttempt !== undefined) return this.#add(event.limpetTextAttempt, event);
      isOldNode = true;
      stream.close();
    };
    const stream = connection.start('SubscribeToWorkflowEvents', { onMessage });
    stream.sendLast({
      workflowRunId: this.runId,
      limpetLatestAttempt: this.latestAttempt,
      limpetWithDrops: true,
    });
    const reason = await untilAborted(stream.ended, [signal]).finally(stream.close);
    if (isOldNode) throw new RpcError('UNIMPLEMENTED', describeOldNode("it doesn't name the attempt of a chunk"));
    if (!hasEnded) throw reason;
  }

  #add(textAttempt: number, event: WorkflowEvent): void {
    const index = event.eventIndex ?? 0;
    const advance = textAttempt - this.#last.textAttempt;
    const isSameText = advance === 0;
    const isRepetition = isSameText && index <= this.#last.index;
    const isDiscarded = isSameText && !this.#hasText;
    if (advance < 0 || isRepetition || isDiscarded) return;
    if (!isSameText) this.#markNewAttempt();
    const missing = index - (isSameText ? this.#last.index + 1 : 0);
    this.#last = { textAttempt, index, attempt: event.retryCount ?? 0 };
    this.#hasText = true;
    const { eventPayload, limpetIsJson: isJson, limpetIsDropped: dropped } = event;
    this.deliver({
      text: eventPayload,
      restart: false,
      ...(missing > 0 && { missing }),
      ...(isJson && { isJson }),
      ...(dropped && { dropped }),
    });
  }

  #markNewAttempt(): void {
    if (this.#hasText) this.deliver({ text: '', restart: true });
    this.#hasText = false;
  }
}
