import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { keepAlive, pause, within } from '../base/waiting.js';
import type { Command, OpenPorts, PortRequest } from '../scope.js';
import { reserveNumber } from './ports.js';

const outputLength = 4096;
const pollMs = 20;
/** As in a real worker, SIGKILL follows SIGTERM after this time. */
const terminateMs = 5000;
const hasGroups = process.platform !== 'win32';

/** FakePorts has the ports of one class in a FakeCluster: real numbers and processes, but no tunnel and no restarts. */
export class FakePorts {
  /** The numbers of each key's ports, by name. */
  readonly numbers = new Map<string, Record<string, number>>();
  readonly #open = new Set<(graceMs: number) => Promise<void>>();
  #isKilled = false;

  open(key: string, { ports }: PortRequest): OpenPorts {
    if (this.#isKilled) throw new Error('the worker was killed');
    const reserving = Promise.all(ports.map(async ({ name }) => ({ name, ...(await reserveNumber()) })));
    const numbers = reserving.then((all) => {
      const byName = Object.fromEntries(all.map(({ name, number }) => [name, number]));
      this.numbers.set(key, byName);
      return byName;
    });
    /** The latest start of each port. It resolves to its process. */
    const servers = new Map<string, Promise<Server | undefined>>();
    const end = async (graceMs: number) => {
      if (!this.#open.delete(end)) return;
      await Promise.all([...servers.values()].map(async (server) => (await server)?.end(graceMs)));
      for (const { release } of await reserving.catch(() => [])) release();
      this.numbers.delete(key);
    };
    this.#open.add(end);
    const start: OpenPorts['start'] = async (name, command, signals) => {
      const launch = async (previous: Server | undefined) => {
        await previous?.end(terminateMs);
        const number = (await numbers)[name] as number;
        if (!this.#open.has(end)) throw new Error('the instance is closed');
        return new Server(command, number);
      };
      const launching = Promise.resolve(servers.get(name)).then(launch);
      servers.set(
        name,
        launching.catch(() => undefined),
      );
      await keepAlive(launching.then((server) => server.waitUntilListening(signals)));
    };
    return { numbers, start, admit: async () => {}, drain: async () => {}, close: () => end(terminateMs) };
  }

  /** kill ends all processes at once, as the end of a real worker does. */
  async kill(): Promise<void> {
    this.#isKilled = true;
    await Promise.all([...this.#open].map((end) => end(0)));
  }
}

/** Server is a process with its group. */
class Server {
  readonly #child: ChildProcess;
  /** Kills the group when its input ends, which also happens if the test's process is killed. */
  readonly #guard: ChildProcess | undefined;
  readonly #ended: Promise<unknown>;
  #output = '';
  #problem = '';

  constructor(
    { arguments: [program = '', ...args], cwd, env }: Command,
    private readonly number: number,
  ) {
    const options = { cwd, env: { ...env, PORT: String(number) }, detached: hasGroups };
    const child = spawn(program, args, { ...options, stdio: ['ignore', 'pipe', 'pipe'] });
    if (hasGroups && child.pid) {
      const script = `read line; kill -s KILL -- -${child.pid}`;
      this.#guard = spawn('/bin/sh', ['-c', script], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] });
      this.#guard.on('error', () => {}).stdin?.on('error', () => {});
    }
    for (const output of [child.stdout, child.stderr]) {
      output.setEncoding('utf8').on('data', (text: string) => {
        this.#output = (this.#output + text).slice(-outputLength);
      });
    }
    // A test that forgets to stop its cluster must still end.
    for (const handle of [child, this.#guard, child.stdout as Socket, child.stderr as Socket]) handle?.unref();
    const closed = once(child, 'close').catch(() => {});
    this.#child = child;
    this.#ended = once(child, 'exit').then(
      async ([status, signal]) => {
        this.#guard?.stdin?.end();
        await within(1000, closed); // a descendant in another group can keep the output open
        this.#problem = `${program} has ended with status ${signal ?? status} before it listened on 127.0.0.1:${number}`;
      },
      (error: Error) => {
        this.#problem = `can't run ${program} in ${cwd}: ${error.message}`;
      },
    );
  }

  async waitUntilListening(signals: readonly AbortSignal[]): Promise<void> {
    for (; ; await pause(pollMs)) {
      const aborted = signals.find((signal) => signal.aborted);
      if (aborted) {
        await this.end(0);
        throw aborted.reason;
      }
      if (this.#problem) throw new Error(`${this.#problem}${this.#output && `; its last output:\n${this.#output}`}`);
      const probe = connect(this.number, '127.0.0.1');
      const isListening = await once(probe, 'connect').then(Boolean, () => false);
      probe.destroy();
      if (isListening && this.#isRunning) return;
    }
  }

  async end(graceMs: number): Promise<void> {
    if (graceMs > 0) this.#signal('SIGTERM');
    if (!(graceMs > 0 && (await within(graceMs, this.#ended)))) this.#signal('SIGKILL');
    await keepAlive(this.#ended);
  }

  get #isRunning(): boolean {
    return this.#child.pid !== undefined && this.#child.exitCode === null && this.#child.signalCode === null;
  }

  #signal(name: NodeJS.Signals): void {
    try {
      if (this.#isRunning) process.kill((this.#child.pid as number) * (hasGroups ? -1 : 1), name);
    } catch {
      // The process has just ended.
    }
  }
}
