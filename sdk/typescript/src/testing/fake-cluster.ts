import { EventEmitter, once } from 'node:events';
import { setImmediate as yieldToLoop } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { App } from '../app.js';
import { KeyQueue } from '../base/key-queue.js';
import {
  aBoolean,
  aDelay,
  anObject,
  aWholeNumber,
  checkOptions,
  invalid,
  isText,
  show,
  toMilliseconds,
} from '../base/options.js';
import type { Context } from '../base/sdk-types.js';
import { stackOf } from '../base/stack.js';
import { decodeValue, type Envelope } from '../base/values.js';
import {
  type Address,
  type Backend,
  type Call,
  type Caller,
  type CallOptions,
  checkKey,
  createCaller,
  type StatefulClass,
  type StoredClass,
} from '../caller.js';
import { encodeOutput } from '../cluster/executor.js';
import { type Definition, describeTimerOnly, type Method } from '../definition.js';
import { CallError, ClusterError, codes, describeLargeArgument } from '../errors.js';
import { explainFailure } from '../instances/steps.js';
import { anObjectOfTotals, readTotals } from '../resource.js';
import { type FolderStore, isInsideKey, type PortRequest, type Task } from '../scope.js';
import { encodeState } from '../state/json.js';
import { maxSteps } from '../state/limits.js';
import { checkNames } from '../state/state-type.js';
import type { Stateful } from '../stateful.js';
import type { Stored } from '../stored.js';
import { aUser, type TicketRequest, type UrlRequest } from '../tickets.js';
import type { Commit, UnfinishedCall } from '../wire/generated.js';
import { currentMethod, FakeCall, type FakeRequest, maxMessage } from './fake-call.js';
import { FakeChildren, maxTimerCalls } from './fake-children.js';
import { FakeDisk } from './fake-disk.js';
import { readItems } from './fake-lists.js';
import { FakePauses, pauseAfter } from './fake-pauses.js';
import { type FakeBinding, FakeSpace, keyLeft } from './fake-space.js';
import { FakeSteps } from './fake-steps.js';
import { FakeStore, hasData, type Row, type StoredTimer } from './fake-store.js';
import { textSinkFor } from './fake-text.js';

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

class TimeoutError extends Error {}

const workerKilled = new Error('the worker was killed');
const stateReplaced = new Error('the state was replaced during the call');

/** advance gives up after this many rounds of timers at one moment. */
const maxRounds = 10_000;

/**
 * FakeCluster executes all calls of an app's classes in this process, until it is stopped. It stands in for a cluster
 * with one worker, and uses the worker's code for instances and hooks. `idle`, `age`, `startTimeout`,
 * `onStop`, `version` and `record` have no effect. Stored classes have their state, lists, timers, events and `keep`, with a clock
 * that only `advance` and the pauses between attempts move. No pause takes real time.
 * A ticket has its claims, but no signature and no address, so no browser can use it.
 * A Folder is a temporary directory. It outlives `release` and `killWorker`, and is deleted with its key, or by `stop`.
 * A Port has a real number and a real process. `createUrl` loads the key, and returns that server's own address.
 * Instead of a request, it starts a process again that has ended, and waits until it listens, or rejects with its output.
 * A Resource has no limit: its function runs before each load, and each key gets its amount.
 */
export class FakeCluster {
  /** The errors of hooks that a real worker would log. */
  readonly errors: string[] = [];

  readonly #calls = new Map<string, FakeCall>();
  readonly #queue = new KeyQueue();
  readonly #previousBackend: Backend | undefined;
  readonly #context: Context<unknown> | undefined;
  readonly #store = new FakeStore((row, path, committing) => this.#deleteFolder(row, path, committing));
  readonly #disk = new FakeDisk();
  readonly #steps: FakeSteps = new FakeSteps(
    () => this.killWorker(),
    ({ request }) => this.#store.get(request.definition, request.key).folder,
    (parent, runId) => this.#children.retryCall(parent, runId),
  );
  readonly #children = new FakeChildren(this.#steps);
  /** The unfinished calls of timers, and of shared methods. */
  readonly #timerCalls = new Set<FakeCall>();
  readonly #sharedCalls = new Set<FakeCall>();
  /** Reports changes of calls and of the keys on the worker. */
  readonly #changes = new EventEmitter().setMaxListeners(0);
  readonly #stopped = once(this.#changes, 'stopped');
  #isStopping = false;
  /** Resolves when the processes of killed workers have ended. */
  #killed: Promise<unknown> = Promise.resolve();
  readonly #spaces = new Map<Definition, FakeSpace>();
  readonly #pauses = new FakePauses(this.#store, {
    timerCalls: this.#timerCalls,
    isStopping: () => this.#isStopping,
    startDueTimers: () => this.#startDueTimers(false),
    noteChange: () => this.#noteChange(),
    nextChange: () => this.#nextChange(),
  });

  /** `context` is a mock for classes that use the SDK's context. `resources` is checked as in a worker, but limits nothing. */
  constructor(
    private readonly app: App,
    options: { context?: Partial<Context<unknown>>; resources?: Readonly<Record<string, number>> | undefined } = {},
  ) {
    if (!(app instanceof App)) throw invalid('FakeCluster', 'app', app, 'an App');
    checkOptions('FakeCluster', options, { context: anObject, resources: anObjectOfTotals });
    readTotals('FakeCluster', options.resources);
    this.#context = options.context as Context<unknown> | undefined;
    this.#previousBackend = app.fake;
    app.fake = {
      ...this.#callsWith({}),
      watch: (request, sink) =>
        this.#store.eventsOf(request.definition, request.key).watch(request, sink, this.#stopped),
      listCalls: async (definition, key) => this.#listCalls(definition, key),
      createTicket: async (definition, request) => unsignedTicket(definition, request, this.#store.nowMs),
      createUrl: (definition, request) => this.#createUrl(definition, request),
      readState: async (definition, key) => {
        const row = this.#store.get(definition, key);
        return hasData(row) ? row : undefined;
      },
      readList: async (definition, key, range) => readItems(this.#store.get(definition, key).lists, range),
      deleteKey: async (definition, key) => {
        if (!hasData(this.#store.get(definition, key)) && !this.#store.noteOf(definition, key)) return false;
        const isBusy = this.#isBusy(definition, key);
        const closing = this.#replace(definition, key, {}).catch(() => {}); // the error is in this.errors
        if (!isBusy) await closing; // a running call may be waiting for the caller
        return true;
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
   * The pauses between the attempts of such a call can move the clock further.
   */
  async advance(duration: string): Promise<void> {
    if (!aDelay.accepts(duration)) throw invalid('advance', 'duration', duration, aDelay.allowed);
    const store = this.#store;
    const endMs = store.nowMs + toMilliseconds(duration);
    for (const call of this.#timerCalls) call.movesClock = true;
    this.#noteChange();
    for (let rounds = 0; !this.#isStopping; ) {
      this.#startDueTimers(store.nowMs <= endMs);
      // A call that waits for room goes on only when the test releases a key.
      const canEnd = (call: FakeCall) =>
        this.#timerCalls.has(call) && this.#hasRoom(call.request) && !this.#pauses.waitsForClock(call);
      const started = [...this.#timerCalls].filter(canEnd);
      if (started.length > 0) {
        if (++rounds > maxRounds)
          throw new Error('timers that are due at once set each other without end; compare at with now');
        while (started.some(canEnd)) await this.#nextChange();
        continue;
      }
      const resuming = this.#pauses.letResumedCallsRun();
      if (resuming) {
        await resuming;
        continue;
      }
      const unused = store.rows.filter(
        ({ definition, key, timers }) => timers.length === 0 && !this.#isBusy(definition, key),
      );
      const expired = unused.find(({ expiresMs }) => expiresMs <= store.nowMs);
      if (expired) {
        await this.#replace(expired.definition, expired.key, {});
        continue;
      }
      if (store.nowMs >= endMs) return;
      const nextMs = Math.min(endMs, this.#pauses.nextStopMs);
      store.moveClock(unused.reduce((earliest, { expiresMs }) => Math.min(earliest, expiresMs), nextMs));
      this.#noteChange();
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

  /**
   * Replaces the state of a key with fields of any shape, such as older code stored. Removes its lists, timers and events.
   * Without fields, it deletes the key, and so also its folder.
   */
  async setState(declared: StoredClass<Stored<object>>, key: string | number, fields: object): Promise<void> {
    await this.#replace(...this.#storedKey(declared, key), fields);
  }

  /** Deletes the state, the lists, the timers, the events and the folder of a key, like `limpet key delete`. */
  async delete(declared: StoredClass<Stored<object>>, key: string | number): Promise<void> {
    await this.#replace(...this.#storedKey(declared, key), {});
  }

  /**
   * Is like `declared.key(key, options)`, but the calls come from a ticket: `currentCall().user` is the user, and an
   * argument needs the option `input`.
   */
  asUser<T extends Stateful>(
    user: string,
    declared: StatefulClass<T>,
    key: string | number,
    options: CallOptions = {},
  ): Caller<T> {
    if (!aUser.accepts(user)) throw invalid('asUser', 'user', user, aUser.allowed);
    return createCaller(this.app.definitionOf(declared), key, options, () => this.#callsWith({ user }));
  }

  /** Returns the instance of a key, or undefined if it isn't in memory. */
  instance<T extends Stateful>(declared: StatefulClass<T>, key: string | number): T | undefined {
    const definition = this.app.definitionOf(declared);
    return this.#spaceOf(definition).instances.get(checkKey(definition, key)) as T | undefined;
  }

  /** Makes a key leave the worker after its earlier calls, as an eviction does. If `save` fails four times, it rejects, and the key stays. */
  async release(declared: StatefulClass<Stateful>, key: string | number): Promise<void> {
    const definition = this.app.definitionOf(declared);
    await this.#enqueueFree(definition, checkKey(definition, key));
  }

  /**
   * Drops all instances without `save` and `close`. Running calls start again, with new instances and fences, or fail if
   * their method has the option `atMostOnce`.
   */
  killWorker(): void {
    for (const space of this.#spaces.values()) {
      space.isKilled = true;
      space.bindings.clear();
      this.#killed = Promise.all([this.#killed, space.ports.kill()]);
    }
    this.#spaces.clear();
    this.#disk.closeAll();
    for (const call of this.#calls.values()) call.abortAttempt(workerKilled);
    this.#noteChange();
  }

  /**
   * Kills the worker once, when the outcome of a step has been stored, and before `step` returns. With `stored: false`, it
   * dies after the step's function, and the outcome is lost. `count: 2` chooses the second step with this name in a call.
   * An inner step goes by its own name. Without a name, it is the next step whose function runs. The call then starts again,
   * as after `killWorker`.
   */
  killWorkerAfterStep(name?: string, options: { count?: number | undefined; stored?: boolean | undefined } = {}): void {
    const where = 'killWorkerAfterStep';
    if (name !== undefined && !isText(name, 256)) throw invalid(where, 'name', name, 'the name of a step');
    checkOptions(where, options, { count: aWholeNumber(1, maxSteps), stored: aBoolean });
    const { count = 1, stored = true } = options;
    if (name === undefined && count !== 1) throw invalid(where, 'count', count, '1 without the name of a step');
    this.#steps.plannedKill = { name, count, stored };
  }

  /** Kills the worker after a call, and executes the same run again, as if the worker had died before answering. */
  async repeat<Result>(call: Call<Result>): Promise<Result> {
    const first = this.#calls.get(call?.runId);
    if (!first) throw invalid('repeat', 'the argument', call, 'a call that this worker has started');
    await first.result().catch(() => {});
    this.killWorker();
    // The result and the commit reach the cluster together, so the call stays completed.
    if (first.request.definition.stateType) return first.result() as Promise<Result>;
    if (first.request.method.atMostOnce) throw lostError(first, workerKilled);
    return this.#start(new FakeCall(first.request, first.createdMs, first.runId)).result() as Promise<Result>;
  }

  /**
   * Waits for all calls, saves and closes all instances, ends the loops of watchers, and disconnects the app. Rejects if
   * `save` keeps failing, or if the step of `killWorkerAfterStep` has never occurred.
   */
  async stop(): Promise<void> {
    const failures: unknown[] = [];
    this.#isStopping = true;
    this.#noteChange();
    // Calls and hooks can start further calls.
    do {
      await this.#queue.whenIdle();
      while (this.#sharedCalls.size > 0 || this.#timerCalls.size > 0) await this.#nextChange();
      for (const [definition, space] of this.#spaces) {
        for (const key of [...space.bindings.keys()]) {
          await this.#enqueueFree(definition, key).catch((error) => {
            failures.push(error);
            return space.giveUp(key);
          });
        }
      }
    } while (this.#sharedCalls.size > 0 || [...this.#spaces.values()].some(({ bindings }) => bindings.size > 0));
    await this.#killed;
    this.app.fake = this.#previousBackend;
    this.#disk.removeAll();
    this.#changes.emit('stopped');
    if (failures.length > 0) throw failures[0];
    this.#steps.checkPlannedKill();
  }

  #callsWith(fields: Pick<FakeRequest, 'user'>): Pick<Backend, 'start' | 'call' | 'attach'> {
    return {
      start: (request) => this.#startOrFindChild({ ...request, ...fields }),
      call: async (request) => (await this.#startOrFindChild({ ...request, ...fields })).result(),
      attach: async (runId, address, latestAttempt) => {
        const call = this.#find(runId, address);
        return latestAttempt ? call.withLatestAttempt() : call;
      },
    };
  }

  #listCalls(definition: Definition, key: string): UnfinishedCall[] {
    return [...this.#calls.values()]
      .filter(({ hasEnded, request }) => !hasEnded && request.definition === definition && request.key === key)
      .map(({ runId, isRunning, createdMs, request: { method, user = '', input } }) => ({
        runId,
        method: method.name.toLowerCase(),
        isRunning,
        user,
        input: JSON.stringify({ key, input }),
        createdUnixMs: createdMs,
      }));
  }

  async #createUrl(definition: Definition, { key, port }: UrlRequest): Promise<string> {
    const [{ title }, method] = [definition, this.#spaceOf(definition).instances.declared.loadMethod];
    const isOutside = !isInsideKey(definition, key); // a method of the key would wait for itself
    if (method && isOutside && !this.#spaceOf(definition).instances.admitsRequests(key)) {
      const options = { metadata: {}, signal: undefined, idempotencyKey: undefined };
      await this.#startOnce({ definition, method, key, input: undefined, ...options }).result();
    }
    const ports = this.#spaceOf(definition).ports.byKey.get(key);
    const found = ports?.get(port);
    if (found && isOutside) await found.waitForServer();
    if (found) return `http://127.0.0.1:${found.number}/`;
    const names = [...(ports?.keys() ?? [])].sort().join(', ');
    throw invalid(`createUrl of ${title}`, 'port', port, names ? `one of ${names}` : 'a Port, but the class has none');
  }

  /** startOnce starts a call, or returns the earlier call with the same idempotency key. */
  #startOnce(request: FakeRequest, parent?: FakeCall): FakeCall {
    const { method, key, idempotencyKey, user } = request;
    const isSame = ({ request: other }: FakeCall) =>
      other.idempotencyKey === idempotencyKey && other.method === method && other.key === key && other.user === user;
    const earlier = idempotencyKey ? [...this.#calls.values()].find(isSame) : undefined;
    if (earlier && !isDeepStrictEqual(earlier.request.input, request.input)) {
      throw new ClusterError(`an earlier call with the idempotencyKey ${show(idempotencyKey)} had another input`, 409);
    }
    return (
      earlier ??
      this.#start(Object.assign(new FakeCall(request, this.#store.nowMs), { movesClock: parent?.movesClock ?? true }))
    );
  }

  /** startOrFindChild starts a call. A method's next attempt can get its earlier call instead. */
  async #startOrFindChild(request: FakeRequest): Promise<Call<unknown>> {
    const { method } = request;
    if (method.timerOnly) throw new ClusterError(`can't call ${method.title}: ${describeTimerOnly(method)}`, 400);
    const size = Buffer.byteLength(JSON.stringify({ key: request.key, input: request.input }));
    if (size > maxMessage) {
      throw new ClusterError(
        `can't call ${method.title}: ${describeLargeArgument(size, `max-message is ${maxMessage}`)}`,
        400,
      );
    }
    const scope = currentMethod();
    const parent = this.#calls.get(scope?.task?.runId ?? '');
    if (!scope || !parent) return this.#startOnce(request);
    return this.#children.findOrStart(parent, scope, request, (child) => this.#startOnce(child, parent));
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
    const { definition, method, key } = call.request;
    const line = `${definition.name}/${key}`;
    this.#calls.set(call.runId, call);
    call.onChange(() => {
      if (call.status) this.#store.eventsOf(definition, key).endCall(call, call.status);
      this.#noteChange();
    });
    if (timer) this.#timerCalls.add(call);
    if (method.shared) this.#sharedCalls.add(call);
    const run = async (): Promise<void> => {
      if (timer) await yieldToLoop(); // a timer that keeps setting itself must not starve the test
      const outcome = await this.#execute(call, timer !== undefined && !method.shared);
      if (typeof outcome === 'number') {
        const letOthersRun = () => this.#queue.run(line, async () => {});
        void this.#pauses.pass(call, outcome, letOthersRun).then(() => this.#queue.run(line, run));
        return;
      }
      if (call.releasesKey) {
        const isBehindOthers = method.shared && this.#queue.isBusy(line);
        const freeing = method.shared ? this.#enqueueFree(definition, key) : this.#free(definition, key);
        const freed = freeing.catch(() => {}); // the error is in this.errors
        if (!isBehindOthers) await freed;
      }
      if (timer && outcome instanceof CallError) this.#endTry(call, timer, outcome);
      this.#timerCalls.delete(call);
      this.#sharedCalls.delete(call);
      call.end(outcome);
    };
    return method.shared ? run() : this.#queue.run(line, run);
  }

  #endTry(call: FakeCall, timer: StoredTimer, error: CallError): void {
    this.#store.pause(timer, error);
    const kept = this.#children.endTry(call);
    if (kept <= maxTimerCalls) return;
    const reason = `the timer has halted, because it would keep ${kept} calls of other keys, but the limit is ${maxTimerCalls}`;
    this.#store.halt(timer, new CallError(call.runId, 'FAILED', `${reason}; set it again`, codes.stateLimit));
  }

  #startDueTimers(movesClock: boolean): void {
    for (const { row, timer } of this.#store.waitingTimers()) {
      if (timer.dueMs > this.#store.nowMs || this.#isStopping) return;
      const { definition, key } = row;
      const method = definition.methods.find(({ name }) => name.toLowerCase() === timer.method) as Method;
      const options = {
        metadata: {},
        signal: undefined,
        idempotencyKey: undefined,
        callId: timer.callId,
        isTimer: true,
      };
      timer.call = new FakeCall({ definition, method, key, input: inputOf(timer), ...options }, this.#store.nowMs);
      timer.call.movesClock = movesClock;
      timer.call.timerBeganMs = this.#store.nowMs;
      this.#children.beginRetry(timer.call);
      void this.#enqueue(timer.call, timer);
    }
  }

  #commit(call: FakeCall, commit: Commit): void {
    const { definition, key } = call.request;
    if (!commit.isShared && commit.baseVersion !== this.#store.get(definition, key).version) throw stateReplaced;
    this.#store.commit(call, commit);
    call.hasCommitted = true;
    call.releasesKey ||= commit.destroy;
    // A timer whose pauses have outlasted its interval would otherwise move the clock for ever.
    const isLate = call.timerBeganMs < this.#store.nowMs;
    if (commit.timers.length > 0) this.#startDueTimers(call.movesClock && !isLate);
  }

  async #replace(definition: Definition, key: string, state: object): Promise<void> {
    const fields = encodeState(state);
    checkNames(fields);
    this.#store.replace(definition, key, fields);
    await this.#enqueueFree(definition, key);
  }

  #folderStoreFor({ definition, key }: Address, space: FakeSpace, cancelAttempt: () => void): FolderStore {
    const open = async (fence: number) => {
      const isCurrent = () => space.bindings.get(key)?.fence === fence;
      const store = (path: string) => {
        if (isCurrent()) this.#store.putFolder(definition, key, path);
        return isCurrent();
      };
      return isCurrent() ? this.#disk.open(this.#store.get(definition, key).folder, store) : undefined;
    };
    return { open, cancelAttempt };
  }

  /** deleteFolder raises the key's fence, so that its running calls start again with a new instance and a new folder. */
  #deleteFolder({ definition, key }: Row, path: string, committing?: FakeCall): void {
    this.#disk.delete(path);
    const binding = this.#spaceOf(definition).bindings.get(key);
    for (const call of binding?.attempts.keys() ?? [])
      if (call !== committing && !call.hasCommitted) call.abortAttempt(stateReplaced);
    binding?.raiseFence();
  }

  #storedKey(declared: StatefulClass<Stateful>, key: unknown): [Definition, string] {
    const definition = this.app.definitionOf(declared);
    if (!definition.stateType) throw new TypeError(`${definition.title} has no stored state: extend Stored`);
    return [definition, checkKey(definition, key)];
  }

  #isBusy(definition: Definition, key: string): boolean {
    const hasKey = ({ request }: FakeCall) => request.definition === definition && request.key === key;
    return this.#queue.isBusy(`${definition.name}/${key}`) || [...this.#sharedCalls].some(hasKey);
  }

  /** hasRoom is false if a key must wait until another is released. A stop evicts keys, so that all calls can end. */
  #hasRoom({ definition, key }: Address): boolean {
    return !definition.neverEvicts || this.#isStopping || this.#spaceOf(definition).hasRoomFor(key);
  }

  /**
   * bindOrWait puts a key on the worker, or waits for a change if that isn't possible yet. It evicts the key that has been
   * idle longest. Unlike in a cluster, a key doesn't wait if all are busy.
   */
  async #bindOrWait(address: Address): Promise<void> {
    const { definition, key } = address;
    const space = this.#spaceOf(definition);
    if (space.bindings.has(key) || !this.#hasRoom(address)) return this.#nextChange();
    const oldest = space.bind(key).find((other) => !this.#isBusy(definition, other));
    this.#noteChange();
    if (oldest) await this.#enqueueFree(definition, oldest).catch(() => {}); // the error is in this.errors
  }

  /** execute makes the attempts of a call. With yieldsTurn, it returns the milliseconds of a pause, and must be called again. */
  async #execute(call: FakeCall, yieldsTurn: boolean): Promise<Envelope | CallError | number> {
    const { definition, method, key } = call.request;
    if (call.failures > 0) this.#children.beginRetry(call);
    while (!call.hasEnded) {
      const binding = this.#spaceOf(definition).use(key);
      if (!binding) {
        await this.#bindOrWait(call.request);
        continue;
      }
      try {
        const attempt = this.#attempt(call, binding).finally(() => binding.attempts.delete(call));
        binding.attempts.set(
          call,
          attempt.catch(() => {}),
        );
        return await attempt;
      } catch (error) {
        if (error === workerKilled || error === stateReplaced || error === keyLeft) {
          if (method.atMostOnce) return lostError(call, error as Error);
          call.requeue();
          continue; // this doesn't use a retry
        }
        if (call.hasEnded) break;
        this.#steps.forgetRaised(call);
        const { code, reason, isFinal, retryAfterMs } = explainFailure(call.task as Task, error);
        if (++call.failures > method.retries || isFinal) {
          const failure = new CallError(
            call.runId,
            'FAILED',
            reason,
            error instanceof TimeoutError ? codes.timeout : code,
          );
          stackOf(error); // until V8 has formatted a stack, its frames keep the instance in memory
          return Object.assign(failure, { cause: error });
        }
        call.requeue();
        const pauseMs = pauseAfter(call, retryAfterMs);
        if (pauseMs > 0 && yieldsTurn) return pauseMs;
        if (pauseMs > 0) await this.#pauses.pass(call, pauseMs);
        this.#children.beginRetry(call);
      }
    }
    return new CallError(call.runId, 'CANCELLED', '');
  }

  /** attempt rejects as soon as the attempt is aborted, even if the method continues. */
  #attempt(call: FakeCall, binding: FakeBinding): Promise<Envelope> {
    const { definition, method, key, input, user, callId, isTimer = false } = call.request;
    const space = this.#spaceOf(definition);
    const { fence } = binding;
    binding.noteInstance(call);
    const controller = call.beginAttempt();
    const { signal } = controller;
    const events = this.#store.eventsOf(definition, key);
    events.beginAttempt(call);
    const timeOut = () =>
      controller.abort(new TimeoutError(`${method.title} timed out after ${method.timeoutSeconds}s`));
    const timer = setTimeout(timeOut, method.timeoutSeconds * 1000);
    return new Promise<Envelope>((resolve, reject) => {
      signal.addEventListener('abort', () => reject(signal.reason));
      const renewFence = async () => binding.renewFence();
      const interrupt = (reason: Error) => controller.abort(reason);
      let commit: Commit | undefined;
      const store = {
        version: this.#store.get(definition, key).version,
        cursor: events.cursor,
        load: async () => ({ ...this.#store.get(definition, key), cursor: events.cursor }),
        // The next call of the key begins only after the commit.
        attach: async (attached: Commit) => {
          commit = attached;
        },
      };
      const complete = (output: Envelope) => {
        encodeOutput(output, maxMessage);
        if (commit && !signal.aborted) this.#commit(call, commit);
        binding.isWarm ||= !method.shared && !signal.aborted;
        resolve(output);
      };
      const putNote = async (json: string) => {
        this.#store.putNote(call, json);
        return { isStale: false };
      };
      const loadChildren = async () => ({ isStale: false, children: this.#children.list(call), next: '' });
      const { runId } = call;
      const task = {
        key,
        fence,
        runId,
        callId,
        isTimer,
        user,
        signal,
        ...textSinkFor(call, events, signal),
        interrupt,
        renewFence,
        store,
        checkCompletion: async (output: unknown) => void encodeOutput({ output }, maxMessage),
        steps: { ...this.#steps.storeFor(call, () => space.isKilled), putNote, loadChildren },
        hasChildren: this.#children.hasChildren(call),
        note: this.#store.noteOf(definition, key),
        hasSteps: this.#steps.hasSteps(call),
        items: this.#store.itemStoreFor(definition, key, () => interrupt(stateReplaced)),
        folders: this.#folderStoreFor(call.request, space, () => interrupt(stateReplaced)),
        openPorts: (request: PortRequest) => space.ports.open(key, request),
        context: this.#context,
      };
      call.task = task;
      space.instances.call(method, { input }, task).then(complete).catch(reject);
    }).finally(() => clearTimeout(timer));
  }

  #enqueueFree(definition: Definition, key: string): Promise<void> {
    return this.#queue.run(`${definition.name}/${key}`, () => this.#free(definition, key));
  }

  #free(definition: Definition, key: string): Promise<void> {
    const freeing = this.#spaceOf(definition).free(key, this.#context, () => ({
      items: this.#store.itemStoreFor(definition, key),
      freedVersion: this.#store.get(definition, key).version,
    }));
    return freeing.finally(() => this.#noteChange());
  }

  #spaceOf(definition: Definition): FakeSpace {
    const space = this.#spaces.get(definition) ?? new FakeSpace(definition, (message) => this.errors.push(message));
    this.#spaces.set(definition, space);
    return space;
  }

  #noteChange(): void {
    this.#changes.emit('change');
  }

  async #nextChange(): Promise<void> {
    await once(this.#changes, 'change');
  }
}

function lostError({ runId, request }: FakeCall, { message }: Error): CallError {
  const reason = `${message}, and ${request.method.title} has the option atMostOnce`;
  return new CallError(runId, 'FAILED', reason, codes.workerLost);
}

function unsignedTicket({ name }: Definition, request: TicketRequest, nowMs: number): string {
  const { key, user, methods, watch, ports, ttlMs } = request;
  const iat = Math.floor(nowMs / 1000);
  const claims = {
    class: name,
    key,
    user,
    methods,
    watch,
    ...(ports.length > 0 && { ports }),
    iat,
    exp: iat + (ttlMs / 1000 || 600),
  };
  const encode = (part: object) => Buffer.from(JSON.stringify(part)).toString('base64url');
  return `${encode({ alg: 'none' })}.${encode(claims)}.`;
}

function inputOf({ argument }: StoredTimer): unknown {
  return argument ? JSON.parse(argument) : undefined;
}
