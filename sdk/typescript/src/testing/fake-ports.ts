import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { keepAlive, pause, within } from '../base/waiting.js';
import type { Command, OpenPorts, PortRequest } from '../scope.js';
import { reserveNumber } from './ports.js';

const outputBytes = 64 << 10;
const errorBytes = 4096;
const outputWaitMs = 10_000;
const requestMs = 60_000;
const pollMs = 20;
/** As in a real worker, SIGKILL follows SIGTERM after this time. */
const terminateMs = 5000;
const hasGroups = process.platform !== 'win32';

/** FakePorts has the ports of one class in a FakeCluster: real numbers and processes, but no tunnel. */
export class FakePorts {
  /** The ports of each key's instance, by name. */
  readonly byKey = new Map<string, Map<string, FakePort>>();
  readonly #open = new Set<(graceMs: number) => Promise<void>>();
  #isKilled = false;

  open(key: string, request: PortRequest): OpenPorts {
    if (this.#isKilled) throw new Error('the worker was killed');
    const ports = new Map<string, FakePort>();
    const reserving = request.ports.map(async ({ name }) => ports.set(name, new FakePort(await reserveNumber())));
    const numbers = Promise.all(reserving).then(() => {
      this.byKey.set(key, ports);
      return Object.fromEntries([...ports].map(([name, { number }]) => [name, number]));
    });
    const end = async (graceMs: number) => {
      if (!this.#open.delete(end)) return;
      await Promise.allSettled([numbers, ...reserving]);
      await Promise.all([...ports.values()].map((port) => port.close(graceMs)));
      this.byKey.delete(key);
    };
    this.#open.add(end);
    let isLoading = true;
    let isDrained = false;
    let hasLostServer = false;
    const findLostServer = () => {
      hasLostServer ||= !isLoading && [...ports.values()].some((port) => port.hasLostServer);
      return hasLostServer;
    };
    const portOf = (name: string) => ports.get(name) as FakePort;
    return {
      numbers,
      hasLostServer: findLostServer,
      start: async (name, command, wait, signals) => {
        findLostServer(); // a new process must not hide the end of the old one
        const isInLoad = isLoading;
        const server = await keepAlive(portOf(name).launch(command));
        if (!wait) return;
        await portOf(name).waitUntilListening(server, Number.POSITIVE_INFINITY, signals);
        server.isAwaitedByLoad = isInLoad;
      },
      readOutput: (name) => portOf(name).readOutput(),
      noteCallEnd: () => {},
      admit: async () => {
        isLoading = isDrained = false;
      },
      drain: async () => {
        // A drain is repeated after a failed save, which may need a server.
        const ended = isDrained && !findLostServer() ? [...ports.values()].filter((port) => port.hasEnded) : [];
        isDrained = true;
        await Promise.allSettled(ended.map((port) => port.waitForServer()));
      },
      close: () => end(terminateMs),
    };
  }

  /** kill ends all processes at once, as the end of a real worker does. */
  async kill(): Promise<void> {
    this.#isKilled = true;
    await Promise.all([...this.#open].map((end) => end(0)));
  }
}

/** FakePort is one number, with its latest process and the output of all its processes. */
class FakePort {
  readonly number: number;
  #server: Server | undefined;
  /** Each launch waits for the previous one. */
  #launched: Promise<unknown> = Promise.resolve();
  #output = '';
  #isClosed = false;

  constructor(private readonly reservation: { number: number; release(): void }) {
    this.number = reservation.number;
  }

  get hasEnded(): boolean {
    return this.#server?.isRunning === false;
  }

  get hasLostServer(): boolean {
    return this.hasEnded && !!this.#server?.isAwaitedByLoad;
  }

  /** launch replaces the process. Without a command, it only repeats a process that has ended, unless `load` has awaited it. */
  launch(command?: Command): Promise<Server> {
    const launching = this.#launched.then(async () => {
      const previous = this.#server as Server;
      if (!command && (previous.isRunning || previous.isAwaitedByLoad)) return previous;
      if (previous) previous.isAwaitedByLoad = false;
      await previous?.end(terminateMs);
      if (this.#isClosed) throw new Error('the instance is closed');
      this.#server = new Server(command ?? previous.command, this.number, (text, isLine) => {
        const separator = isLine && /[^\n]$/.test(this.#output.slice(-1)) ? '\n' : '';
        this.#output = (this.#output + separator + text).slice(-outputBytes - 1);
      });
      return this.#server;
    });
    this.#launched = launching.catch(() => {});
    return launching;
  }

  /** waitForServer acts like a request: it starts a process again that has ended, and rejects unless it listens. */
  async waitForServer(): Promise<void> {
    if (this.#server) await this.waitUntilListening(await keepAlive(this.launch()), requestMs);
  }

  async waitUntilListening(server: Server, ms: number, signals: readonly AbortSignal[] = []): Promise<void> {
    if (await keepAlive(server.listensWithin(ms, signals))) return;
    const output = lastLines(this.#output, errorBytes);
    throw new Error(`the process doesn't listen on 127.0.0.1:${this.number}; its last output:\n${output}`);
  }

  async readOutput(): Promise<string> {
    if (this.#isClosed) throw new Error('the instance is closed');
    const server = this.#server;
    if (server && !(server.hasListened && server.isRunning)) await keepAlive(server.listensWithin(outputWaitMs, []));
    return lastLines(this.#output, outputBytes);
  }

  async close(graceMs: number): Promise<void> {
    this.#isClosed = true;
    await this.#server?.end(graceMs);
    this.reservation.release();
  }
}

function lastLines(text: string, maxBytes: number): string {
  const bytes = Buffer.from(text).subarray(-maxBytes - 1);
  if (bytes.length <= maxBytes) return text;
  return bytes.subarray(bytes.subarray(0, -1).indexOf('\n') + 1 || 1).toString();
}

/** Server is a process with its group. */
class Server {
  hasListened = false;
  isAwaitedByLoad = false;
  readonly #child: ChildProcess;
  /** Kills the group when its input ends, which also happens if the test's process is killed. */
  readonly #guard: ChildProcess | undefined;
  readonly #ended: Promise<unknown>;

  /** write gets the output, and then a line about the end. */
  constructor(
    readonly command: Command,
    private readonly number: number,
    write: (text: string, isLine: boolean) => void,
  ) {
    const { cwd, env } = command;
    const [program = '', ...args] = command.arguments;
    // The input stays open, because some servers stop at its end.
    const child = spawn(program, args, { cwd, env: { ...env, PORT: String(number) }, detached: hasGroups });
    if (hasGroups && child.pid) {
      const script = `read line; kill -s KILL -- -${child.pid}`;
      this.#guard = spawn('/bin/sh', ['-c', script], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] });
      this.#guard.on('error', () => {}).stdin?.on('error', () => {});
    }
    for (const output of [child.stdout, child.stderr]) {
      output.setEncoding('utf8').on('data', (text: string) => write(text, false));
    }
    // A test that forgets to stop its cluster must still end.
    for (const handle of [child, this.#guard, ...child.stdio] as (Socket | undefined)[]) handle?.unref();
    const closed = once(child, 'close').catch(() => {});
    this.#child = child;
    this.#ended = once(child, 'exit').then(
      async ([status, signal]) => {
        this.#guard?.stdin?.end();
        await within(1000, closed); // a descendant in another group can keep the output open
        write(`limpet: ${program} has ended with status ${signal ?? status}\n`, true);
      },
      (error: Error) => write(`limpet: can't run ${program} in ${cwd}: ${error.message}\n`, true),
    );
  }

  /** listensWithin returns false if the process ends first. If a signal aborts, it ends the process, and rejects. */
  async listensWithin(ms: number, signals: readonly AbortSignal[]): Promise<boolean> {
    for (const deadline = performance.now() + ms; this.isRunning; await pause(pollMs)) {
      const aborted = signals.find((signal) => signal.aborted);
      if (aborted) {
        await this.end(0);
        throw aborted.reason;
      }
      const probe = connect(this.number, '127.0.0.1');
      const isListening = (await once(probe, 'connect').then(Boolean, () => false)) && this.isRunning;
      probe.destroy();
      this.hasListened ||= isListening;
      if (isListening || performance.now() > deadline) return isListening;
    }
    await this.#ended;
    return false;
  }

  async end(graceMs: number): Promise<void> {
    if (graceMs > 0) this.#signal('SIGTERM');
    if (!(graceMs > 0 && (await within(graceMs, this.#ended)))) this.#signal('SIGKILL');
    await keepAlive(this.#ended);
  }

  get isRunning(): boolean {
    return this.#child.pid !== undefined && this.#child.exitCode === null && this.#child.signalCode === null;
  }

  #signal(name: NodeJS.Signals): void {
    try {
      if (this.isRunning) process.kill((this.#child.pid as number) * (hasGroups ? -1 : 1), name);
    } catch {
      // The process has just ended.
    }
  }
}
