import { randomUUID } from 'node:crypto';
import { setImmediate as yieldToLoop } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { App, type StatefulClass, type StoredClass } from '../app.js';
import { type Address, type Backend, type Call, checkKey, type Request } from '../caller.js';
import type { Definition, Method } from '../definition.js';
import { CallError, ClusterError, codes } from '../errors.js';
import { describeFailure } from '../failure.js';
import { freeRetries, Instances } from '../instances.js';
import { KeyQueue } from '../key-queue.js';
import { aDelay, anObject, checkOptions, invalid, show, toMilliseconds } from '../options.js';
import type { Context } from '../sdk-types.js';
import { encodeState } from '../state-json.js';
import { checkNames } from '../state-type.js';
import type { Stateful } from '../stateful.js';
import type { Stored } from '../stored.js';
import { decodeValue, type Envelope } from '../values.js';
import type { Commit } from '../wire/generated.js';
import { FakeCall } from './fake-call.js';
import { FakeStore, hasData, type StoredTimer } from './fake-store.js';

/** FakeTimer is a timer whose call hasn't completed. */
export interface FakeTimer {
  /** The name of the method in lower case. */
  readonly method: string;
  readonly argument: unknown;
  /** The time of the next try. */
  readonly due: Date;
  readonly failures: number;
  /** The error of the latest try. */
  readonly error: CallError | undefined;
}

/** Space has the instances of a class, and the fences of the keys on the worker, least recently used first. */
interface Space {
  readonly instances: Instances;
  readonly fences: Map<string, number>;
}

class TimeoutError extends Error {}

const workerKilled = new Error('the worker was killed');
const stateReplaced = new Error('the state was replaced during the call');

/** advance gives up after this many rounds of timers at one moment. */
const maxRounds = 10_000;

/**
 * FakeCluster executes all calls of an app's classes in this process, until it is stopped. It stands in for a cluster
 * with one worker, and uses the worker's code for instances and hooks. `idle`, `age`, `backoff`, `startTimeout` and
 * `record` have no effect. Stored classes have their state, timers and `keep`, with a clock that only `advance` moves.
 */
export class FakeCluster {
  /** The errors of hooks that a real worker would log. */
  readonly errors: string[] = [];

  readonly #calls = new Map<string, FakeCall>();
  readonly #queue = new KeyQueue();
  readonly #previousBackend: Backend | undefined;
  readonly #context: Context<unknown> | undefined;
  readonly #store = new FakeStore();
  readonly #timerCalls = new Set<Promise<unknown>>();
  #isStopping = false;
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
      readState: async (definition, key) => {
        const row = this.#store.get(definition, key);
        return hasData(row) ? row.stored : undefined;
      },
      listKeys: async (definition, { prefix, after, limit }) => {
        const compare = (a: string, b: string) => Buffer.compare(Buffer.from(a), Buffer.from(b));
        const keys = this.#store.rows.filter((row) => row.definition === definition).map(({ key }) => key);
        return keys
          .filter((key) => key.startsWith(prefix) && compare(key, after) > 0)
          .sort(compare)
          .slice(0, limit);
      },
    };
  }

  /** The time for timers and `keep`. It begins with the real time. */
  get now(): Date {
    return new Date(this.#store.nowMs);
  }

  /**
   * Moves the clock by a duration such as '10m'. At each time at which timers are due, it waits until their calls have
   * ended. A timer whose call fails is tried again after a pause, as in a real cluster. `timers` shows its error.
   */
  async advance(duration: string): Promise<void> {
    if (!aDelay.accepts(duration)) throw invalid('advance', 'duration', duration, aDelay.allowed);
    const store = this.#store;
    const endMs = store.nowMs + toMilliseconds(duration);
    for (let rounds = 0; !this.#isStopping; ) {
      this.#startDueTimers();
      if (this.#timerCalls.size > 0) {
        if (++rounds > maxRounds)
          throw new Error('timers that are due at once set each other without end; compare at with now');
        await Promise.all(this.#timerCalls);
        continue;
      }
      const unused = store.rows.filter(
        ({ definition, key, timers }) => timers.length === 0 && !this.#queue.isBusy(`${definition.name}/${key}`),
      );
      const expired = unused.find(({ expiresMs }) => expiresMs <= store.nowMs);
      if (expired) {
        await this.#replace(expired.definition, expired.key, {});
        continue;
      }
      if (store.nowMs >= endMs) return;
      const nextMs = Math.min(endMs, store.waitingTimers()[0]?.timer.dueMs ?? endMs);
      store.nowMs = unused.reduce((earliest, { expiresMs }) => Math.min(earliest, expiresMs), nextMs);
      rounds = 0;
    }
  }

  /** Returns the timers of a key by name. */
  timers(declared: StoredClass<Stored<object>>, key: string | number): Record<string, FakeTimer> {
    const { timers } = this.#store.get(...this.#storedKey(declared, key));
    const describe = (timer: StoredTimer): FakeTimer => {
      const { method, dueMs, failures, error } = timer;
      return {
        method,
        argument: decodeValue({ input: inputOf(timer) }, 'input'),
        due: new Date(dueMs),
        failures,
        error,
      };
    };
    return Object.fromEntries(timers.map((timer) => [timer.name, describe(timer)]));
  }

  /** Replaces the state of a key with fields of any shape, such as those of older code, and removes its timers. */
  async setState(declared: StoredClass<Stored<object>>, key: string | number, fields: object): Promise<void> {
    await this.#replace(...this.#storedKey(declared, key), fields);
  }

  /** Deletes the state and the timers of a key, like `limpet key delete`. */
  async delete(declared: StoredClass<Stored<object>>, key: string | number): Promise<void> {
    await this.#replace(...this.#storedKey(declared, key), {});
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
    // The result and the commit reach the cluster together, so the call stays completed.
    if (first.request.definition.stateType) return first.result() as Promise<Result>;
    return this.#start(new FakeCall(first.request, first.runId)).result() as Promise<Result>;
  }

  /** Waits for all calls, saves and closes all instances, and disconnects the app. Rejects if `save` keeps failing. */
  async stop(): Promise<void> {
    const failures: unknown[] = [];
    this.#isStopping = true;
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
    void this.#enqueue(call);
    return call;
  }

  #enqueue(call: FakeCall, timer?: StoredTimer): Promise<void> {
    const { definition, key } = call.request;
    this.#calls.set(call.runId, call);
    return this.#queue.run(`${definition.name}/${key}`, async () => {
      if (timer) await yieldToLoop(); // a timer that keeps setting itself must not starve the test
      await this.#makeRoom(definition, key);
      const outcome = await this.#execute(call);
      if (call.releasesKey) await this.#free(definition, key).catch(() => {}); // the error is in this.errors
      if (timer && outcome instanceof CallError) this.#store.pause(timer, outcome);
      call.end(outcome);
    });
  }

  #startDueTimers(): void {
    for (const { row, timer } of this.#store.waitingTimers()) {
      if (timer.dueMs > this.#store.nowMs || this.#isStopping) return;
      const { definition, key } = row;
      const method = definition.methods.find(({ name }) => name.toLowerCase() === timer.method) as Method;
      const options = { metadata: {}, signal: undefined, idempotencyKey: undefined };
      timer.call = new FakeCall({ definition, method, key, input: inputOf(timer), ...options });
      const ended: Promise<unknown> = this.#enqueue(timer.call, timer).then(() => this.#timerCalls.delete(ended));
      this.#timerCalls.add(ended);
    }
  }

  #commit(call: FakeCall, commit: Commit): void {
    const { definition, key } = call.request;
    if (commit.baseVersion !== this.#store.get(definition, key).version) throw stateReplaced;
    this.#store.commit(call, commit);
    call.hasCommitted = true;
    call.releasesKey ||= commit.destroy;
    if (commit.timers.length > 0) this.#startDueTimers();
  }

  async #replace(definition: Definition, key: string, state: object): Promise<void> {
    const fields = encodeState(state);
    checkNames(fields);
    this.#store.replace(definition, key, fields);
    await this.#enqueueFree(definition, key);
  }

  #storedKey(declared: StatefulClass<Stateful>, key: unknown): [Definition, string] {
    const definition = this.app.definitionOf(declared);
    if (!definition.stateType) throw new TypeError(`${definition.title} has no stored state: extend Stored`);
    return [definition, checkKey(definition, key)];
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
        if (error === workerKilled || error === stateReplaced) continue; // this doesn't use a retry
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
      let commit: Commit | undefined;
      const store = {
        version: this.#store.get(definition, key).version,
        load: async () => this.#store.get(definition, key),
        // The next call of the key begins only after the commit.
        attach: async (attached: Commit) => {
          commit = attached;
        },
      };
      const complete = (output: Envelope) => {
        if (commit && !signal.aborted) this.#commit(call, commit);
        resolve(output);
      };
      const task = { key, fence, runId: call.runId, signal, stream, renewFence, store, context: this.#context };
      instances.call(method, { input }, task).then(complete).catch(reject);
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

function inputOf({ argument }: StoredTimer): unknown {
  return argument ? JSON.parse(argument) : undefined;
}
