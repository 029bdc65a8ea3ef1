import { setTimeout as sleep } from 'node:timers/promises';
import type { CreateWorkerOpts, HatchetClient, Worker as SdkWorker } from '@hatchet-dev/typescript-sdk/v1';
import { Api } from './api.js';
import type { App, StatefulClass } from './app.js';
import { Instances, type Log } from './instances.js';
import { aBoolean, aDuration, anArray, anObject, aWholeNumber, checkOptions, invalid, toSeconds } from './options.js';
import { isExiting, stopOnSignal, withoutSignalListeners } from './signals.js';
import type { Stateful } from './stateful.js';
import { messageOf } from './values.js';
import { findStaleKeys, handOver } from './worker-routes.js';
import { labelOf, spaceOf, workflowsOf } from './workflows.js';

export interface WorkerOptions extends Pick<CreateWorkerOpts, 'workflows' | 'slots' | 'durableSlots' | 'labels'> {
  /** The classes that the worker serves. The default is all classes that the app has so far. */
  classes?: StatefulClass<Stateful>[];
  /** How long a stopping worker waits for its calls to end and its keys to be saved. The default is '30s'. */
  drainTimeout?: string;
  /** With false, the worker ignores SIGTERM and SIGINT, and the program must call `stop`. */
  handleSignals?: boolean;
}

const workerRules = {
  classes: anArray,
  workflows: anArray,
  slots: aWholeNumber(1, 1e6),
  durableSlots: aWholeNumber(1, 1e6),
  labels: anObject,
  drainTimeout: aDuration,
  handleSignals: aBoolean,
};

const leftoverCheckMs = 60_000;
const defaultIdleSeconds = 15 * 60;

/** After the drain, the worker waits this long for the SDK, and this long for `close`. A method may never return. */
const graceMs = 5000;

/** Worker executes the classes of an app, and ordinary workflows. It can be started once. */
export class Worker {
  readonly #hatchet: HatchetClient;
  readonly #api: Api;
  readonly #log: Log & { info(message: string): unknown };
  readonly #classes: Instances[];
  readonly #sdkOptions: CreateWorkerOpts;
  readonly #drainSeconds: number;
  readonly #handleSignals: boolean;
  #sdk: SdkWorker | undefined;
  #running: Promise<void> | undefined;
  #stopping: Promise<void> | undefined;

  /** @internal */
  constructor(
    app: App,
    private readonly name: string,
    options: WorkerOptions,
  ) {
    if (typeof name !== 'string' || name === '') throw invalid('worker', 'name', name, 'a string that is not empty');
    checkOptions('worker', options, workerRules);
    const { classes, drainTimeout = '30s', handleSignals = true, workflows = [], labels = {}, ...slots } = options;
    const definitions = [...new Set(classes?.map((declared) => app.definitionOf(declared)) ?? app.definitions)];
    if (definitions.length + workflows.length === 0) {
      throw new TypeError('worker: it has no classes and no workflows');
    }
    const { hatchet } = app;
    const keyLabels = definitions.map((definition) => labelOf(hatchet, definition));
    for (const [label] of keyLabels) {
      if (label in labels) throw new TypeError(`worker: remove the label ${label}; the options of its class set it`);
    }
    this.#hatchet = hatchet;
    this.#api = new Api(hatchet);
    this.#log = hatchet.config.logger(`Limpet/${name}`, hatchet.config.log_level);
    this.#drainSeconds = toSeconds(drainTimeout);
    this.#handleSignals = handleSignals;
    this.#classes = definitions.map((definition) => {
      const space = spaceOf(hatchet, definition);
      return new Instances(definition, this.#log, (keys) => findStaleKeys(this.#api, this.id ?? '', space, keys));
    });
    this.#sdkOptions = {
      ...slots,
      workflows: [...this.#classes.flatMap((instances) => workflowsOf(hatchet, instances)), ...workflows],
      labels: { ...labels, ...Object.fromEntries(keyLabels) },
    };
  }

  /** The worker's ID in the cluster, or undefined until it has registered. */
  get id(): string | undefined {
    return this.#sdk?._internal.workerId;
  }

  /** Runs the worker until it is stopped. After SIGTERM or SIGINT, it saves all keys, and the process exits. */
  start(): Promise<void> {
    if (this.#running || this.#stopping) return Promise.reject(new Error('a worker can be started only once'));
    this.#running = this.#run();
    return this.#running;
  }

  /** Waits until the started worker has registered. Rejects if it stops before that. */
  async waitUntilReady(): Promise<void> {
    if (!this.#running) throw new Error('call start before waitUntilReady');
    const stopped = this.#running.then(() => true);
    while (!this.id) {
      if (await Promise.race([stopped, sleep(20)])) throw new Error(`the worker ${this.name} has stopped`);
    }
  }

  /** Saves all keys, hands them over to other workers, and stops. Rejects if keys were not saved. */
  stop(): Promise<void> {
    this.#stopping ??= this.#stop();
    return this.#stopping;
  }

  async #run(): Promise<void> {
    const ignoreSignals = this.#handleSignals ? stopOnSignal(() => this.stop()) : undefined;
    const timer = setInterval(() => this.#closeLeftovers(), leftoverCheckMs).unref();
    try {
      this.#sdk = await withoutSignalListeners(() => this.#hatchet.worker(this.name, this.#sdkOptions));
      if (!this.#stopping) await this.#sdk.start();
    } finally {
      clearInterval(timer);
      // Without a call of stop, the SDK has given up on the cluster, and no free run can arrive.
      this.#stopping ??= this.#shutDown();
      await this.#stopping.catch(() => {}); // the caller of stop gets the error
      // The program's next statement could exit with another status, or before other workers have saved their keys.
      if (isExiting()) await new Promise(() => {});
      ignoreSignals?.();
    }
  }

  #closeLeftovers(): void {
    for (const instances of this.#classes) {
      void instances.closeLeftovers(Date.now() - (instances.definition.idleSeconds ?? defaultIdleSeconds) * 1000);
    }
  }

  async #stop(): Promise<void> {
    // The SDK can't stop a worker that is in the middle of its registration.
    for (const end = Date.now() + graceMs; this.#sdk && !this.id && Date.now() < end; ) await sleep(20);
    const unsaved = this.id ? await this.#handOver(this.id) : 0;
    const message = `keys that were not saved: ${unsaved}`;
    if (unsaved > 0) this.#log.error(message);
    await this.#shutDown();
    if (unsaved > 0) throw new Error(`the worker ${this.name} has stopped; ${message}`);
  }

  /** handOver returns the number of keys that were not saved. */
  async #handOver(id: string): Promise<number> {
    this.#log.info(`handing over the keys, for up to ${this.#drainSeconds}s`);
    const { drain, error } = await handOver(this.#api, id, this.#drainSeconds);
    if (!error) return (drain?.unsavedKeys ?? 0) + (drain?.stickyKeys ?? 0);
    this.#log.error(`can't hand over the keys: ${messageOf(error)}`);
    return this.#classes.reduce((sum, instances) => sum + instances.size, drain?.unsavedKeys ?? 0);
  }

  async #shutDown(): Promise<void> {
    await this.#waitFor('stopping the SDK', this.#sdk?.stop());
    await this.#waitFor('closing the instances', Promise.all(this.#classes.map((instances) => instances.closeAll())));
  }

  /** waitFor waits for a step of the shutdown, and logs if the step fails or takes too long. */
  async #waitFor(step: string, done: Promise<unknown> | undefined): Promise<void> {
    let timer: NodeJS.Timeout | undefined;
    const timeout = new Promise((_, reject) => {
      timer = setTimeout(reject, graceMs, new Error(`not finished after ${graceMs / 1000}s`));
    });
    await Promise.race([done, timeout]).catch((error) => this.#log.warn(`${step}: ${messageOf(error)}`));
    clearTimeout(timer);
  }
}
