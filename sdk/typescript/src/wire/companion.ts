import { dirname, resolve } from 'node:path';
import { MessageChannel, type MessagePort } from 'node:worker_threads';
import { type Log, warnOnce } from '../base/log.js';
import { authoritiesInUse } from '../base/pem.js';
import { searchProgram } from '../base/program.js';
import type { Settings } from '../base/settings.js';
import { pause, within } from '../base/waiting.js';
import { messageOf } from '../errors.js';
import type { Launch, Notice } from './companion-thread.js';

const nameMs = 3000;
/** The thread kills the companion after half of this time. */
const stopMs = 2000;

/**
 * Companion is the main thread's side of `limpet companion`. The Go package client/companion describes its job and its
 * lines. The thread of the heartbeats runs the process, so that it restarts while a method blocks the event loop.
 */
export class Companion {
  /** The arguments of `supervise`. */
  readonly forThread: { port: MessagePort; launch: Launch };
  readonly #port: MessagePort;
  readonly #mayRegister: Promise<unknown>;
  readonly #ended: Promise<unknown>;
  #name = '';

  /** create returns undefined if the program is missing. */
  static create(settings: Settings, incarnation: string, log: Log): Companion | undefined {
    try {
      return new Companion(launchOf(settings, incarnation), log);
    } catch (error) {
      logAbsence(log, messageOf(error));
      return undefined;
    }
  }

  private constructor(launch: Launch, log: Log) {
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    this.forThread = { port: port2, launch };
    this.#ended = new Promise((done) => port1.once('close', done));
    const named = new Promise<void>((done) => {
      port1.on('message', ({ name, warning, absence, failure }: Notice) => {
        if (warning) warnOnce(log, `companion: ${warning}`);
        if (failure) warnOnce(log, `the companion keeps failing: ${failure}`);
        if (absence) logAbsence(log, absence);
        if (!name) return;
        this.#name = name;
        done();
      });
    });
    port1.unref();
    // After a blocked event loop, timers run before messages. The second pause lets a waiting name arrive.
    this.#mayRegister = Promise.race([named, this.#ended, pause(nameMs).then(() => pause(10))]);
  }

  /** name returns the name in gossip, or '' if the companion has failed, or starts too slowly. */
  async name(): Promise<string> {
    await this.#mayRegister;
    return this.#name;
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

function launchOf({ addresses, token, tls }: Settings, incarnation: string): Launch {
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
    },
  };
}

function logAbsence(log: Log, reason: string): void {
  log.info(`the worker has no companion, so the cluster needs some seconds to notice a crash: ${reason}`);
}
