import { Worker } from 'node:worker_threads';
import type { Log } from '../base/log.js';
import { messageOf } from '../errors.js';
import { checkMs, type LoopWatch } from './blocked-loop.js';
import type { Companion } from './companion.js';
import { supervise } from './companion-thread.js';
import { Connection, callHeaders, encodeRequest, type Headers } from './connection.js';
import { type Message, type Shared, standIn } from './heartbeat-thread.js';
import type { Nodes } from './nodes.js';
import { ReportCopies, reportNames } from './report-copies.js';

const intervalMs = 4000;
/** While heartbeats can wait behind an upload, or their connection accepts no calls, a second connection sends copies. */
const copyMs = 1000;

// The program of the thread is text, because a bundler would not copy a file for it. It also runs the companion, which
// saves the memory of another thread.
const threadProgram = `
const { parentPort, workerData: { shared, companion } } = require('node:worker_threads');
(${standIn})(require, parentPort, shared, ${intervalMs}, ${checkMs});
try {
  if (companion) (${supervise})(require, companion.port, companion.launch);
} catch (error) {
  companion.port.postMessage({ absence: String(error) });
  companion.port.close();
}
`;

/** Heartbeats keeps the lease of a worker, also while a method blocks the event loop. Its thread then sends reports too. */
export class Heartbeats {
  readonly reports = new ReportCopies((message) => this.#post(message));
  /** The number of heartbeats that the main thread has sent. */
  readonly #sent = new Int32Array(new SharedArrayBuffer(4));
  readonly #thread: Worker | undefined;

  constructor(
    private readonly nodes: Nodes,
    log: Log,
    watch: LoopWatch,
    companion: Companion['forThread'] | undefined,
  ) {
    const warn = (error: unknown) => log.warn(`a blocked event loop will lose the lease: ${messageOf(error)}`);
    try {
      const shared: Shared = { heartbeats: this.#sent, loopChecks: watch.checks, ...this.reports.memory };
      const data = { workerData: { shared, companion }, transferList: companion ? [companion.port] : [] };
      this.#thread = new Worker(threadProgram, { eval: true, ...data, execArgv: [], env: {} });
      this.#thread.on('error', warn).unref();
    } catch (error) {
      warn(error);
      companion?.port.postMessage({ absence: messageOf(error) });
      companion?.port.close();
    }
  }

  /** sendTo sends heartbeats to the node of a connection, until its result is called. */
  sendTo(connection: Connection, workerId: string, headers: Headers): () => void {
    const { dial } = connection;
    const request = encodeRequest('Heartbeat', { workerId });
    const all = { ...callHeaders('Heartbeat', dial.token), ...headers };
    const reportHeaders = reportNames.map((name) => callHeaders(name, dial.token));
    this.#post({ target: { dial, heartbeat: { headers: all, request: new Uint8Array(request) }, reportHeaders } });
    // The stream of assignments gets the same errors.
    const sendOver = (chosen: Connection) =>
      this.nodes.callSeparately(chosen, 'Heartbeat', request, headers).catch(() => {});
    const send = () => {
      Atomics.add(this.#sent, 0, 1);
      void sendOver(connection);
    };
    let spare: Connection | undefined;
    const sendCopy = () => {
      if (!connection.isLinkFullAt(performance.now()) && !connection.isRetired) {
        spare?.close('the link is free again');
        return;
      }
      const chosen = spare?.acceptsCalls ? spare : new Connection(dial);
      spare = chosen;
      chosen.ready.then(
        () => sendOver(chosen),
        () => {},
      );
    };
    send();
    const timers = [setInterval(send, intervalMs).unref(), setInterval(sendCopy, copyMs).unref()];
    return () => {
      timers.forEach(clearInterval);
      spare?.close('the stream of assignments has ended');
      this.#post({ target: { dial, reportHeaders } }); // a block can begin before the next stream is open
    };
  }

  close(): void {
    void this.#thread?.terminate();
  }

  #post(message: Message): void {
    this.#thread?.postMessage(message);
  }
}
