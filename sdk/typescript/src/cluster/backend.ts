import { randomUUID } from 'node:crypto';
import { adapterIfUsed } from '../adapter/sdk.js';
import { KeyQueue } from '../base/key-queue.js';
import type { Log } from '../base/log.js';
import { qualify, type Settings } from '../base/settings.js';
import { traceMetadata } from '../base/tracing.js';
import { type Chunk, decodeValue, type Envelope, parseJson, type SentChunk } from '../base/values.js';
import { keepAlive, pause, untilAborted } from '../base/waiting.js';
import {
  type Address,
  type Backend,
  type Call,
  type InstanceInfo,
  nextChildKey,
  type Page,
  type Parent,
  type Request,
} from '../caller.js';
import { type Definition, decodeChunk } from '../definition.js';
import {
  CallError,
  CircleError,
  ClusterError,
  codes,
  describeLargeArgument,
  guessError,
  messageOf,
  readMarkedError,
} from '../errors.js';
import { ChildCall } from '../instances/child-calls.js';
import type { ItemRange, ListPage } from '../list-page.js';
import { currentScope, currentStep } from '../scope.js';
import type { VersionedFields } from '../state/state-type.js';
import type { TicketRequest, UrlRequest } from '../tickets.js';
import type { ItemSink, WatchRequest } from '../watch.js';
import { Addresses } from '../wire/addresses.js';
import { kinds } from '../wire/call-stream.js';
import { decodeResponse, encodeRequest, hasCode, RpcError } from '../wire/connection.js';
import type { UnfinishedCall, WorkflowRunEvent } from '../wire/generated.js';
import { KeyReader } from '../wire/key-reader.js';
import { describeOldNode } from '../wire/level.js';
import { Nodes, type Tries } from '../wire/nodes.js';
import { cannotWait, patienceMs, Results, TextReader } from '../wire/results.js';
import { Attempt } from './executor.js';
import { workflowName } from './workflows.js';

/** A web request should fail soon if the cluster is down. A task can wait, but nodes forget request IDs after 2 minutes. */
const startMs = 15_000;
const childStartMs = 90_000;
const smallTriggerBytes = 4 << 20;
/** The streams of text and of watchers on one connection. Proxies allow about 100 streams, and calls need some too. */
const maxReaders = 80;

/** Started has the ID of a run. If the caller awaits a short run, it also has the encoded result. */
type Started = [runId: string, result?: Uint8Array | undefined];

interface Trigger {
  readonly request: Request;
  readonly encoded: Buffer;
  /** Undefined if no earlier trigger of the key delays this one. Then its time begins when it is sent. */
  readonly waitsSince: number | undefined;
  readonly patienceMs: number;
  /** The trigger waits for this promise in its line, so that it keeps its position. */
  readonly ready: Promise<unknown> | undefined;
  readonly signals: readonly AbortSignal[];
}

/** ClusterBackend carries calls to a real cluster. Inside a task, a call is a child run, to which the task lends slots. */
export class ClusterBackend implements Backend {
  readonly #addresses: Addresses;
  readonly #nodes: Nodes;
  /** The open streams of text and of watchers on each connection. */
  readonly #readers: { readonly nodes: Nodes; count: number }[];
  readonly #results: Results;
  /** Concurrent triggers could overtake each other, so each one waits for the previous trigger of its key. Shared calls have no order. */
  readonly #lines = new KeyQueue();
  #acceptedAt = Number.NEGATIVE_INFINITY;

  constructor(
    private readonly settings: Settings,
    private readonly log: Log,
  ) {
    this.#addresses = new Addresses(settings);
    this.#nodes = new Nodes(this.#addresses, log);
    this.#readers = [{ nodes: this.#nodes, count: 0 }];
    this.#results = new Results(this.#nodes);
  }

  async call(request: Request): Promise<unknown> {
    const step = currentScope() ? undefined : adapterIfUsed()?.callAsStep(this.#workflowOf(request), request, this.log);
    if (step) return decodeResult(await step, request);
    const { starting, child } = this.#start(request, true);
    const [runId, result] = await starting;
    try {
      const outcome = this.#result(runId, request, result);
      return await (child ? child.handOver(runId, outcome) : outcome);
    } catch (error) {
      if (error instanceof CircleError) await this.#cancel(runId); // the call must not run after its caller has failed
      throw error;
    }
  }

  async start(request: Request): Promise<Call<unknown>> {
    const { starting, child } = this.#start(request, false);
    const call = this.#callOf((await starting)[0], request);
    return child ? child.follow(call) : call;
  }

  async attach(runId: string, address: Address, latestAttempt: boolean): Promise<Call<unknown>> {
    const asking = this.#nodes.call('GetCall', { runId }, { patienceMs: startMs });
    const run = await publicly(`can't attach to the run ${runId}`, untilAborted(asking, signalsOf(address)));
    if (run.workflow !== this.#workflowOf(address) || run.key !== address.key) {
      throw new ClusterError(`the run ${runId} is not a call of ${address.method.title} for this key`, 404);
    }
    return this.#callOf(runId, address, latestAttempt);
  }

  async listCalls({ name, title }: Definition, key: string): Promise<UnfinishedCall[]> {
    const [space, calls] = [qualify(this.settings, name), [] as UnfinishedCall[]];
    let after = '';
    do {
      const asking = this.#nodes.call('ListCalls', { space, key, after }, { patienceMs: startMs });
      const page = await publicly(`can't list the calls of ${title}`, asking);
      calls.push(...page.calls);
      after = page.next;
    } while (after);
    return calls;
  }

  async readState({ name, title }: Definition, key: string): Promise<VersionedFields | undefined> {
    const asking = this.#nodes.call('GetState', { space: qualify(this.settings, name), key }, { patienceMs: startMs });
    const { stored } = await publicly(`can't read the state of ${title}`, asking);
    if (!stored) return undefined;
    return { version: stored.version, stored: new Map(stored.fields.map((field) => [field.name, field.value])) };
  }

  readList({ name, title }: Definition, key: string, range: ItemRange): Promise<ListPage<string>> {
    const request = { space: qualify(this.settings, name), key, ...range };
    return publicly(`can't read a list of ${title}`, this.#nodes.call('ReadList', request, { patienceMs: startMs }));
  }

  async listKeys({ name, title }: Definition, { prefix, after, limit }: Page): Promise<string[]> {
    const [space, keys] = [qualify(this.settings, name), [] as string[]];
    // A node can end a page early.
    for (let next = after; ; ) {
      const request = { space, prefix, after: next, limit: limit - keys.length };
      const asking = this.#nodes.call('ListStates', request, { patienceMs: startMs });
      const page = await publicly(`can't list the keys of ${title}`, asking);
      keys.push(...page.keys.map(({ key }) => key));
      next = page.next;
      if (!next || keys.length >= limit) return keys;
    }
  }

  async deleteKey({ name, title }: Definition, key: string): Promise<boolean> {
    const request = { space: qualify(this.settings, name), keys: [key] };
    // With the same ID in all tries, a repeated request doesn't delete newer data.
    const headers = { 'limpet-request-id': randomUUID() };
    const deleting = this.#nodes.call('DeleteStoredKeys', request, { patienceMs: startMs }, headers);
    return (await publicly(`can't delete a key of ${title}`, deleting)).deleted.length > 0;
  }

  async watch({ definition, ...request }: WatchRequest, sink: ItemSink): Promise<void> {
    const reader = new KeyReader(
      { space: qualify(this.settings, definition.name), ...request, withDrops: request.withCalls },
      sink,
    );
    const group = this.#addReader();
    try {
      await reader.read(group.nodes);
    } catch (error) {
      throw publicError(`can't watch ${definition.title}`, error);
    } finally {
      group.count--;
    }
  }

  async createTicket({ name, title }: Definition, request: TicketRequest): Promise<string> {
    const space = qualify(this.settings, name);
    const asking = this.#nodes.call('CreateTicket', { space, ...request }, { patienceMs: startMs });
    return (await publicly(`can't create a ticket for ${title}`, asking)).ticket;
  }

  async createUrl({ name, title }: Definition, request: UrlRequest): Promise<string> {
    const space = qualify(this.settings, name);
    const asking = this.#nodes.call('CreateUrl', { space, ...request }, { patienceMs: startMs });
    return (await publicly(`can't create a URL for ${title}`, asking)).url;
  }

  /** addReader counts a stream on a connection that has room for it. The caller must lower the count at the end. */
  #addReader(): { readonly nodes: Nodes; count: number } {
    const group = this.#readers.find(({ count }) => count < maxReaders) ?? {
      nodes: new Nodes(this.#addresses, this.log),
      count: 0,
    };
    if (!this.#readers.includes(group)) this.#readers.push(group);
    group.count++;
    return group;
  }

  #callOf(runId: string, address: Address, latestAttempt = false): Call<unknown> {
    return {
      runId,
      result: () => this.#result(runId, address),
      instance: () => this.#instance(runId, address),
      cancel: () => this.#cancel(runId),
      [Symbol.asyncIterator]: () => this.#chunks(runId, address, latestAttempt),
    };
  }

  #workflowOf({ definition, method }: Address): string {
    return workflowName(qualify(this.settings, definition.name), method);
  }

  #start(request: Request, isAwaited: boolean): { starting: Promise<Started>; child: ChildCall | undefined } {
    const { definition, method, key, input } = request;
    const parent = currentParent();
    const childIndex = parent?.takeChildIndex();
    const childKey = parent && (parent.isHook ? `hook-${randomUUID()}` : nextChildKey(parent.execution, request));
    // The ID is in the metadata and not in a header, because an agent gives each try a header of its own.
    const metadata = { 'limpet.request_id': randomUUID(), ...traceMetadata(), ...request.metadata };
    const encoded = encodeRequest('TriggerWorkflow', {
      name: this.#workflowOf(request),
      input: JSON.stringify({ key, input }),
      additionalMetadata: JSON.stringify(metadata),
      parentId: parent?.runId,
      parentTaskRunExternalId: parent?.taskRunId,
      childIndex,
      childKey,
    });
    const child =
      parent?.scope && !parent.isHook
        ? new ChildCall(parent.scope, request, childKey as string, () => this.#isAtMostOnce(request))
        : undefined;
    const line = `${definition.name}/${key}`;
    const waitsSince = !method.shared && this.#lines.isBusy(line) ? performance.now() : undefined;
    const trigger = {
      request,
      encoded,
      waitsSince,
      patienceMs: parent ? childStartMs : startMs,
      ready: child?.ready,
      signals: signalsOf(request),
    };
    // The answer to triggerAndWait can come late, which would delay the next trigger of the key.
    const send = (isLast: boolean) => this.#send(trigger, isAwaited && isLast);
    const sendInLine = () => (child ? child.sendInLine(this.#lines, line, send) : this.#lines.run(line, send));
    const sending = method.shared ? send(true) : sendInLine();
    const starting = publicly(`can't call ${method.title}`, untilAborted(sending, trigger.signals));
    return { starting: child ? child.awaitStart(starting) : starting, child };
  }

  /** isAtMostOnce asks the cluster, because the workers of the method can have newer options than this process. */
  async #isAtMostOnce(address: Address): Promise<boolean> {
    const request = { workflow: this.#workflowOf(address) };
    return (await this.#nodes.call('GetMethod', request, { patienceMs: childStartMs })).isAtMostOnce;
  }

  async #send({ request, encoded, signals, ...trigger }: Trigger, waits: boolean): Promise<Started> {
    if (trigger.ready) await trigger.ready;
    // In a long line, the time counts from the latest trigger that the cluster has accepted.
    const deadline = Math.max(
      (trigger.waitsSince ?? performance.now()) + trigger.patienceMs,
      this.#acceptedAt + startMs,
    );
    this.#results.keepOpen();
    for (let pauseMs = 100; ; pauseMs = Math.min(2 * pauseMs, 2000)) {
      for (const signal of signals) signal.throwIfAborted();
      const tries = { patienceMs: deadline - performance.now(), signal: signals[0] };
      if (tries.patienceMs <= 0) {
        throw new ClusterError(`the cluster has accepted no call for ${startMs / 1000} s; this one was not sent`);
      }
      try {
        const started = await this.#trigger(encoded, request.idempotencyKey, waits, tries);
        this.#acceptedAt = performance.now();
        return started;
      } catch (error) {
        if (hasCode(error, 'UNAVAILABLE')) throw new ClusterError(`${messageOf(error)}; the call may have started`);
        if (!hasCode(error, 'RESOURCE_EXHAUSTED')) throw error;
        // gRPC refuses a message above max-message with the same code as an overload, and doesn't name the setting.
        const { maxMessage } = this.#nodes;
        const isKnown = Number.isFinite(maxMessage);
        if (encoded.length > (isKnown ? maxMessage : smallTriggerBytes)) {
          const limit = isKnown ? `max-message is ${maxMessage}` : messageOf(error);
          throw new ClusterError(describeLargeArgument(encoded.length, limit), (error as RpcError).status);
        }
        if (performance.now() + pauseMs > deadline) throw error;
      }
      await pause(pauseMs);
    }
  }

  async #trigger(encoded: Buffer, idempotencyKey: string | undefined, waits: boolean, tries: Tries): Promise<Started> {
    if (idempotencyKey)
      return [(await this.#nodes.call('StartCall', { trigger: encoded, idempotencyKey }, tries)).runId];
    const kind = waits ? kinds.triggerAndWait : kinds.trigger;
    const [run, result] = await this.#nodes.callQuickly('TriggerWorkflow', kind, encoded, tries);
    return [run.workflowRunId, result];
  }

  async #result(runId: string, address: Address, encoded?: Uint8Array): Promise<unknown> {
    const event: WorkflowRunEvent = encoded?.length
      ? decodeResponse('SubscribeToWorkflowRuns', encoded)
      : await this.#awaitEnd(runId, address);
    const { error, output } = event.results[0] ?? {};
    if (error !== undefined)
      throw readMarkedError(runId, error) ?? (await this.#describeFailure(runId, address, error));
    return decodeResult(parseJson(output || '{}'), address);
  }

  #awaitEnd(runId: string, address: Address): Promise<WorkflowRunEvent> {
    return keepAlive(watch(runId, address, (signals) => this.#results.wait(runId, signals)));
  }

  async #instance(runId: string, address: Address): Promise<InstanceInfo | undefined> {
    await this.#awaitEnd(runId, address);
    const problem = `can't get the instance of the run ${runId}`;
    const asking = this.#nodes.call('GetCall', { runId }, { patienceMs: startMs });
    const { instanceId, isNewInstance, status, code } = await publicly(
      problem,
      untilAborted(asking, signalsOf(address)),
    );
    if (instanceId) return { id: instanceId, isNew: isNewInstance };
    const isMethodsError = code !== '' && !code.startsWith('limpet.');
    const hasRun = status === 'COMPLETED' || isMethodsError;
    if (hasRun) throw new ClusterError(`${problem}: the cluster hasn't recorded it`, 501);
    return undefined;
  }

  async #describeFailure(runId: string, address: Address, text: string): Promise<Error> {
    try {
      const asking = this.#nodes.call('GetCall', { runId }, { patienceMs: startMs });
      const { status, error, code } = await keepAlive(untilAborted(asking, signalsOf(address)));
      // Otherwise, the run has been retried, or its result is too large for the stream.
      if (code) return new CallError(runId, status as CallError['status'], error, code);
    } catch (error) {
      for (const signal of signalsOf(address)) signal.throwIfAborted();
      if (hasCode(error, 'NOT_FOUND')) return currentAttempt() ? notRecorded(runId) : cannotWait(runId, error);
    }
    return guessError(runId, text);
  }

  async #cancel(runId: string): Promise<void> {
    const cancelling = this.#nodes.call('CancelTasks', { externalIds: [runId] }, { patienceMs: startMs });
    await publicly(`can't cancel the run ${runId}`, cancelling);
  }

  async *#chunks(runId: string, address: Address, latestAttempt: boolean): AsyncGenerator<Chunk> {
    const received: SentChunk[] = [];
    let wake = () => {};
    const reader = new TextReader(runId, latestAttempt, (chunk) => {
      received.push(chunk);
      wake();
    });
    const stop = new AbortController();
    const { signal } = stop;
    const group = this.#addReader();
    const read = () => group.nodes.retry((connection) => reader.readFrom(connection, signal), { patienceMs, signal });
    let hasEnded = false;
    const reading = watch(runId, address, (signals) => untilAborted(read(), signals));
    const end = () => {
      hasEnded = true;
      group.count--;
      wake();
    };
    void reading.then(end, end);
    try {
      while (!hasEnded || received.length > 0) {
        if (received.length === 0) await keepAlive(new Promise<void>((resolve) => (wake = resolve)));
        for (const chunk of received.splice(0)) yield decodeChunk(chunk, address.method);
      }
      await reading.catch((error) => Promise.reject(error instanceof RpcError ? cannotWait(runId, error) : error));
    } finally {
      stop.abort();
    }
    await this.#result(runId, address); // throws if the call has failed
  }
}

/** publicly awaits a request of the program, and turns a gRPC error into an error that says what has failed. */
async function publicly<T>(what: string, work: Promise<T>): Promise<T> {
  try {
    return await keepAlive(work);
  } catch (error) {
    throw publicError(what, error);
  }
}

function publicError(what: string, error: unknown): unknown {
  if (!(error instanceof ClusterError)) return error;
  const problem = hasCode(error, 'UNIMPLEMENTED') ? describeOldNode(error.message) : error.message;
  return new ClusterError(`${what}: ${problem}`, error.status);
}

/** notRecorded returns the error for a call of an earlier attempt that has left the history. Only its code is certain. */
function notRecorded(runId: string): CallError {
  const reason = 'the cluster no longer has the outcome of this call, which may have taken effect';
  return new CallError(runId, 'FAILED', reason, codes.notRecorded);
}

function decodeResult(envelope: Envelope, { method }: Address): unknown {
  try {
    return decodeValue(envelope, 'output') ?? null;
  } catch (error) {
    throw new TypeError(`invalid result of ${method.title}: ${messageOf(error)}`);
  }
}

/** currentAttempt returns the attempt whose method or hook is running. Work that has outlived them is an ordinary caller. */
function currentAttempt(): Attempt | undefined {
  const scope = currentScope();
  if (!scope || scope.hasEnded || !(scope.task instanceof Attempt)) return undefined;
  return scope.isHook && scope.task.signal.aborted ? undefined : scope.task;
}

function currentParent(): Parent | undefined {
  const [scope, attempt] = [currentScope(), currentAttempt()];
  if (!scope) return adapterIfUsed()?.currentParent();
  const execution = currentStep() ?? scope;
  return (
    attempt && {
      runId: attempt.runId,
      taskRunId: attempt.action.taskRunExternalId,
      execution,
      isHook: scope.isHook,
      signal: scope.isHook ? undefined : attempt.signal, // a load goes on after its call has ended
      scope,
      takeChildIndex: () => execution.takeChildIndex(),
    }
  );
}

/** signalsOf returns the signals that stop the waiting for a call. */
function signalsOf({ signal }: Address): AbortSignal[] {
  return [signal, currentParent()?.signal].filter((one) => one !== undefined);
}

/** watch awaits the end of a run, on behalf of the current method if there is one. */
function watch<T>(runId: string, address: Address, work: (signals: AbortSignal[]) => Promise<T>): Promise<T> {
  const signals = signalsOf(address);
  return currentAttempt()?.watch(runId, (circle) => work([...signals, circle])) ?? work(signals);
}
