import { Worker } from 'node:worker_threads';
import type { Log } from '../base/log.js';
import { messageOf } from '../errors.js';
import type { Companion } from './companion.js';
import { supervise } from './companion-thread.js';
import { Connection, callHeaders, encodeRequest, type Headers, withPrefix } from './connection.js';
import type { Nodes } from './nodes.js';

const intervalMs = 4000;
/** While heartbeats can wait behind an upload, or their connection accepts no calls, a second connection sends copies. */
const copyMs = 1000;

// The program of the thread is text, because a bundler would not copy a file for it. It sends a heartbeat whenever the
// main thread has missed one. It also runs the companion, which saves the memory of another thread.
const threadProgram = `
const { parentPort, workerData: { sent, companion } } = require('node:worker_threads');
let target, seen;
parentPort.on('message', (message) => { target = message; });
setInterval(() => {
  const isBlocked = seen === (seen = Atomics.load(sent, 0));
  if (!isBlocked || !target) return;
  const { dial: { endpoint: { ip, port, host, address }, tls }, headers, body } = target;
  const name = tls?.serverName || host;
  const { connect, checkServerIdentity } = require('node:tls');
  const options = { ...tls, host: ip, port, ALPNProtocols: ['h2'], checkServerIdentity: (_, c) => checkServerIdentity(name, c) };
  if (!require('node:net').isIP(name)) options.servername = name;
  const createConnection = () => (tls ? connect(options) : require('node:net').connect(port, ip));
  const url = tls ? 'https://' + (tls.serverName || address) : 'http://' + address;
  const session = require('node:http2').connect(url, { createConnection }).on('error', () => {});
  session.request(headers).on('error', () => {}).on('close', () => setImmediate(() => session.close())).resume().end(body);
  setTimeout(() => session.destroy(), ${intervalMs});
}, ${intervalMs});
try {
  if (companion) (${supervise})(require, companion.port, companion.launch);
} catch (error) {
  companion.port.postMessage({ absence: String(error) });
  companion.port.close();
}
`;

/** Heartbeats keeps the lease of a worker, also while a method blocks the event loop. */
export class Heartbeats {
  /** The number of heartbeats that the main thread has sent. */
  readonly #sent = new Int32Array(new SharedArrayBuffer(4));
  readonly #thread: Worker | undefined;

  constructor(
    private readonly nodes: Nodes,
    log: Log,
    companion: Companion['forThread'] | undefined,
  ) {
    const warn = (error: unknown) => log.warn(`a blocked event loop will lose the lease: ${messageOf(error)}`);
    try {
      const data = { workerData: { sent: this.#sent, companion }, transferList: companion ? [companion.port] : [] };
      this.#thread = new Worker(threadProgram, { eval: true, ...data, execArgv: [], env: {} });
      this.#thread.on('error', warn).unref();
    } catch (error) {
      warn(error);
      companion?.port.close();
    }
  }

  /** sendTo sends heartbeats to the node of a connection, until its result is called. */
  sendTo(connection: Connection, workerId: string, headers: Headers): () => void {
    const { dial } = connection;
    const request = encodeRequest('Heartbeat', { workerId });
    const all = { ...callHeaders('Heartbeat', dial.token), ...headers };
    this.#thread?.postMessage({ dial, headers: all, body: Uint8Array.from(withPrefix(request)) });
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
      this.#thread?.postMessage(undefined);
    };
  }

  close(): void {
    void this.#thread?.terminate();
  }
}
