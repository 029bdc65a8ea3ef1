import { execFile } from 'node:child_process';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import type { App } from '../app.js';
import { checkOptions, type Rule } from '../base/options.js';
import type { HatchetClient } from '../base/sdk-types.js';
import { getOverHttp, readClaims, readVariables } from '../base/settings.js';
import { Target } from '../cluster/target.js';
import { messageOf } from '../errors.js';
import type { Worker, WorkerOptions } from '../worker.js';
import { type DevProcess, startDevProcess, startTimeoutMs } from './dev-process.js';

export interface DevClusterOptions {
  /** The default is 1. */
  nodes?: 1 | 3 | 5;
  /** With 'mtls', the nodes also require client certificates. By default, there is no TLS. */
  tls?: 'tls' | 'mtls';
  /** The path of the program. The default is LIMPET_BIN, or the program of this package, or `limpet` in the PATH. */
  program?: string;
}

const clusterRules: Record<keyof DevClusterOptions, Rule> = {
  nodes: { allowed: '1, 3 or 5', accepts: (value) => value === 1 || value === 3 || value === 5 },
  tls: { allowed: "'tls' or 'mtls'", accepts: (value) => value === 'tls' || value === 'mtls' },
  program: { allowed: 'a path', accepts: (value) => typeof value === 'string' && value !== '' },
};

// `limpet dev` uses ten ports for each node. The fourth is for HTTP.
const portsPerNode = 10;
const httpPortOffset = 3;

// These commands of `limpet lab` find a cluster by its directory, and not by its address.
const labActions = ['kill', 'kill-worker', 'restart', 'freeze', 'thaw', 'status'];

/** DevCluster is a real cluster for tests. A test must stop it. */
export class DevCluster {
  /** The HTTP address. */
  readonly url: string;
  readonly token: string;
  /** The environment variables that connect other processes with an SDK. */
  readonly env: Readonly<Record<string, string>>;
  /** The data directory. It is deleted at the end. */
  readonly dataDir: string;
  readonly #target: Target;
  readonly #workers: Worker[] = [];
  readonly #undoConnections: (() => void)[] = [];

  /** Starts `limpet dev` on free ports, and waits until all nodes are ready. */
  static async start(options: DevClusterOptions = {}): Promise<DevCluster> {
    checkOptions('DevCluster', options, clusterRules);
    const { nodes = 1, tls, program } = options;
    const dev = await startDevProcess([`--nodes=${nodes}`, ...(tls ? [`--tls=${tls}`] : [])], program);
    try {
      const cluster = new DevCluster(dev);
      for (let node = 0; node < nodes; node++) await cluster.#waitForNode(node);
      return cluster;
    } catch (error) {
      await dev.stop();
      throw error;
    }
  }

  private constructor(private readonly nodes: DevProcess) {
    const { env } = nodes;
    this.dataDir = nodes.dataDir;
    this.token = env.HATCHET_CLIENT_TOKEN ?? '';
    this.url = readClaims(this.token).server_url ?? '';
    // All addresses are explicit, so that other environment variables can't lead a test to another cluster.
    this.env = { ...env, HATCHET_CLIENT_API_URL: this.url, HATCHET_CLIENT_SERVER_URL: this.url };
    // The SDK prints lower levels to stdout, where their emoji can break the test runner of Node.js 20.
    const own = { HATCHET_CLIENT_NAMESPACE: process.env.HATCHET_CLIENT_NAMESPACE, HATCHET_CLIENT_LOG_LEVEL: 'WARN' };
    this.#target = new Target({ settings: readVariables({ ...this.env, ...own }) });
  }

  /** A client of the published SDK that is connected to this cluster. */
  get hatchet(): HatchetClient {
    return this.#target.client;
  }

  /** waitForNode is necessary because `limpet dev` can print "Ready" shortly before a node accepts streams. */
  async #waitForNode(node: number): Promise<void> {
    const url = new URL('/api/ready', this.url);
    url.port = String(this.nodes.basePort + node * portsPerNode + httpPortOffset);
    for (const end = Date.now() + startTimeoutMs; ; await sleep(25)) {
      try {
        await getOverHttp(url.href, this.#target.settings);
        return;
      } catch (error) {
        if (Date.now() > end) throw new Error(`node-${node + 1} is not ready: ${messageOf(error)}`);
      }
    }
  }

  /** Runs a command of `limpet`, such as run('key', 'list'), and returns its output. */
  async run(...args: string[]): Promise<string> {
    if (args[0] === 'lab' && labActions.includes(args[1] ?? '')) args.splice(2, 0, `--data-dir=${this.dataDir}`);
    const env = { ...this.env, LIMPET_ADDR: this.env.HATCHET_CLIENT_HOST_PORT, LIMPET_TOKEN: this.token };
    return (await promisify(execFile)(this.nodes.program, args, { env })).stdout;
  }

  /** Sends the calls of an app's classes to this cluster, until it stops. */
  connect(app: App): void {
    const { target, fake } = app;
    if (target === this.#target) return;
    this.#undoConnections.unshift(() => Object.assign(app, { target, fake }));
    Object.assign(app, { target: this.#target, fake: undefined });
  }

  /**
   * Connects an app, starts a worker for it in this process, and waits until the worker has registered.
   * All workers share one disk, unless the option `disk` names another.
   */
  async startWorker(app: App, { name, ...options }: WorkerOptions & { name?: string } = {}): Promise<Worker> {
    this.connect(app);
    const worker = app.worker(name ?? `test-${this.#workers.length + 1}`, {
      handleSignals: false,
      disk: this.env.LIMPET_DISK,
      ...options,
    });
    this.#workers.push(worker);
    worker.start().catch(() => {}); // waitUntilReady reports the error
    await worker.waitUntilReady();
    return worker;
  }

  /** Stops the workers and the nodes, and deletes the data. Rejects if a worker could not save its keys. */
  async stop(): Promise<void> {
    const results = await Promise.allSettled(this.#workers.splice(0).map((worker) => worker.stop()));
    for (const undo of this.#undoConnections.splice(0)) undo();
    await this.nodes.stop();
    for (const result of results) if (result.status === 'rejected') throw result.reason;
  }
}
