import { dirname, resolve } from 'node:path';
import { MessageChannel, type MessagePort } from 'node:worker_threads';
import { type Log, warnOnce } from '../base/log.js';
import { authoritiesInUse } from '../base/pem.js';
import { searchProgram } from '../base/program.js';
import type { Settings } from '../base/settings.js';
import { pause, within } from '../base/waiting.js';
import { messageOf } from '../errors.js';
import type { Launch, Notice } from './companion-thread.js';
import { Folders } from './folders.js';
import { Ports } from './ports.js';

const nameMs = 3000;
/** A worker with a disk or with ports waits this long for its companion. */
const startMs = 60_000;
/** The thread kills the companion after half of this time. */
const stopMs = 2000;

/** Disk is the directory for the folders of a worker's classes. */
export interface Disk {
  /** Absolute. */
  readonly path: string;
  readonly classes: readonly { space: string; hard: boolean }[];
}

/** Jobs describes the work of a companion. */
export interface Jobs {
  readonly workerName: string;
  /** True if it reports the worker's end, and answers in gossip. */
  readonly watchesWorker: boolean;
  readonly disk?: Disk | undefined;
  /** The title of a class with ports, if the worker has one. */
  readonly portClass?: string | undefined;
}

/**
 * Companion is the main thread's side of `limpet companion`. The Go package internal/worker/companion describes its job and its
 * lines. The thread of the heartbeats runs the process, so that it restarts while a method blocks the event loop.
 * A worker with a disk or with ports can't work without its companion, which has the locks, the processes and the tunnels.
 */
export class Companion {
  /** The arguments of `supervise`. */
  readonly forThread: { port: MessagePort; launch: Launch };
  readonly folders = new Folders((line) => this.#port.postMessage(line));
  readonly ports: Ports;
  readonly #port: MessagePort;
  readonly #answered: Promise<unknown>;
  readonly #mayRegister: Promise<unknown>;
  readonly #ended: Promise<unknown>;
  #name = '';
  #diskId = '';
  #canWork = false;
  /** Why the first companion can't serve the disk or the ports. */
  #problem: Error | undefined;

  /** create returns undefined if the program is missing. With a disk or with ports, it throws then. */
  static create(settings: Settings, incarnation: string, log: Log, jobs: Jobs): Companion | undefined {
    try {
      return new Companion(launchOf(settings, incarnation, jobs), log, jobs);
    } catch (error) {
      if (isRequired(jobs)) throw absenceError(jobs, messageOf(error));
      logAbsence(log, messageOf(error));
      return undefined;
    }
  }

  private constructor(
    launch: Launch,
    private readonly log: Log,
    private readonly jobs: Jobs,
  ) {
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    this.ports = new Ports((line) => port1.postMessage(line), log);
    this.forThread = { port: port2, launch };
    this.#ended = new Promise((done) => port1.once('close', done));
    const named = new Promise<void>((done) => {
      port1.on('message', (notice: Notice) => {
        const { name, warning, info, absence, failure } = notice;
        if (info) log.info(info);
        if (warning) warnOnce(log, `companion: ${warning}`);
        if (failure) warnOnce(log, `the companion keeps failing: ${failure}`);
        if (absence && isRequired(jobs)) this.#problem ??= absenceError(jobs, absence);
        else if (absence) logAbsence(log, absence);
        this.folders.receive(notice);
        this.ports.receive(notice);
        if (!name && !notice.disk && !notice.diskError) return;
        if (name && jobs.watchesWorker) this.#name = name;
        this.#receiveGreeting(notice);
        done();
      });
    });
    port1.unref();
    this.#answered = Promise.race([named, this.#ended]);
    // After a blocked event loop, timers run before messages. The second pause lets a waiting name arrive.
    this.#mayRegister = Promise.race([this.#answered, pause(nameMs).then(() => pause(10))]);
  }

  /** name returns the name in gossip, or '' if the companion has failed, or starts too slowly. */
  async name(): Promise<string> {
    await this.#mayRegister;
    return this.#name;
  }

  /** check throws if the companion can't serve the disk or the ports. It returns the ID of the disk, or '' without one. */
  async check(): Promise<string> {
    if (!isRequired(this.jobs)) return '';
    await Promise.race([this.#answered, pause(startMs).then(() => pause(10))]);
    if (this.#canWork) return this.#diskId;
    throw this.#problem ?? absenceError(this.jobs, `it hasn't answered within ${startMs / 1000} s`);
  }

  /** receiveGreeting handles the first answer of each companion. The program can be replaced while the worker runs. */
  #receiveGreeting({ disk: id = '', diskError: diskProblem = '' }: Notice): void {
    const { jobs } = this;
    let problem: Error | undefined;
    if (jobs.disk && !id) problem = diskError(jobs, diskProblem);
    else if (this.#diskId && id !== this.#diskId)
      problem = diskError(jobs, 'it has another ID now; restart the worker');
    if (!this.#canWork) [this.#canWork, this.#diskId, this.#problem] = [!problem, id, problem];
    else if (problem) warnOnce(this.log, `after a restart of the companion, ${problem.message}`);
  }

  setWorker(worker: string, node: string): void {
    this.#port.postMessage({ worker, node });
  }

  /** stop lets the companion leave gossip, and waits for its end. */
  async stop(): Promise<void> {
    this.#port.postMessage({ stop: true });
    await within(stopMs, this.#ended);
  }
}

function launchOf({ addresses, token, tls }: Settings, incarnation: string, jobs: Jobs): Launch {
  const { workerName, watchesWorker, disk, portClass } = jobs;
  // The thread doesn't inherit the permissions of the process.
  if (process.permission?.has('child') === false) throw new Error('Node.js runs without --allow-child-process');
  const program = searchProgram();
  const path = (file: string | undefined) => file && resolve(file);
  const files = tls && { ca: path(tls.caFile), cert: path(tls.certFile), key: path(tls.keyFile) };
  const authorities = tls && !tls.caFile ? authoritiesInUse().join('\n') : undefined;
  return {
    program,
    cwd: dirname(program),
    // If a flag of Node.js chooses the authorities, `authorities` can lack the extra ones.
    env: { SSL_CERT_FILE: path(process.env.NODE_EXTRA_CA_CERTS), ...process.env, GOMAXPROCS: '1' },
    firstLine: {
      parent: process.pid,
      addresses,
      token,
      incarnation,
      tls: tls && { ...files, authorities, server_name: tls.serverName },
      disk: disk && { path: disk.path, worker_name: workerName, classes: disk.classes },
      disk_only: isRequired(jobs) ? !watchesWorker : undefined,
      has_ports: portClass ? true : undefined,
    },
  };
}

function isRequired({ disk, portClass }: Jobs): boolean {
  return !!(disk || portClass);
}

function diskError({ workerName, disk }: Jobs, problem: string): Error {
  return new Error(`the worker ${workerName} can't use the disk ${disk?.path}: ${problem}`);
}

function portError({ workerName, portClass }: Jobs, problem: string): Error {
  return new Error(`the worker ${workerName} can't serve the ports of ${portClass}: ${problem}`);
}

function absenceError(jobs: Jobs, reason: string): Error {
  const problem = `need \`limpet companion\`, but ${reason}`;
  return jobs.disk ? diskError(jobs, `folders ${problem}`) : portError(jobs, `ports ${problem}`);
}

function logAbsence(log: Log, reason: string): void {
  log.info(`the worker has no companion, so the cluster needs some seconds to notice a crash: ${reason}`);
}
