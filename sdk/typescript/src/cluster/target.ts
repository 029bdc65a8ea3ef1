import { adapter } from '../adapter/sdk.js';
import { createLog, type Log } from '../base/log.js';
import type { HatchetClient } from '../base/sdk-types.js';
import { readEnvironment, type Settings } from '../base/settings.js';
import type { Backend } from '../caller.js';
import { ClusterBackend } from './backend.js';

/** Target is the cluster of an app. Its parts are created on first use. */
export class Target {
  #settings: Settings | undefined;
  #client: HatchetClient | undefined;
  #backend: Backend | undefined;

  /** Without settings and a client, the target is the cluster that the environment names. */
  constructor(private readonly given: { settings?: Settings; client?: HatchetClient | undefined } = {}) {
    this.#settings = given.settings;
    this.#client = given.client;
  }

  get settings(): Settings {
    this.#settings ??= this.#client ? adapter().settingsOf(this.#client) : readEnvironment();
    return this.#settings;
  }

  get client(): HatchetClient {
    this.#client ??= adapter().createClient(this.settings);
    return this.#client;
  }

  /** The client, if the program has given or used one. Only then can it have middleware. */
  get usedClient(): HatchetClient | undefined {
    return this.#client;
  }

  get backend(): Backend {
    this.#backend ??= new ClusterBackend(this.settings, this.createLog('Limpet'));
    return this.#backend;
  }

  createLog(name: string): Log {
    const config = this.given.client?.config;
    return config ? config.logger(name, config.log_level) : createLog(this.settings.logLevel);
  }
}
