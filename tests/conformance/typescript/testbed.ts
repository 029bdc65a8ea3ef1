// The cluster, its workers, and the client that starts runs.
import type { ChildProcess } from 'node:child_process';
import { mkdirSync, rmSync } from 'node:fs';
import { globalAgent } from 'node:https';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

import { HatchetClient } from '@hatchet-dev/typescript-sdk';

import { Cluster, nodeNumbers } from '../../sdk/typescript/src/cluster.js';
import { type Line, readEvidence } from '../../sdk/typescript/src/evidence.js';
import { send } from '../../sdk/typescript/src/http.js';
import { end, running, start } from '../../sdk/typescript/src/processes.js';
import { message, sleep, until, within } from '../../sdk/typescript/src/wait.js';
import type { Results } from './results.js';
import { declareAll, type Group, type Workflows } from './workflows.js';

const program = fileURLToPath(new URL('./worker.ts', import.meta.url));

/** A task run in the output of `limpet run get`. */
export type TaskInfo = { id: string; name: string; status: string; worker?: string; output?: string; error?: string; why?: string };
export type RunInfo = { run: { id: string; status: string; created_ms: string; finished_ms: string }; tasks: TaskInfo[]; metadata: string };

/** The result of a run. The id is empty if the trigger failed. */
export type RunResult<T> = { run: string; answer?: T; error: string };

/** A call of the SDK that starts a run. */
type Call<O> = () => Promise<{ runId: Promise<string>; output: Promise<O> }>;

export class Testbed {
  readonly evidence: string;
  readonly hatchet: HatchetClient;
  readonly workflows: Workflows;
  readonly #workers = new Map<string, ChildProcess>();

  private constructor(
    readonly cluster: Cluster,
    readonly results: Results,
    private readonly dir: string,
    /** Maximum duration of an acknowledged run in seconds. */
    private readonly patience: number,
  ) {
    this.evidence = join(dir, 'evidence');
    mkdirSync(this.evidence, { recursive: true });
    // The client reads its settings from the environment, as in any program.
    for (const [key, value] of Object.entries(cluster.env(3))) {
      if (key.startsWith('HATCHET_CLIENT_')) process.env[key] = value;
    }
    // Node.js reads NODE_EXTRA_CA_CERTS when a process starts. The certificates of the cluster don't exist then, so set
    // them here.
    const authority = cluster.authority();
    if (authority !== undefined) globalAgent.options.ca = authority;
    this.hatchet = HatchetClient.init({ log_level: 'OFF' });
    this.workflows = declareAll(this.hatchet);
  }

  static async open(binary: string, dir: string, results: Results, patience: number): Promise<Testbed> {
    rmSync(dir, { recursive: true, force: true });
    mkdirSync(dir, { recursive: true });
    return new Testbed(await Cluster.start(binary, join(dir, 'cluster')), results, dir, patience);
  }

  startWorker(name: string, slots: number, group: Group, node: number): void {
    const log = join(this.dir, `${name}.log`);
    const args = ['--import', 'tsx', program, name, String(slots), this.evidence, group];
    this.#workers.set(name, start(log, this.cluster.env(node), process.execPath, ...args));
  }

  async ready(): Promise<void> {
    const names = [...this.#workers.keys()];
    await until(`workers ${names.join(', ')} to register`, 90_000, () => {
      const seen = new Set(this.lines().filter((l) => l.event === 'ready').map((l) => l.name));
      return names.every((name) => seen.has(name));
    });
  }

  signalWorker(name: string, signal: NodeJS.Signals): void {
    this.#workers.get(name)?.kill(signal);
  }

  async killWorker(name: string): Promise<void> {
    const child = this.#workers.get(name);
    this.#workers.delete(name);
    if (child !== undefined) await end(child, 'SIGKILL');
  }

  /** Returns the names of workers that ended unexpectedly. */
  lost(): string[] {
    return [...this.#workers].filter(([, child]) => !running(child)).map(([name]) => name);
  }

  lines(): Line[] {
    return readEvidence(this.evidence);
  }

  /** Returns the lines that the tasks of a run recorded when they started. */
  startLines(run: string): Line[] {
    return this.lines().filter((l) => l.run === run && l.event === 'begin');
  }

  /** Starts a run and returns its id. Failed calls are repeated and counted. */
  async trigger<O>(call: Call<O>): Promise<{ run: string; output: Promise<O> }> {
    for (let tries = 1; ; tries++) {
      try {
        const ref = await within(15_000, 'trigger', call());
        // Without this handler, Node.js would exit if the run is refused before anybody waits for it.
        ref.output.catch(() => undefined);
        return { run: await ref.runId, output: ref.output };
      } catch (err) {
        if (tries === 8) throw err;
        this.results.retried++;
        await sleep(300);
      }
    }
  }

  /** Waits for the end of a run. If the SDK gives up, the result comes from `limpet run get`. */
  async result<O>(run: string, output: Promise<O>): Promise<RunResult<O>> {
    const late = this.patience * 1000;
    try {
      return { run, answer: await within(late, `the result of run ${run}`, output), error: '' };
    } catch (err) {
      const error = message(err);
      const { run: ended, tasks } = await this.show(run);
      if (ended.status !== 'COMPLETED') return { run, error: `${ended.status}: ${error}` };
      this.results.retried++;
      const outputs = tasks.map((t) => [t.name, JSON.parse(t.output ?? 'null')] as const);
      const answer = outputs.length === 1 ? outputs[0]![1] : Object.fromEntries(outputs);
      return { run, answer: answer as O, error: '' };
    }
  }

  /** Starts a run and waits for its end. */
  async execute<O>(call: Call<O>): Promise<RunResult<O>> {
    try {
      const { run, output } = await this.trigger(call);
      return await this.result(run, output);
    } catch (err) {
      return { run: '', error: message(err) };
    }
  }

  /** Returns the output of `limpet run get`. */
  show(run: string): Promise<RunInfo> {
    return until(`run get ${run}`, 15_000, () => this.cluster.ask<RunInfo>('run', 'get', run));
  }

  /** Pauses or resumes a worker with the REST API, at the first node that answers. */
  async pause(worker: string, paused: boolean): Promise<void> {
    const token = this.cluster.fileEnv().HATCHET_CLIENT_TOKEN;
    await until(`PATCH of worker ${worker}`, 20_000, async () => {
      let last = 'no node is alive';
      for (const node of nodeNumbers.filter((n) => this.cluster.alive(n))) {
        const url = `${this.cluster.http(node)}/api/v1/workers/${worker}`;
        const body = JSON.stringify({ isPaused: paused });
        const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
        const answer = await send(url, 'PATCH', headers, body, this.cluster.authority()).catch((err: unknown) => ({
          status: 0,
          text: message(err),
        }));
        if (answer.status >= 200 && answer.status < 300) return true;
        last = `${answer.status} ${answer.text}`;
      }
      throw new Error(last);
    });
  }

  async close(): Promise<void> {
    for (const child of this.#workers.values()) child.kill('SIGCONT');
    await Promise.all([...this.#workers.values()].map((child) => end(child, 'SIGTERM', 2_000)));
    await this.cluster.stop();
  }
}
