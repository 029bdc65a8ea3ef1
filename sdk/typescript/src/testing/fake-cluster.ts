import { randomUUID } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import { App, type StatefulClass } from '../app.js';
import { type Address, type Backend, type Call, checkKey, type Request } from '../caller.js';
import type { Definition } from '../definition.js';
import { CallError, ClusterError, codes } from '../errors.js';
import { describeFailure } from '../failure.js';
import { freeRetries, Instances } from '../instances.js';
import { KeyQueue } from '../key-queue.js';
import { anObject, checkOptions, invalid, show } from '../options.js';
import type { Context } from '../sdk-types.js';
import type { Stateful } from '../stateful.js';
import type { Envelope } from '../values.js';
import { FakeCall } from './fake-call.js';

/** Space has the instances of a class, and the fences of the keys on the worker, least recently used first. */
interface Space {
  readonly instances: Instances;
  readonly fences: Map<string, number>;
}

class TimeoutError extends Error {}

const workerKilled = new Error('the worker was killed');

/**
 * FakeCluster executes all calls of an app's classes in this process, until it is stopped. It stands in for a cluster
 * with one worker, and uses the worker's code for instances and hooks. `idle` and `age` have no effect.
 */
export class FakeCluster {
  /** The errors of hooks that a real worker would log. */
  readonly errors: string[] = [];

  readonly #calls = new Map<string, FakeCall>();
  readonly #queue = new KeyQueue();
  readonly #previousBackend: Backend | undefined;
  readonly #context: Context<unknown> | undefined;
  #spaces = new Map<Definition, Space>();
  // Like a cluster's fences, these begin at the time in microseconds, so a store can outlive a test.
  static #lastFence = Date.now() * 1000;

  /** `context` is a mock for classes that use the SDK's context. */
  constructor(
    private readonly app: App,
    options: { context?: Partial<Context<unknown>> } = {},
  ) {
    if (!(app instanceof App)) throw invalid('FakeCluster', 'app', app, 'an App');
    checkOptions('FakeCluster', options, { context: anObject });
    this.#context = options.context as Context<unknown> | undefined;
    this.#previousBackend = app.fake;
    app.fake = {
      start: async (request) => this.#startOnce(request),
      call: (request) => this.#startOnce(request).result(),
      attach: async (runId, address) => this.#find(runId, address),
    };
  }

  /** Returns the instance of a key, or undefined if it isn't in memory. */
  instance<T extends Stateful>(declared: StatefulClass<T>, key: string | number): T | undefined {
    const definition = this.app.definitionOf(declared);
    return this.#spaceOf(definition).instances.get(checkKey(definition, key)) as T | undefined;
  }

  /** Makes a key leave the worker after its earlier calls, as an eviction does. Rejects if `save` keeps failing. */
  async release(declared: StatefulClass<Stateful>, key: string | number): Promise<void> {
    const definition = this.app.definitionOf(declared);
    await this.#enqueueFree(definition, checkKey(definition, key));
  }

  /** Drops all instances without `save` and `close`. Running calls start again, with new instances and fences. */
  killWorker(): void {
    this.#spaces = new Map();
    for (const call of this.#calls.values()) call.abortAttempt(workerKilled);
  }

  /** Kills the worker after a call, and executes the same run again, as if the worker had died before answering. */
  async repeat<Result>(call: Call<Result>): Promise<Result> {
    const first = this.#calls.get(call?.runId);
    if (!first) throw invalid('repeat', 'the argument', call, 'a call that this worker has started');
    await first.result().catch(() => {});
    this.killWorker();
    return this.#start(new FakeCall(first.request, first.runId)).result() as Promise<Result>;
  }

  /** Waits for all calls, saves and closes all instances, and disconnects the app. Rejects if `save` keeps failing. */
  async stop(): Promise<void> {
    const failures: unknown[] = [];
    // Calls and hooks can start further calls.
    do {
      await this.#queue.whenIdle();
      for (const [definition, { fences }] of this.#spaces) {
        for (const key of [...fences.keys()]) {
          await this.#enqueueFree(definition, key).catch((error) => failures.push(error));
        }
      }
    } while ([...this.#spaces.values()].some(({ fences }) => fences.size > 0));
    this.app.fake = this.#previousBackend;
    if (failures.length > 0) throw failures[0];
  }

  /** startOnce starts a call, or returns the earlier call with the same idempotency key. */
  #startOnce(request: Request): FakeCall {
    const { method, key, idempotencyKey } = request;
    const isSame = ({ request: other }: FakeCall) =>
      other.idempotencyKey === idempotencyKey && other.method === method && other.key === key;
    const earlier = idempotencyKey ? [...this.#calls.values()].find(isSame) : undefined;
    if (earlier && !isDeepStrictEqual(earlier.request.input, request.input)) {
      throw new ClusterError(`an earlier call with the idempotencyKey ${show(idempotencyKey)} had another input`, 409);
    }
    return earlier ?? this.#start(new FakeCall(request));
  }

  #find(runId: string, { method, key }: Address): FakeCall {
    const call = this.#calls.get(runId);
    if (call?.request.method === method && call.request.key === key) return call;
    throw new ClusterError(`the run ${runId} is not a call of ${method.title} for this key`, 404);
  }

  #start(call: FakeCall): FakeCall {
    const { definition, key, metadata } = call.request;
    const release = metadata['limpet.release'] === 'true';
    this.#calls.set(call.runId, call);
    void this.#queue.run(`${definition.name}/${key}`, async () => {
      await this.#makeRoom(definition, key);
      const outcome = await this.#execute(call);
      if (release) await this.#free(definition, key).catch(() => {}); // the error is in this.errors
      call.end(outcome);
    });
    return call;
  }

  /** makeRoom evicts the key that has been idle longest. Unlike in a cluster, a key doesn't wait if all are busy. */
  async #makeRoom(definition: Definition, key: string): Promise<void> {
    const { fences } = this.#spaceOf(definition);
    if (fences.has(key)) return;
    fences.set(key, ++FakeCluster.#lastFence);
    if (fences.size <= (definition.maxKeys ?? Number.POSITIVE_INFINITY)) return;
    const oldest = [...fences.keys()].find((other) => !this.#queue.isBusy(`${definition.name}/${other}`));
    if (oldest) await this.#enqueueFree(definition, oldest).catch(() => {}); // the error is in this.errors
  }

  async #execute(call: FakeCall): Promise<Envelope | CallError> {
    let retries = call.request.method.retries;
    while (!call.hasEnded) {
      try {
        return await this.#attempt(call);
      } catch (error) {
        if (error === workerKilled) continue; // this doesn't use a retry
        const { code, reason, isFinal } = describeFailure(error);
        if (isFinal || retries-- === 0) {
          const failure = new CallError(
            call.runId,
            'FAILED',
            reason,
            error instanceof TimeoutError ? codes.timeout : code,
          );
          return Object.assign(failure, { cause: error });
        }
      }
    }
    return new CallError(call.runId, 'CANCELLED', '');
  }

  /** attempt rejects as soon as the attempt is aborted, even if the method continues. */
  #attempt(call: FakeCall): Promise<Envelope> {
    const { definition, method, key, input } = call.request;
    const { instances, fences } = this.#spaceOf(definition);
    const fence = fences.get(key) ?? ++FakeCluster.#lastFence;
    fences.delete(key);
    fences.set(key, fence);
    const controller = call.beginAttempt();
    const { signal } = controller;
    const stream = async (text: string) => {
      if (!signal.aborted) call.add({ text, restart: false });
    };
    const timeOut = () =>
      controller.abort(new TimeoutError(`${method.title} timed out after ${method.timeoutSeconds}s`));
    const timer = setTimeout(timeOut, method.timeoutSeconds * 1000);
    return new Promise<Envelope>((resolve, reject) => {
      signal.addEventListener('abort', () => reject(signal.reason));
      const renewFence = async () => {
        fences.set(key, ++FakeCluster.#lastFence);
        return FakeCluster.#lastFence;
      };
      const task = { key, fence, runId: call.runId, signal, stream, renewFence, context: this.#context };
      instances.call(method, { input }, task).then(resolve, reject);
    }).finally(() => clearTimeout(timer));
  }

  #enqueueFree(definition: Definition, key: string): Promise<void> {
    return this.#queue.run(`${definition.name}/${key}`, () => this.#free(definition, key));
  }

  async #free(definition: Definition, key: string): Promise<void> {
    const { instances, fences } = this.#spaceOf(definition);
    const fence = fences.get(key);
    if (fence === undefined) return;
    fences.delete(key);
    const task = {
      key,
      fence,
      runId: randomUUID(),
      signal: new AbortController().signal,
      stream: async () => {},
      context: this.#context,
    };
    for (let retries = freeRetries; ; retries--) {
      try {
        return await instances.free(task, retries === 0);
      } catch (error) {
        if (retries === 0 || describeFailure(error).isFinal) throw error;
      }
    }
  }

  #spaceOf(definition: Definition): Space {
    const record = (message: string) => this.errors.push(message);
    const space = this.#spaces.get(definition) ?? {
      instances: new Instances(definition, { warn: () => {}, error: record }, async () => []),
      fences: new Map(),
    };
    this.#spaces.set(definition, space);
    return space;
  }
}
