import type { AsyncLocalStorage } from 'node:async_hooks';
import { readFileSync } from 'node:fs';
import { Agent } from 'node:https';
import { isIP } from 'node:net';
import { createSecureContext, rootCertificates } from 'node:tls';
import type * as Actions from '@hatchet-dev/typescript-sdk/clients/dispatcher/action';
import type * as Transports from '@hatchet-dev/typescript-sdk/clients/transport';
import type * as Protocol from '@hatchet-dev/typescript-sdk/protoc/dispatcher';
import type * as Definitions from '@hatchet-dev/typescript-sdk/protoc/v1/workflows';
import type * as Errors from '@hatchet-dev/typescript-sdk/util/errors/hatchet-error';
import type * as Terminations from '@hatchet-dev/typescript-sdk/util/errors/task-run-terminated-error';
import type * as Sdk from '@hatchet-dev/typescript-sdk/v1';
import type * as Health from '@hatchet-dev/typescript-sdk/v1/client/worker/health-server';
import type * as Workers from '@hatchet-dev/typescript-sdk/v1/client/worker/worker-internal';
import type * as Parents from '@hatchet-dev/typescript-sdk/v1/parent-run-context-vars';
import type { Log } from '../base/log.js';
import { invalid, stopSignals } from '../base/options.js';
import { keyFileOf } from '../base/pem.js';
import { parseAddresses, type Settings, splitAddress, type Tls } from '../base/settings.js';
import type { Envelope } from '../base/values.js';
import { requireVersion, wrongVersion } from '../base/versions.js';
import type { Parent, Request } from '../caller.js';
import { guessError, messageOf, NonRetryableError } from '../errors.js';
import type { ChildCounter } from '../scope.js';
import type { Assignment } from '../wire/assignment.js';
import type { AssignedAction } from '../wire/generated.js';
import type { Link, Offer, Registration } from '../wire/link.js';
import { encode } from '../wire/protobuf.js';
import { withFailover } from './failover.js';
import { spawnInEarlierForm } from './older-steps.js';

// The adapter for Hatchet's SDK. Only this folder knows the SDK's insides, and sdk.ts loads it only when needed.
//
// It gives methods the SDK's context, makes them the parents of the runs that they start with the SDK, and passes the
// assignments of ordinary workflows to the SDK's executor. So a worker has one ID and one stream for both.

const packageName = '@hatchet-dev/typescript-sdk';

function readVersion(): string {
  // Bundlers accept a missing package only inside try.
  try {
    return require('@hatchet-dev/typescript-sdk/version').HATCHET_VERSION;
  } catch {
    return 'none';
  }
}

const version = readVersion();
requireVersion(packageName, version);

function loadSdk() {
  try {
    return {
      ...(require('@hatchet-dev/typescript-sdk/v1') as typeof Sdk),
      actions: require('@hatchet-dev/typescript-sdk/clients/dispatcher/action') as typeof Actions,
      protocol: require('@hatchet-dev/typescript-sdk/protoc/dispatcher') as typeof Protocol,
      definitions: require('@hatchet-dev/typescript-sdk/protoc/v1/workflows') as typeof Definitions,
      errors: require('@hatchet-dev/typescript-sdk/util/errors/hatchet-error') as typeof Errors,
      terminations: require('@hatchet-dev/typescript-sdk/util/errors/task-run-terminated-error') as typeof Terminations,
      health: require('@hatchet-dev/typescript-sdk/v1/client/worker/health-server') as typeof Health,
      workers: require('@hatchet-dev/typescript-sdk/v1/client/worker/worker-internal') as typeof Workers,
      parents: require('@hatchet-dev/typescript-sdk/v1/parent-run-context-vars') as typeof Parents,
    };
  } catch (cause) {
    throw Object.assign(wrongVersion(packageName, version, messageOf(cause).split('\n')[0]), { cause });
  }
}

/** loadTransports returns undefined for an SDK that has no transports, and sends all calls to any address of a list. */
function loadTransports(): typeof Transports | undefined {
  try {
    return require('@hatchet-dev/typescript-sdk/clients/transport');
  } catch {
    return undefined;
  }
}

/** requireMembers fails at once if a later SDK has renamed a private name, and not when a key must be saved. */
function requireMembers(title: string, owner: object | undefined, names: readonly string[]): void {
  const missing = names.filter((name) => !(owner && name in owner));
  if (missing.length > 0) throw wrongVersion(packageName, version, `${title} lacks ${missing.join(', ')}`);
}

const sdk = loadSdk();
const parents = sdk.parents.parentRunContextManager;
requireMembers('the manager of parents', parents, ['getContext', 'runWithContext', 'incrementChildIndex', 'storage']);
requireMembers('InternalWorker', sdk.workers.InternalWorker?.prototype, ['handleAction']);
requireMembers('Context', sdk.Context?.prototype, ['_incrementStreamIndex', 'abortController']);
requireMembers('the module of actions', sdk.actions, ['createAction']);
requireMembers('the protocol', sdk.protocol, ['AssignedAction']);
requireMembers('the protocol', sdk.definitions, ['CreateWorkflowVersionRequest']);
requireMembers('the module of terminations', sdk.terminations, ['TaskRunTerminatedError']);
requireMembers('the module of the health server', sdk.health, ['HealthServer']);

/** A node reports this version of the protocol. The SDK's executor chooses its features by it. */
const engineVersion = 'v0.200.0';

/** createClient returns a client for the cluster of the settings. The SDK reads its other options from the environment. */
export function createClient(settings: Settings): Sdk.HatchetClient {
  const { token, addresses, url, tls, logLevel } = settings;
  const config = {
    token,
    api_url: url,
    host_port: grpcTarget(addresses),
    tls_config: {
      tls_strategy: !tls ? 'none' : tls.certFile ? 'mtls' : 'tls',
      ca_file: tls?.caFile || undefined,
      cert_file: tls?.certFile || undefined,
      key_file: (tls && keyFileOf(tls)) || undefined,
      server_name: tls?.serverName || undefined,
    },
    log_level: logLevel as 'INFO' | undefined,
  } as const;
  const isLocal = /^https?:\/\/127\.0\.0\.1[:/]/.test(url);
  const httpOptions = { httpsAgent: createAgent(tls), ...(isLocal && { proxy: false as const }) };
  const transports = addresses.length > 1 ? loadTransports() : undefined;
  const options = transports && {
    transport: withFailover(settings, (host_port) => transports.createNodeTransport({ ...client.config, host_port })),
  };
  const client: Sdk.HatchetClient = sdk.HatchetClient.init(config, options, httpOptions);
  return client;
}

/** grpcTarget returns the addresses in gRPC's form, which has lists only for IP addresses of one family. */
function grpcTarget(addresses: readonly string[]): string {
  const [family, ...others] = new Set(addresses.map((address) => isIP(splitAddress(address).host)));
  const isList = addresses.length > 1 && family && others.length === 0;
  return isList ? `ipv${family}:${addresses.join(',')}` : (addresses[0] ?? '');
}

/** createAgent applies the certificate files to HTTPS. The SDK itself uses them only for gRPC. */
function createAgent(tls: Tls | undefined): Agent | undefined {
  if (!tls?.caFile && !tls?.certFile) return undefined;
  const read = (file: string | undefined) => (file ? [readFileSync(file)] : []);
  const secureContext = createSecureContext({
    // A load balancer for HTTP can have a certificate of another authority than the nodes.
    ca: [...rootCertificates, ...read(process.env.NODE_EXTRA_CA_CERTS), ...read(tls.caFile)],
    cert: read(tls.certFile),
    key: read(keyFileOf(tls)),
  });
  return new Agent({ keepAlive: true, secureContext });
}

export function settingsOf({ config }: Sdk.HatchetClient): Settings {
  const { tls_strategy, ca_file = '', cert_file = '', key_file = '', server_name = '' } = config.tls_config;
  const tls = { caFile: ca_file, certFile: cert_file, keyFile: key_file, serverName: server_name };
  return {
    token: config.token,
    addresses: parseAddresses(config.host_port),
    url: config.api_url.replace(/\/+$/, ''),
    tls: tls_strategy === 'none' ? undefined : tls,
    namespace: config.namespace ?? '',
    isUnderAgent: !!process.env.LIMPET_AGENT,
    logLevel: config.log_level,
    hasHealthServer: !!config.healthcheck?.enabled,
  };
}

/** checkClient throws if a client has an option that a worker would ignore at the user's risk. */
export function checkClient(client: Sdk.HatchetClient | undefined): void {
  if (!client?.config.authHandler) return;
  throw new TypeError(
    `limpet doesn't support withAuth of ${packageName} ${version}, so methods would run without its check; use withMiddleware`,
  );
}

export function isFinal(error: unknown): boolean {
  return error instanceof sdk.NonRetryableError;
}

/** cancellation returns the reason with which the SDK aborts the signal of a task. */
export function cancellation(): Error {
  return new sdk.terminations.TaskRunTerminatedError('cancelled', 'Cancelled by worker');
}

/** currentParent returns the SDK's current task. */
export function currentParent(): Parent | undefined {
  const parent = parents.getContext();
  if (!parent?.parentId) return undefined;
  const { parentId: runId, parentTaskRunExternalId: taskRunId, signal } = parent;
  return { runId, taskRunId, execution: parent, isHook: false, signal, takeChildIndex: () => takeChildIndex(parent) };
}

function takeChildIndex(parent: Parents.ParentRunContext): number {
  parent.childIndex = (parent.childIndex ?? 0) + 1;
  return parent.childIndex - 1;
}

const parentsOfScopes = new WeakMap<ChildCounter, object>();

/** asParent calls a method, hook or step so that the SDK finds its task. The SDK and the scope number their children together. */
export function asParent<T>({ action, signal }: Assignment, scope: ChildCounter, workerId: string, fn: () => T): T {
  const entered = parentsOfScopes.get(scope);
  // runWithContext would copy the context, and the copy would number its children again.
  if (entered) return (parents as unknown as { storage: AsyncLocalStorage<object> }).storage.run(entered, fn);
  const ids = { parentId: action.workflowRunId, parentTaskRunExternalId: action.taskRunExternalId };
  const fields = { ...ids, desiredWorkerId: workerId, signal, childIndex: scope.takeChildIndex() };
  return parents.runWithContext(fields, () => {
    const parent = parents.getContext() ?? fields;
    parentsOfScopes.set(scope, parent);
    scope.takeChildIndex = () => takeChildIndex(parent);
    // Work that outlives the method must not stay its child, or fail with its signal.
    scope.onEnd = () => {
      for (const name of Object.keys(fields)) Reflect.deleteProperty(parent, name);
    };
    return fn();
  });
}

/** callAsStep makes a call as a step of the current durable task. Outside of such a task, it returns undefined. */
export function callAsStep(workflow: string, request: Request, log: Log): Promise<Envelope> | undefined {
  const durable = parents.getContext()?.durableContext;
  if (!durable) return undefined;
  const { method, key, input, signal, idempotencyKey, metadata } = request;
  if (signal) throw new TypeError(`${method.title}: the option signal can't stop a step of a durable task; remove it`);
  if (idempotencyKey) {
    throw invalid(
      method.title,
      'idempotencyKey',
      idempotencyKey,
      'absent in a durable task, whose steps run once anyway',
    );
  }
  // Each attempt must send the same request, so it has no random ID.
  const sent = { key, input };
  const spawn = () => durable.spawnChild(workflow, sent as never, { additionalMetadata: { ...metadata } });
  const step = spawnInEarlierForm(durable, workflow, sent, log, spawn);
  return (step as Promise<Envelope>).catch((error) => {
    // Other errors, such as an eviction, are meant for the SDK.
    throw error?.constructor === sdk.errors.default ? guessError(undefined, error.message) : error;
  });
}

/** withMember returns a view of a client in which one member is replaced. */
function withMember(client: Sdk.HatchetClient, name: string, value: unknown): Sdk.HatchetClient {
  return new Proxy(client, { get: (_, member) => (member === name ? value : Reflect.get(client, member)) });
}

/**
 * withoutSignalListeners calls fn, and removes the listeners that fn has added synchronously. The SDK has no option to
 * ignore signals, and its listeners stop taking tasks at once, so no free run could save a key.
 */
function withoutSignalListeners<T>(fn: () => T): T {
  const before = new Set(stopSignals.flatMap((signal) => process.listeners(signal)));
  try {
    return fn();
  } finally {
    for (const signal of stopSignals) {
      for (const listener of process.listeners(signal)) {
        if (!before.has(listener)) process.off(signal, listener);
      }
    }
  }
}

/** Bridge connects one worker with the SDK's executor. */
export class Bridge {
  readonly #executor: Workers.InternalWorker;

  /** Without an executor, the bridge only serves the contexts of methods. */
  constructor(
    private readonly client: Sdk.HatchetClient,
    link: Link,
    { name, labels }: Offer,
    executor?: Workers.InternalWorker,
  ) {
    this.#executor = executor ?? withoutSignalListeners(() => new sdk.workers.InternalWorker(client, { name }));
    requireMembers('InternalWorker', this.#executor, ['action_registry', 'slotConfig', 'futures', 'labels', 'client']);
    const actions = this.#executor.action_registry;
    for (const [name, task] of Object.entries(actions)) {
      actions[name] = async (...args: unknown[]) => {
        try {
          return await task(...args);
        } catch (error) {
          // The executor knows only the SDK's class.
          throw error instanceof NonRetryableError
            ? Object.assign(new sdk.NonRetryableError(error.message), { cause: error })
            : error;
        }
      };
    }
    const sendStepActionEvent = (event: Protocol.StepActionEvent) => {
      const sending = link.report({ ...event, eventTimestamp: undefined });
      link.sendLater(sending);
      return sending;
    };
    const dispatcher = Object.assign(Object.create(client.dispatcher), { sendStepActionEvent });
    Object.assign(this.#executor, { labels, engineVersion, client: withMember(client, 'dispatcher', dispatcher) });
    Object.defineProperty(this.#executor, 'workerId', { get: () => link.workerId });
  }

  /** withWorkflows registers ordinary workflows, adds them to `registrations`, and returns a bridge that can execute them. */
  static async withWorkflows(
    client: Sdk.HatchetClient,
    link: Link,
    offer: Offer,
    options: Sdk.CreateWorkerOpts,
    registrations: Registration[],
  ): Promise<Bridge> {
    const putWorkflow = (workflow: Definitions.CreateWorkflowVersionRequest) => {
      const type = sdk.definitions.CreateWorkflowVersionRequest;
      registrations.push(['PutWorkflow', Buffer.from(type.encode(type.fromPartial(workflow)).finish())]);
      return client.admin.putWorkflow(workflow);
    };
    const recording = withMember(client, 'admin', Object.assign(Object.create(client.admin), { putWorkflow }));
    const worker = await withoutSignalListeners(() => recording.worker(offer.name, options));
    requireMembers('Worker', worker, ['_internal']);
    return new Bridge(client, link, offer, worker._internal);
  }

  get actions(): string[] {
    return Object.keys(this.#executor.action_registry);
  }

  get slots(): Record<string, number> {
    return this.#executor.slotConfig as Record<string, number>;
  }

  get running(): number {
    return Object.keys(this.#executor.futures).length;
  }

  execute(action: AssignedAction): void {
    void this.#executor.handleAction(convert(action)).catch((error) => this.#executor.logger.error(messageOf(error)));
  }

  createContext(assignment: Assignment, controller: AbortController): Sdk.Context<unknown> {
    const context = new sdk.Context<unknown>(convert(assignment.action), this.client, this.#executor);
    requireMembers('Context', context, ['controller']);
    return Object.assign(context, { controller, _incrementStreamIndex: () => assignment.takeIndex() });
  }

  /** withMiddleware calls the client's middleware around a method, as the SDK does for its tasks. */
  async withMiddleware(
    context: Sdk.Context<unknown>,
    given: Envelope,
    fn: (input: Envelope) => Promise<unknown>,
  ): Promise<unknown> {
    const { before = [], after = [] } = this.client.config.middleware ?? {};
    let input = given;
    for (const hook of [before].flat()) {
      input = { ...input, ...(await hook(input, context)) };
      context.input = input;
    }
    let output = await fn(input);
    for (const hook of [after].flat()) output = (await hook(output, context, input)) ?? output;
    return output;
  }

  /** serveHealth starts the SDK's health server, and returns a function that stops it. */
  async serveHealth(
    offer: Offer,
    inspect: () => { status: string; running: number; unsaved: number },
  ): Promise<() => Promise<void>> {
    const total = Object.values(offer.slots).reduce((sum, slots) => sum + slots, 0);
    const server = new sdk.health.HealthServer(
      this.client.config.healthcheck?.port ?? 8001,
      () => inspect().status as Health.WorkerStatus,
      offer.name,
      () => Math.max(0, total - inspect().running - this.running),
      () => [...offer.actions],
      () => offer.labels as Record<string, string | number>,
      this.#executor.logger,
    );
    const { register } = server as unknown as { register?: { metrics(): Promise<string> } | null }; // needs a Prometheus client
    if (register) {
      const [name, metrics] = ['limpet_worker_unsaved_instances_total', register.metrics.bind(register)];
      register.metrics = async () => `${await metrics()}# TYPE ${name} counter\n${name} ${inspect().unsaved}\n`;
    }
    await server.start();
    return () => server.stop();
  }

  async evictWaitingTasks(): Promise<void> {
    await this.#executor.evictionManager?.evictAllWaiting();
  }

  /** stop cancels the tasks that have outlasted the drain. */
  async stop(): Promise<void> {
    for (const context of Object.values(this.#executor.contexts)) context.abortController.abort(cancellation());
    this.#executor.evictionManager?.stop();
    if (this.#executor.evictionManager) await this.client.durableListener.stop();
  }
}

function convert(action: AssignedAction): Actions.Action {
  return sdk.actions.createAction(
    sdk.protocol.AssignedAction.decode(encode('AssignedAction', { ...action, storedState: undefined })),
  );
}
