import { CallTimes } from '../base/times.js';
import { messageOf } from '../errors.js';
import { kinds } from './call-stream.js';
import { encodeRequest } from './connection.js';
import type { AssignedAction, Commit, StepActionEvent, TextChunk } from './generated.js';
import { forever, type Link, reportTypes } from './link.js';
import type { Init } from './protobuf.js';
import type { Text, TextSource } from './text-rounds.js';

/** Nodes accept a completion without a start, so most attempts need only one report. */
const startDelayMs = 20;
const batchBytes = 12_000;
const chunkBytes = 14; // without the text

export function reportOf(action: AssignedAction, fields: Init<StepActionEvent>): Init<StepActionEvent> {
  const { jobRunId, taskRunExternalId, retryCount } = action;
  return { jobRunId, taskRunExternalId, retryCount, ...fields };
}

export function describeDrop(problem: string): string {
  return `the rest of this attempt's text is dropped, and the call goes on: ${problem}`;
}

/** Assignment sends everything about one attempt of a method: its start, its text and its end. */
export class Assignment implements TextSource {
  readonly times = new CallTimes();
  #startTimer: NodeJS.Timeout | undefined = setTimeout(() => this.#reportStart(true), startDelayMs).unref();
  /** Removes the start that the thread of the heartbeats reports if the timer can't run. */
  #removeStartCopy: (() => void) | undefined;
  #nextIndex = 0;
  readonly #unsent: TextChunk[] = [];
  #sending: Promise<void> | undefined;
  #flushes = 0;
  /** The index of the first dropped chunk, from the drop on. */
  #droppedIndex: number | undefined;
  #commit: Commit | undefined;
  #markReported = () => {};

  constructor(
    private readonly link: Link,
    readonly action: AssignedAction,
    private readonly attempt: { readonly signal: AbortSignal; warn(message: string): void },
  ) {
    this.#removeStartCopy = link.reportStartIfBlocked(action);
  }

  get signal(): AbortSignal {
    return this.attempt.signal;
  }

  get waitsForRound(): boolean {
    return this.link.texts.has(this);
  }

  takeIndex(): number {
    return this.#nextIndex++;
  }

  addText(text: string, isJson: boolean): void {
    if (this.#droppedIndex !== undefined) return;
    this.#unsent.push({ index: this.takeIndex(), text, isJson });
    this.#startSending();
  }

  /** dropText discards all later text. Readers learn of it after the earlier text. */
  dropText(): void {
    if (this.#droppedIndex !== undefined) return;
    this.#droppedIndex = this.takeIndex();
    this.#startSending();
  }

  /** flush waits until the cluster has accepted or refused all text. */
  async flush(): Promise<void> {
    if (!this.#sending) return;
    this.#flushes++;
    this.link.texts.leave(this);
    while (this.#sending) await this.#sending;
    this.#flushes--;
  }

  /** nextText returns the oldest chunks that fit into one request. They stay in the queue. */
  nextText(): Text {
    let count = 0;
    let bytes = 0;
    for (const { text } of this.#unsent) {
      const size = Buffer.byteLength(text) + chunkBytes;
      if (count > 0 && bytes + size > batchBytes) break;
      count++;
      bytes += size;
    }
    const { taskRunExternalId: taskRunId, retryCount: attempt } = this.action;
    return { request: { taskRunId, attempt, chunks: this.#unsent.slice(0, count) }, count, bytes };
  }

  /** attach adds a commit to the completion. The result resolves when a node has answered the report of the end. */
  attach(commit: Commit): Promise<void> {
    this.#commit = commit;
    return new Promise((resolve) => {
      this.#markReported = resolve;
    });
  }

  /** finish reports the end after all text. Without fields, the attempt has been cancelled, and needs no report. */
  finish(fields?: Init<StepActionEvent>): void {
    this.#reportStart(fields?.eventType === reportTypes.failed);
    if (fields) this.link.sendLater(this.#reportEnd(fields).then(this.#markReported));
    else this.#markReported();
    if (!fields) this.#dropStartCopy();
  }

  #reportStart(isNeeded: boolean): void {
    if (!this.#startTimer) return;
    clearTimeout(this.#startTimer);
    this.#startTimer = undefined;
    if (!isNeeded) return;
    this.link.sendLater(this.link.report(reportOf(this.action, { eventType: reportTypes.started })));
    this.#dropStartCopy();
  }

  /** dropStartCopy must wait until the link has a report with a copy of its own, because a block can begin in between. */
  #dropStartCopy(): void {
    this.#removeStartCopy?.();
    this.#removeStartCopy = undefined;
  }

  async #reportEnd(fields: Init<StepActionEvent>): Promise<void> {
    if (fields.eventType === reportTypes.failed) this.times.noteFailure();
    const times = this.times.finish();
    await this.flush();
    const report = reportOf(this.action, fields);
    const commit = report.eventType === reportTypes.completed ? this.#commit : undefined;
    this.#commit = undefined; // background work of the method can keep this object alive
    const sending = commit ? this.link.commit(report, commit, times) : this.link.report(report, times);
    this.#dropStartCopy();
    await sending;
  }

  #startSending(): void {
    this.#reportStart(true);
    if (!this.signal.aborted) this.#sending ??= this.#sendText();
  }

  async #sendText(): Promise<void> {
    while (this.#unsent.length > 0 && !this.signal.aborted) {
      const round = this.#isUrgent() ? undefined : this.link.texts.join(this);
      const stored = round ? await round : 0;
      const batch = this.#unsent.splice(0, stored || this.nextText().count);
      if (stored > 0 || this.signal.aborted) continue;
      await this.#sendBatch(batch).catch((error: unknown) => this.#handleRefusal(batch, error));
    }
    if (this.#droppedIndex !== undefined) {
      const { taskRunExternalId: taskRunId, retryCount: attempt } = this.action;
      const request = { taskRunId, attempt, droppedIndex: this.#droppedIndex };
      // The call must complete even if its readers aren't told.
      await this.link.nodes.call('PutText', request, { ...forever, signal: this.signal }).catch(() => {});
    }
    this.#sending = undefined;
  }

  /** The first word, text that somebody waits for, and a full request don't wait for a round. */
  #isUrgent(): boolean {
    return this.#unsent[0]?.index === 0 || this.#flushes > 0 || this.nextText().count < this.#unsent.length;
  }

  #handleRefusal(batch: readonly TextChunk[], error: unknown): void {
    const problem = `the cluster has refused streamed text: ${messageOf(error)}`;
    this.#unsent.length = 0;
    this.#droppedIndex = batch[0]?.index;
    this.attempt.warn(describeDrop(problem));
  }

  async #sendBatch(chunks: TextChunk[]): Promise<void> {
    const { taskRunExternalId: taskRunId, retryCount: attempt } = this.action;
    const request = encodeRequest('PutText', { taskRunId, attempt, chunks });
    await this.link.nodes.callQuickly('PutText', kinds.text, request, forever);
  }
}
