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

const nameMs = 3000;
const diskMs = 60_000;
/** The thread kills the companion after half of this time. */
const stopMs = 2000;

/** Disk is the directory for the folders of a worker's classes. */
export interface Disk {
  /** Absolute. */
  readonly path: string;
  readonly workerName: string;
  readonly classes: readonly { space: string; hard: boolean }[];
  /** True if the companion must not watch the worker. */
  readonly isOnlyJob: boolean;
}

/**
 * Companion is the main thread's side of `limpet companion`. The Go package client/companion describes its job and its
 * lines. The thread of the heartbeats runs the process, so that it restarts while a method blocks the event loop.
 * A worker with a disk can't work without its companion, which has the locks of the folders.
 */
export class Companion {
  /** The arguments of `supervise`. */
  readonly forThread: { port: MessagePort; launch: Launch };
  readonly folders = new Folders((line) => this.#port.postMessage(line));
  readonly #port: MessagePort;
  readonly #answered: Promise<unknown>;
  readonly #mayRegister: Promise<unknown>;
  readonly #ended: Promise<unknown>;
  #name = '';
  #diskId = '';
  /** Why there is no ID of the disk. */
  #problem = '';

  /** create returns undefined if the program is missing. With a disk, it throws then. */
  static create(settings: Settings, incarnation: string, log: Log, disk?: Disk): Companion | undefined {
    try {
      return new Companion(launchOf(settings, incarnation, disk), log, disk);
    } catch (error) {
      if (disk) throw diskError(disk, describeAbsence(messageOf(error)));
      logAbsence(log, messageOf(error));
      return undefined;
    }
  }

  private constructor(
    launch: Launch,
    private readonly log: Log,
    private readonly disk: Disk | undefined,
  ) {
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    this.forThread = { port: port2, launch };
    this.#ended = new Promise((done) => port1.once('close', done));
    const named = new Promise<void>((done) => {
      port1.on('message', (notice: Notice) => {
        const { name, warning, info, absence, failure } = notice;
        if (info) log.info(info);
        if (warning) warnOnce(log, `companion: ${warning}`);
        if (failure) warnOnce(log, `the companion keeps failing: ${failure}`);
        if (absence && disk) this.#problem ||= describeAbsence(absence);
        else if (absence) logAbsence(log, absence);
        this.folders.receive(notice);
        if (!name && !notice.disk && !notice.diskError) return;
        if (name && !disk?.isOnlyJob) this.#name = name;
        if (disk) this.#receiveDisk(disk, notice);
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

  /** diskId waits for the ID of the disk, and throws if the companion can't open the disk. It is '' without a disk. */
  async diskId(): Promise<string> {
    if (!this.disk) return '';
    await Promise.race([this.#answered, pause(diskMs).then(() => pause(10))]);
    if (this.#diskId) return this.#diskId;
    throw diskError(this.disk, this.#problem || `\`limpet companion\` hasn't opened it within ${diskMs / 1000} s`);
  }

  #receiveDisk({ path }: Disk, { disk: id = '', diskError }: Notice): void {
    const tooOld = 'the program limpet is too old for folders: install the version of this library, or set LIMPET_BIN';
    const problem = id ? 'it has another ID now; restart the worker' : diskError || tooOld;
    if (!this.#diskId) [this.#diskId, this.#problem] = [id, problem];
    else if (id !== this.#diskId) warnOnce(this.log, `the restarted companion can't use the disk ${path}: ${problem}`);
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

function launchOf({ addresses, token, tls }: Settings, incarnation: string, disk: Disk | undefined): Launch {
  // The thread doesn't inherit the permissions of the process.
  if (process.permission?.has('child') === false) throw new Error('Node.js runs without --allow-child-process');
  const program = searchProgram();
  const path = (file: string | undefined) => file && resolve(file);
  const files = tls && { ca: path(tls.caFile), cert: path(tls.certFile), key: path(tls.keyFile) };
  const authorities = tls && !tls.caFile ? authoritiesInUse().join('\n') : undefined;
  return {
    program,
    cwd: dirname(program),
    // The program of release 0.3.0 ignores `authorities`, but on Linux it trusts SSL_CERT_FILE.
    env: { SSL_CERT_FILE: path(process.env.NODE_EXTRA_CA_CERTS), ...process.env, GOMAXPROCS: '1' },
    firstLine: {
      parent: process.pid,
      addresses,
      token,
      incarnation,
      tls: tls && { ...files, authorities, server_name: tls.serverName },
      disk: disk && { path: disk.path, worker_name: disk.workerName, classes: disk.classes },
      disk_only: disk?.isOnlyJob,
    },
  };
}

function diskError({ workerName, path }: Disk, problem: string): Error {
  return new Error(`the worker ${workerName} can't use the disk ${path}: ${problem}`);
}

function describeAbsence(reason: string): string {
  return `folders need \`limpet companion\`, but ${reason}`;
}

function logAbsence(log: Log, reason: string): void {
  log.info(`the worker has no companion, so the cluster needs some seconds to notice a crash: ${reason}`);
}
