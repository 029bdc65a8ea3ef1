import { randomUUID } from 'node:crypto';
import { type Log, warnOnce } from '../base/log.js';
import { pause } from '../base/waiting.js';
import type { Addresses } from './addresses.js';
import { CallStream, type Kind } from './call-stream.js';
import {
  type Connection,
  decodeResponse,
  encodeRequest,
  type Headers,
  type Name,
  type Request,
  type Response,
  RpcError,
  StreamEndedError,
} from './connection.js';

/** During an election, a node delays a call for up to 8 s. */
const defaultTryMs = 12_000;
const retryable = ['UNAVAILABLE', 'DEADLINE_EXCEEDED', 'ABORTED', 'CANCELLED'];
const maxPauseMs = 500;
const warnAfterMs = 3000;
const lastingStreamMs = 5000;
/** The time of this many long transfers doesn't use up the patience of a call. */
const repeatedTransfers = 2;

/** Nodes close a connection that pings more than once a second. */
const pingAfterMs = 1100;
const pongMs = 700;
/** On a link that is full, a ping waits behind other data, and lost packets are repeated late. */
const slowPongMs = 5000;
const deadAfterMs = 20_000;
const closeIdleMs = 30_000;
const describeMs = 30_000;
/** A node closes the connection of a silent client, and its ping can wait behind a download for too long. */
const describeInTransferMs = 5000;
const idle = 'the connection was idle';

export interface Tries {
  /** The time after which the call fails if no node has answered. With 0, there is one try. */
  patienceMs: number;
  /** The limit of one try. A stream has none, and its patience counts from the end of the last stream that worked. */
  tryMs?: number | undefined;
  signal?: AbortSignal | undefined;
}

interface Current {
  readonly connection: Connection;
  readonly calls: CallStream;
  lastRead: number;
  /** The number of running tries, without streams. */
  openTries: number;
}

/**
 * Nodes makes calls at whichever node answers, like the Go SDK. All calls use one connection. If its node fails, the
 * connection is closed, and the calls repeat at another node.
 *
 * A frozen or cut-off node doesn't close its connection. So while calls are open and no data arrives, the connection gets
 * a ping. Without an answer, it is replaced, but only if a new connection works. Otherwise, the client's own network or
 * load may be the cause, and a worker would lose its lease sooner by leaving.
 *
 * After a GOAWAY, new calls use a new connection. The old one is closed when its calls have their answers, or a ping
 * has no answer.
 */
export class Nodes {
  /** The size limit of results. It is infinite until a node has named it. */
  maxMessage = Number.POSITIVE_INFINITY;
  readonly #addresses: Addresses;
  #current: Current | undefined;
  #connecting: Promise<Current> | undefined;
  #users = 0;
  #lastUse = 0;
  #hasWarnedOfOutage = false;
  #loggedAt = Number.NEGATIVE_INFINITY;
  #isClosed = false;

  constructor(
    addresses: Addresses,
    private readonly log: Log,
  ) {
    this.#addresses = addresses;
  }

  /** The address of the latest connection, or '' before the first one. */
  get address(): string {
    return this.#current?.connection.dial.endpoint.address ?? '';
  }

  /** call calls a gRPC method, so that it takes effect once. */
  call<N extends Name>(name: N, request: Request<N> | Buffer, tries: Tries, headers?: Headers): Promise<Response<N>> {
    const data = Buffer.isBuffer(request) ? request : encodeRequest(name, request);
    const all = name === 'Register' || name === 'PutLog' ? { ...headers, 'limpet-request-id': randomUUID() } : headers;
    return this.retry((connection) => this.callSeparately(connection, name, data, all), {
      tryMs: defaultTryMs,
      ...tries,
    });
  }

  /** callQuickly is like call, but uses the call stream if possible. It also returns the result of a short run. */
  callQuickly<N extends Name>(
    name: N,
    kind: Kind,
    request: Buffer,
    tries: Tries,
    times = '',
  ): Promise<[Response<N>, Uint8Array?]> {
    const attempt = async (connection: Connection, calls: CallStream): Promise<[Response<N>, Uint8Array?]> => {
      if (!calls.accepts(request)) {
        return [
          await this.callSeparately(connection, name, request, times ? { 'limpet-call-times': times } : undefined),
        ];
      }
      const { response, result, warnings } = await calls.call(kind, request, times);
      for (const warning of warnings) warnOnce(this.log, warning);
      return [decodeResponse(name, response), result];
    };
    return this.retry(attempt, { tryMs: defaultTryMs, ...tries });
  }

  callSeparately<N extends Name>(
    connection: Connection,
    name: N,
    request: Buffer,
    headers?: Headers,
  ): Promise<Response<N>> {
    return new Promise((resolve, reject) => {
      const stream = connection.start(name, {
        headers,
        onOpen: ({ 'limpet-warning': warning }) => warning && warnOnce(this.log, String(warning)),
        onMessage: resolve,
      });
      stream.sendLast(request);
      void stream.ended.then(reject);
    });
  }

  /** retry repeats an attempt until a node answers. It throws an RpcError for a refusal, or when its patience ends. */
  async retry<T>(attempt: (connection: Connection, calls: CallStream) => Promise<T>, tries: Tries): Promise<T> {
    let failingSince = performance.now();
    let brokenTransfers = 0;
    this.#users++;
    try {
      for (let pauseMs = 20; ; pauseMs = Math.min(2 * pauseMs, maxPauseMs)) {
        let current = this.#current?.connection.acceptsCalls ? this.#current : undefined;
        let began = 0;
        let endTry: (() => void) | undefined;
        try {
          current ??= await this.#connect();
          tries.signal?.throwIfAborted();
          const { connection, calls } = current;
          began = performance.now();
          if (tries.tryMs) endTry = this.#beginTry(current, tries.tryMs);
          return await attempt(connection, calls);
        } catch (error) {
          if (!(error instanceof RpcError) || this.#isClosed) throw error;
          const now = performance.now();
          if (current && !tries.tryMs && now - began > lastingStreamMs)
            [failingSince, pauseMs] = [current.lastRead, 20];
          else if (current && current.connection.progressAt - began > lastingStreamMs) {
            if (++brokenTransfers <= repeatedTransfers) failingSince = current.connection.progressAt;
          }
          this.#handleFailure(current?.connection, error, now - failingSince);
          if (now - failingSince >= tries.patienceMs) {
            const seconds = Math.round((now - failingSince) / 1000);
            throw new RpcError('UNAVAILABLE', `no node has answered for ${seconds} s: ${error.detail}`);
          }
        } finally {
          endTry?.();
        }
        await pause((pauseMs * (1 + Math.random())) / 2);
        tries.signal?.throwIfAborted();
      }
    } finally {
      this.#users--;
      this.#lastUse = performance.now();
    }
  }

  /** describe asks for the addresses and limits of the cluster. An error changes nothing. */
  async describe(): Promise<void> {
    const connection = this.#current?.connection;
    if (!connection) return;
    const answer = await this.callSeparately(connection, 'DescribeCluster', Buffer.alloc(0)).catch(() => undefined);
    if (!answer) return;
    this.#addresses.learn(answer.nodes.map((node) => node.grpc));
    this.maxMessage = answer.maxMessage || Number.POSITIVE_INFINITY;
  }

  /** close fails all calls, now and later. */
  close(): void {
    this.#isClosed = true;
    this.#current?.connection.close('the client has stopped');
  }

  /** beginTry counts a try, and limits its time. The caller must call the result when the try has ended. */
  #beginTry(current: Current, limitMs: number): () => void {
    const cancel = current.connection.limit(limitMs, () => this.#leave(current.connection, 'no answer in time'));
    current.openTries++;
    return () => {
      current.openTries--;
      cancel();
    };
  }

  #leave(connection: Connection, reason: string): void {
    this.#addresses.markFailed(connection.dial.endpoint);
    connection.close(reason);
  }

  /** handleFailure throws the error if another try is pointless. */
  #handleFailure(connection: Connection | undefined, error: RpcError, outageMs: number): void {
    // An address that the cluster has named, such as 127.0.0.1, can lead to another cluster from here.
    const isStranger =
      connection && error.code === 'UNAUTHENTICATED' && this.#addresses.forget(connection.dial.endpoint);
    if (!retryable.includes(error.code) && !isStranger) throw error;
    if (connection && !(error instanceof StreamEndedError)) {
      this.#addresses.markFailed(connection.dial.endpoint);
      if (connection.acceptsCalls) connection.close(error.detail); // otherwise, its other calls may finish
    }
    if (!connection && outageMs > warnAfterMs && !this.#hasWarnedOfOutage) {
      this.#hasWarnedOfOutage = true;
      this.log.warn(`no node answers, trying again: ${error.detail}`);
    }
  }

  #connect(): Promise<Current> {
    if (this.#isClosed) return Promise.reject(new RpcError('UNAVAILABLE', 'the client has stopped'));
    this.#connecting ??= this.#replaceConnection().finally(() => {
      this.#connecting = undefined;
    });
    return this.#connecting;
  }

  async #replaceConnection(): Promise<Current> {
    const old = this.#current;
    const bytesRead = old?.connection.bytesRead;
    const connection = await this.#addresses.connect();
    if (old?.connection.acceptsCalls && old.connection.bytesRead !== bytesRead) {
      connection.close('the old connection works again');
      return old;
    }
    this.#current = { connection, calls: new CallStream(connection), lastRead: performance.now(), openTries: 0 };
    this.#hasWarnedOfOutage = false;
    if (old?.connection.acceptsCalls) old.connection.close("the node doesn't answer");
    if (this.#isClosed) this.close();
    void this.#watch(this.#current);
    if (old) this.#logReplacement(old.connection);
    return this.#current;
  }

  #logReplacement({ reason, isRetired, dial }: Connection): void {
    const isRoutine = reason === idle || isRetired || this.#isClosed;
    if (isRoutine || performance.now() - this.#loggedAt < warnAfterMs) return;
    this.#loggedAt = performance.now();
    this.log.warn(`replacing the connection to ${dial.endpoint.address} with one to ${this.address}: ${reason}`);
  }

  async #handleMissingPong(connection: Connection, pingedAt: number): Promise<void> {
    const waitedMs = performance.now() - pingedAt;
    if (waitedMs <= (connection.isLinkFullAt(pingedAt) ? slowPongMs : pongMs)) return;
    if (waitedMs > deadAfterMs || connection.isRetired) return this.#leave(connection, "the node doesn't answer");
    this.#addresses.markFailed(connection.dial.endpoint);
    await this.#connect().catch(() => {});
  }

  async #watch(current: Current): Promise<void> {
    const { connection } = current;
    let [describedAt, pingedAt, bytesRead] = [Number.NEGATIVE_INFINITY, 0, 0];
    for (; !connection.isClosed; await pause(100)) {
      const now = performance.now();
      if (connection.bytesRead !== bytesRead) [bytesRead, current.lastRead] = [connection.bytesRead, now];
      const isBusy = current.openTries > 0 || connection.isTransferring;
      const isStillNeeded = isBusy && !this.#isClosed;
      if (this.#users === 0 && now - this.#lastUse > closeIdleMs) {
        connection.close(idle);
      } else if (connection.isRetired && !isStillNeeded) {
        connection.close('the connection was replaced');
      } else if (pingedAt > current.lastRead) {
        await this.#handleMissingPong(connection, pingedAt);
      } else if (this.#users > 0 && now - current.lastRead > pingAfterMs) {
        pingedAt = now;
        connection.ping();
      } else if (now - describedAt > (connection.isTransferring ? describeInTransferMs : describeMs)) {
        describedAt = now;
        void this.describe();
      }
    }
  }
}
