import { randomUUID } from 'node:crypto';
import { EventEmitter } from 'node:events';
import { type Chunk, decodeValue, type Envelope, type SentChunk } from '../base/values.js';
import { untilAborted } from '../base/waiting.js';
import type { Call, InstanceInfo, Request } from '../caller.js';
import { decodeChunk } from '../definition.js';
import { CallError, codes } from '../errors.js';
import { describeFailure } from '../instances/failure.js';
import { currentScope, type Scope, type Task } from '../scope.js';

/** The default of a node's setting max-message. */
export const maxMessage = 4 << 20;

/** FakeRequest is a call that can have the user of a ticket, or the ID of a timer or of the failed call that it continues. */
export interface FakeRequest extends Request {
  readonly user?: string;
  readonly callId?: string;
  readonly isTimer?: boolean;
}

/** currentMethod returns the scope of the running method. Hooks and work that has outlived its method are ordinary callers. */
export function currentMethod(): Scope | undefined {
  const scope = currentScope();
  return scope && !scope.isHook && !scope.hasEnded ? scope : undefined;
}

/** FakeCall is a call in a test without a cluster. It keeps the streamed text and the outcome, as a cluster does. */
export class FakeCall implements Call<unknown> {
  /** True once the cluster has applied the call's commit. Then the call can't be cancelled any more. */
  hasCommitted = false;
  /** True if the key leaves the worker after the call. */
  releasesKey: boolean;
  /** The instance that the latest attempt has met. */
  instanceInfo: InstanceInfo | undefined;
  /** True once an attempt has begun a step with the option atMostOnce. */
  hasAtMostOnceStep = false;
  /** The calls that the method has made. */
  readonly children = new Set<FakeCall>();
  /** The number of attempts that have ended with an error or a timeout. */
  failures = 0;
  /** False if the pauses between the call's attempts don't move the clock; see FakePauses. */
  movesClock = true;
  /** The time at which a timer has started the call. It is infinite for other calls. */
  timerBeganMs = Number.POSITIVE_INFINITY;
  /** The value of hasAtMostOnceWork when the call has failed. An unfinished call below it may have counted then. */
  #wasSpent = false;
  /** The latest attempt. */
  task: Task | undefined;
  /** True during an attempt. */
  isRunning = false;
  readonly #chunks: SentChunk[] = [];
  /** The position of the first chunk that doesn't belong to a dead attempt. */
  #latestStart = 0;
  readonly #changes = new EventEmitter().setMaxListeners(0);
  #outcome: Envelope | CallError | undefined;
  #attempt: AbortController | undefined;

  constructor(
    readonly request: FakeRequest,
    readonly createdMs: number,
    readonly runId: string = randomUUID(),
  ) {
    this.releasesKey = request.metadata['limpet.release'] === 'true';
  }

  /** The ID that all tries of a timer or of a continued call share, or the ID of the run. */
  get callId(): string {
    return this.request.callId ?? this.runId;
  }

  get hasEnded(): boolean {
    return this.#outcome !== undefined;
  }

  /** Undefined until the call has ended. */
  get status(): string | undefined {
    return this.#outcome instanceof CallError ? this.#outcome.status : this.#outcome && 'COMPLETED';
  }

  /** True if a new run in the place of this call could repeat work that must run at most once, in it or anywhere below it. */
  get hasAtMostOnceWork(): boolean {
    if (this.#wasSpent || this.hasAtMostOnceStep) return true;
    if ([...this.children].some((child) => child.hasAtMostOnceWork)) return true;
    const outcome = this.#outcome;
    if (!this.request.method.atMostOnce) return false;
    if (!(outcome instanceof CallError)) return true;
    if (outcome.status === 'CANCELLED') return this.instanceInfo !== undefined;
    // An ordinary error is the method's own statement that it has failed.
    return outcome.code !== codes.crash || describeFailure(outcome.cause).isFinal;
  }

  /** beginAttempt returns the controller that aborts the new attempt. */
  beginAttempt(): AbortController {
    if (this.#chunks.at(-1)?.restart === false) this.add({ text: '', restart: true });
    this.isRunning = true;
    this.#attempt = new AbortController();
    return this.#attempt;
  }

  /** requeue records that an attempt has ended, and that another one will follow. */
  requeue(): void {
    this.isRunning = false;
    this.#latestStart = this.#chunks.length;
  }

  /** withLatestAttempt returns this call for a reader that skips the text of dead attempts. */
  withLatestAttempt(): Call<unknown> {
    return {
      runId: this.runId,
      result: () => this.result(),
      instance: () => this.instance(),
      cancel: () => this.cancel(),
      [Symbol.asyncIterator]: () => this.#read(this.#latestStart),
    };
  }

  abortAttempt(reason: Error): void {
    this.#attempt?.abort(reason);
  }

  add(chunk: SentChunk): void {
    this.#chunks.push(chunk);
    this.#changes.emit('change');
  }

  /** end sets the outcome, unless the call has ended before. */
  end(outcome: Envelope | CallError): void {
    this.#outcome ??= outcome;
    this.#wasSpent ||= this.status !== 'COMPLETED' && this.hasAtMostOnceWork;
    this.#attempt = undefined;
    this.#changes.emit('change');
  }

  /** onChange calls a listener after each chunk, and at the end. */
  onChange(listener: () => void): void {
    this.#changes.on('change', listener);
  }

  async cancel(): Promise<void> {
    if (this.hasCommitted) return;
    const error = new CallError(this.runId, 'CANCELLED', '');
    this.abortAttempt(error);
    this.end(error);
  }

  async result(): Promise<unknown> {
    while (!this.#outcome) await this.#nextChange();
    if (this.#outcome instanceof CallError) throw this.#outcome;
    return decodeValue(this.#outcome, 'output');
  }

  async instance(): Promise<InstanceInfo | undefined> {
    while (!this.#outcome) await this.#nextChange();
    return this.instanceInfo && { ...this.instanceInfo };
  }

  [Symbol.asyncIterator](): AsyncGenerator<Chunk> {
    return this.#read(0);
  }

  async *#read(start: number): AsyncGenerator<Chunk> {
    for (let next = start; next < this.#chunks.length || !this.#outcome; ) {
      const chunk = this.#chunks[next];
      if (chunk) {
        if (next++ === start && chunk.restart) continue; // this reader has no text to discard
        yield decodeChunk(chunk, this.request.method);
      } else {
        await this.#nextChange();
      }
    }
    await this.result();
  }

  async #nextChange(): Promise<void> {
    const signals = [this.request.signal, currentMethod()?.task?.signal].filter((signal) => signal !== undefined);
    let wake = () => {};
    const change = new Promise<void>((resolve) => {
      wake = resolve;
    });
    this.#changes.once('change', wake);
    await untilAborted(change, signals).finally(() => this.#changes.off('change', wake));
  }
}
