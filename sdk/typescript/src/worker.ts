import { resolve } from 'node:path';
import type { Bridge } from './adapter/hatchet.js';
import { adapter, adapterIfUsed } from './adapter/sdk.js';
import type { Log } from './base/log.js';
import {
  aBoolean,
  aDuration,
  anArray,
  aWholeNumber,
  checkOptions,
  invalid,
  isObject,
  isText,
  toSeconds,
} from './base/options.js';
import type { CreateWorkerOpts } from './base/sdk-types.js';
import { defaultDisk, qualify, wantsCompanion } from './base/settings.js';
import { keepAlive, pause, within } from './base/waiting.js';
import type { StatefulClass } from './caller.js';
import { Executor, type Handler } from './cluster/executor.js';
import { guardProcess, isExiting } from './cluster/signals.js';
import type { Target } from './cluster/target.js';
import { actionsOf, labelOf, registrationOf, workerClassOf } from './cluster/workflows.js';
import type { Definition } from './definition.js';
import { ClusterError, messageOf } from './errors.js';
import { Instances } from './instances/instances.js';
import { LocalResources } from './instances/local-resources.js';
import { anObjectOfTotals, readTotals } from './resource.js';
import type { Stateful } from './stateful.js';
import type { Disk } from './wire/companion.js';
import { Link, type Offer, type Registration } from './wire/link.js';

export interface WorkerOptions {
  /** Ordinary workflows of the published SDK. */
  workflows?: NonNullable<CreateWorkerOpts['workflows']>;
  /** The number of calls and tasks that run at once. The default is 100. Shared calls have 100 further slots. */
  slots?: number;
  /** The same for durable tasks. */
  durableSlots?: number;
  labels?: Record<string, string | number | undefined>;
  /** The classes that the worker serves. The default is all classes that the app has so far. */
  classes?: StatefulClass<Stateful>[];
  /** How long a stopping worker waits for its calls to end and its keys to be saved. The default is '30s'. */
  drainTimeout?: string;
  /** With false, the worker ignores SIGTERM and SIGINT, and the program must call `stop`. */
  handleSignals?: boolean;
  /** The directory for the folders of keys. The default is LIMPET_DISK. Only classes with a Folder need it. */
  disk?: string | undefined;
  /** The worker's amount of each resource, such as `{ gpu: 24 }`. It gets no keys of a class whose Resource it lacks. */
  resources?: Readonly<Record<string, number>> | undefined;
}

const workerRules = {
  classes: anArray,
  workflows: anArray,
  slots: aWholeNumber(1, 1e6),
  durableSlots: aWholeNumber(1, 1e6),
  labels: {
    allowed: 'an object with texts and whole numbers of 32 bits',
    accepts: (labels: unknown) =>
      isObject(labels) &&
      Object.values(labels).every(
        (value) => value === undefined || typeof value === 'string' || value === (Number(value) | 0),
      ),
  },
  drainTimeout: aDuration,
  handleSignals: aBoolean,
  disk: { allowed: 'the path of a directory', accepts: (path: unknown) => isText(path, 4096) },
  resources: anObjectOfTotals,
};

const defaultSlots = 100;
/** Shared calls have slots of their own, so that long calls can't take them. */
const sharedSlots = { 'limpet.shared': 100 };
const leftoverCheckMs = 60_000;
/** For classes with a folder, ports or a resource. */
const quickCheckMs = 3000;
const defaultIdleSeconds = 15 * 60;

/** After the drain, the worker waits this long for its methods and for `close`. A method may never return. */
const graceMs = 5000;
/** Rescues begin when the cluster has been silent for this time, or when only this part of the drain timeout is left. */
const silenceMs = 3000;
const rescuePart = 1 / 3;
const rescuePollMs = 100;
const minRescueMs = 1000;

/** Worker executes the classes of an app, and ordinary workflows. It can be started once. */
export class Worker {
  readonly #target: Target;
  readonly #log: Log;
  readonly #link: Link;
  readonly #executor: Executor;
  readonly #instances: Instances[] = [];
  /** By action. */
  readonly #handlers = new Map<string, Handler>();
  readonly #registrations: Registration[] = [];
  readonly #sdkOptions: CreateWorkerOpts | undefined;
  readonly #drainSeconds: number;
  readonly #handlesSignals: boolean;
  readonly #wantsCompanion: boolean;
  readonly #disk: Disk | undefined;
  #offer: Offer;
  #bridge: Bridge | undefined;
  #stopHealthServer: (() => Promise<void>) | undefined;
  #isReady = false;
  #markReady = () => {};
  readonly #ready = new Promise<void>((resolve) => {
    this.#markReady = resolve;
  });
  #isRefused = false;
  /** True from the end of the hand-over on. */
  #hasStopped = false;
  #running: Promise<void> | undefined;
  #stopping: Promise<void> | undefined;

  /** @internal */
  constructor(
    target: Target,
    findDefinitions: (classes?: StatefulClass<Stateful>[]) => Definition[],
    name: string,
    options: WorkerOptions,
  ) {
    if (typeof name !== 'string' || name === '') throw invalid('worker', 'name', name, 'a string that is not empty');
    checkOptions('worker', options, workerRules);
    const {
      classes,
      drainTimeout = '30s',
      handleSignals = true,
      workflows = [],
      labels = {},
      disk,
      resources,
      ...slots
    } = options;
    const totals = readTotals('worker', resources);
    const localResources = new LocalResources(totals);
    const definitions = [...new Set(findDefinitions(classes))];
    if (definitions.length + workflows.length === 0) {
      throw new TypeError('worker: it has no classes and no workflows');
    }
    const { settings } = target;
    this.#target = target;
    this.#log = target.createLog(`Limpet/${name}`);
    this.#link = new Link(settings, this.#log);
    this.#drainSeconds = toSeconds(drainTimeout);
    this.#handlesSignals = handleSignals;
    this.#wantsCompanion = wantsCompanion(settings);
    this.#sdkOptions = workflows.length > 0 ? { ...slots, workflows } : undefined;
    const allLabels = { ...labels };
    for (const definition of definitions) {
      const space = qualify(settings, definition.name);
      const [label, value] = labelOf(space, definition);
      if (label in labels) throw new TypeError(`worker: remove the label ${label}; the options of its class set it`);
      allLabels[label] = value;
      const instances = new Instances(
        definition,
        this.#log,
        (keys) => this.#link.findStale(space, keys),
        localResources,
      );
      this.#instances.push(instances);
      const { loadMethod } = instances.declared;
      for (const method of [...definition.methods, ...(loadMethod ? [loadMethod] : []), undefined]) {
        this.#registrations.push(registrationOf(space, definition, method));
        for (const action of actionsOf(space, definition, method))
          this.#handlers.set(action, { space, instances, method });
      }
    }
    this.#offer = {
      name: qualify(settings, name),
      actions: [...this.#handlers.keys()],
      slots: {
        ...(definitions.length > 0 && { default: slots.slots ?? defaultSlots }),
        ...(slots.durableSlots && { durable: slots.durableSlots }),
        ...(definitions.some(({ methods }) => methods.some(({ shared }) => shared)) && sharedSlots),
      },
      labels: allLabels,
      classes: this.#instances.flatMap(({ definition, declared }) => {
        const { resource } = declared;
        const offered = resource && { name: resource.name, total: totals.get(resource.name) ?? 0 };
        return workerClassOf(qualify(settings, definition.name), definition, declared, offered) ?? [];
      }),
      unrecorded: definitions.filter((one) => !one.isRecorded).map((one) => qualify(settings, one.name)),
    };
    this.#disk = this.#chooseDisk(disk);
    this.#warnOfUnmatchedResources(totals);
    const hasMiddleware = () => !!this.#target.usedClient?.config.middleware;
    this.#executor = new Executor(this.#link, this.#handlers, this.#log, () => this.#getBridge(), hasMiddleware);
  }

  /** chooseDisk returns undefined if no class has a folder. */
  #chooseDisk(given: string | undefined): Disk | undefined {
    const first = this.#instances.find(({ declared }) => declared.folder);
    if (!first) return undefined;
    const path = given ?? defaultDisk(this.#target.settings);
    if (!path) {
      const advice = 'pass a directory that outlasts the worker in the option disk, or set LIMPET_DISK';
      throw new TypeError(`worker: ${first.definition.title} has a Folder, but the worker has no disk: ${advice}`);
    }
    const classes = this.#offer.classes.flatMap(({ space = '', folder }) =>
      folder ? { space, hard: folder.hard } : [],
    );
    return { path: resolve(path), classes };
  }

  #warnOfUnmatchedResources(totals: ReadonlyMap<string, number>): void {
    const names = new Set<string>();
    for (const { definition, declared } of this.#instances) {
      if (!declared.resource) continue;
      const { name } = declared.resource;
      names.add(name);
      if (totals.get(name)) continue;
      this.#log.warn(
        `this worker gets no keys of ${definition.title}, because it lacks the resource ${name}; ` +
          `pass its amount in the option resources, as in { ${name}: 24 }`,
      );
    }
    const known = names.size > 0 ? `they declare ${[...names].join(', ')}` : 'they declare no Resource';
    for (const name of totals.keys()) {
      if (!names.has(name)) this.#log.warn(`resources.${name} has no effect on this worker's classes: ${known}`);
    }
  }

  /** The worker's ID in the cluster, or undefined until it has registered. */
  get id(): string | undefined {
    return this.#link.workerId || undefined;
  }

  /** Runs the worker until it is stopped. After SIGTERM or SIGINT, it saves all keys, and the process exits. */
  start(): Promise<void> {
    if (this.#running || this.#stopping) return Promise.reject(new Error('a worker can be started only once'));
    this.#running = keepAlive(this.#run());
    return this.#running;
  }

  /** Waits until the started worker can get calls. Rejects if it stops before that. */
  async waitUntilReady(): Promise<void> {
    if (!this.#running) throw new Error('call start before waitUntilReady');
    await Promise.race([this.#ready, this.#running]);
    if (!this.#isReady) throw new Error(`the worker ${this.#offer.name} has stopped`);
  }

  /** Saves all keys, hands them over to other workers, and stops. Rejects if keys were not saved. */
  stop(): Promise<void> {
    this.#stopping ??= keepAlive(this.#stop());
    return this.#stopping;
  }

  async #run(): Promise<void> {
    const unguard = guardProcess({
      handlesSignals: this.#handlesSignals,
      log: this.#log,
      stop: () => this.stop(),
      reportRemaining: () => this.#reportRemaining(),
    });
    const timer = setInterval(() => this.#closeLeftovers(), leftoverCheckMs).unref();
    try {
      await this.#serve();
    } catch (error) {
      this.#isRefused = true; // no free run can arrive any more
      if (this.#stopping) return;
      if (!(error instanceof ClusterError)) throw error;
      throw new ClusterError(`the cluster refuses the worker ${this.#offer.name}: ${error.message}`, error.status);
    } finally {
      clearInterval(timer);
      await this.stop().catch(() => {}); // the caller of stop gets the error
      // The program's next statement could exit with another status, or before other workers have saved their keys.
      if (isExiting()) await new Promise(() => {});
      unguard();
    }
  }

  async #serve(): Promise<never> {
    adapterIfUsed()?.checkClient(this.#target.usedClient); // fails now if the SDK doesn't fit
    const portClass = this.#instances.find(({ declared }) => declared.loadMethod)?.definition.title;
    this.#link.start({
      workerName: this.#offer.name,
      watchesWorker: this.#wantsCompanion,
      disk: this.#disk,
      portClass,
    });
    if (this.#disk || portClass) await this.#link.checkCompanion(); // fails now, also if no node answers
    for (const instances of this.#instances) {
      const { folder, resource, loadMethod } = instances.declared;
      if (folder || resource || loadMethod) void this.#closeLeftoversOften(instances);
    }
    await this.#link.putWorkflows(this.#registrations);
    if (this.#sdkOptions) {
      this.#bridge = await adapter().Bridge.withWorkflows(
        this.#target.client,
        this.#link,
        this.#offer,
        this.#sdkOptions,
        this.#registrations,
      );
      const { actions, slots } = this.#offer;
      const twice = this.#bridge.actions.find((action) => actions.includes(action));
      if (twice) throw new TypeError(`worker: a class and a workflow have the action ${twice}; rename one of them`);
      this.#offer = {
        ...this.#offer,
        actions: [...actions, ...this.#bridge.actions],
        slots: { ...slots, ...this.#bridge.slots },
      };
    }
    if (this.#target.settings.hasHealthServer && !this.#stopping) {
      const status = () => (this.#link.isListening ? 'HEALTHY' : this.#isReady ? 'UNHEALTHY' : 'STARTING');
      const unsaved = () => this.#instances.reduce((sum, instances) => sum + instances.unsaved, 0);
      const inspect = () => ({ status: status(), running: this.#executor.running, unsaved: unsaved() });
      this.#stopHealthServer = await this.#getBridge().serveHealth(this.#offer, inspect);
    }
    const onOpen = () => {
      void this.#executor.cancelEndedAttempts();
      if (!this.#isReady)
        this.#log.info(`the worker ${this.#offer.name} (${this.id}) is listening for actions, and waiting for tasks`);
      this.#isReady = true;
      this.#markReady();
    };
    const onForgotten = () => this.#link.putWorkflows(this.#registrations);
    // An agent hides the breaks of a stream, so the check for each new stream isn't enough.
    const checks = setInterval(() => void this.#executor.cancelEndedAttempts(), 5000).unref();
    return this.#link
      .serve(this.#offer, { onOpen, onForgotten, onAction: (action) => this.#executor.receive(action) })
      .finally(() => clearInterval(checks));
  }

  #getBridge(): Bridge {
    this.#bridge ??= new (adapter().Bridge)(this.#target.client, this.#link, this.#offer);
    return this.#bridge;
  }

  #closeLeftovers(): void {
    for (const instances of this.#instances) {
      void instances.closeLeftovers(Date.now() - (instances.definition.idleSeconds ?? defaultIdleSeconds) * 1000);
    }
  }

  async #closeLeftoversOften(instances: Instances): Promise<void> {
    while (!this.#hasStopped) {
      await instances.closeLeftoversQuietly();
      await pause(quickCheckMs);
    }
  }

  async #stop(): Promise<void> {
    const deadline = performance.now() + this.#drainSeconds * 1000;
    for (const instances of this.#instances) instances.beginStop(deadline);
    const isReachable = !!this.id && !this.#isRefused && (await this.#handOver(deadline));
    this.#hasStopped = true;
    this.#executor.cancelAll();
    await within(Math.max(deadline - performance.now(), minRescueMs), Promise.all(this.#startRescues()));
    await this.#waitFor('closing the instances', Promise.all(this.#instances.map((instances) => instances.closeAll())));
    this.#reportRemaining();
    const unsaved = this.#instances.reduce((sum, { unsavedInStop }) => sum + unsavedInStop, 0);
    const message = `keys that were not saved: ${unsaved}`;
    if (unsaved > 0) this.#log.error(message);
    await this.#waitFor('stopping the tasks', Promise.all([this.#bridge?.stop(), this.#stopHealthServer?.()]));
    if (isReachable) await this.#link.leave();
    await this.#link.close();
    if (unsaved > 0) throw new Error(`the worker ${this.#offer.name} has stopped; ${message}`);
  }

  /** handOver drains the worker. It returns false if no node has answered in the end. */
  async #handOver(deadline: number): Promise<boolean> {
    const kept = this.#instances.flatMap(({ definition }) => (definition.keepsUntilIdle ? [definition.name] : []));
    const servingKept = `serving the keys of ${kept.join(', ')} until they are idle, and handing over any others`;
    // An agent has its own time limits, and reports them.
    const limit = this.#target.settings.isUnderAgent ? '' : `, for up to ${this.#drainSeconds} s`;
    this.#log.info(`${kept.length > 0 ? servingKept : 'handing over the keys'}${limit}`);
    const hasNothingToLose = () =>
      !this.#sdkOptions && this.#executor.running === 0 && this.#instances.every((one) => one.hasNothingToLose);
    const began = performance.now();
    const timer = setInterval(() => {
      const now = performance.now();
      const isSilent = now - Math.max(began, this.#link.drainAnsweredAt) >= silenceMs;
      if (isSilent || deadline - now <= this.#drainSeconds * 1000 * rescuePart) this.#startRescues();
    }, rescuePollMs);
    const draining = this.#link.drain(this.#drainSeconds, () => this.#isRefused || hasNothingToLose());
    try {
      while (!(await within(500, draining))) {
        await this.#waitFor('evicting the durable tasks', Promise.resolve(this.#bridge?.evictWaitingTasks()));
      }
      return true;
    } catch (error) {
      const text = `the keys can't be handed over: ${messageOf(error)}`;
      if (this.#instances.some((instances) => !instances.hasNothingToLose)) this.#log.error(text);
      else this.#log.warn(`no instance has unsaved changes, but ${text}`);
      return false;
    } finally {
      clearInterval(timer);
    }
  }

  #startRescues(): Promise<void>[] {
    return this.#instances.flatMap((instances) => instances.startRescues());
  }

  #reportRemaining(): void {
    for (const instances of this.#instances) instances.reportRemaining();
  }

  /** waitFor waits for a step of the shutdown, and logs if the step fails or takes too long. */
  async #waitFor(step: string, done: Promise<unknown>): Promise<void> {
    try {
      if (!(await within(graceMs, done))) this.#log.warn(`${step}: not finished after ${graceMs / 1000} s`);
    } catch (error) {
      this.#log.warn(`${step}: ${messageOf(error)}`);
    }
  }
}
