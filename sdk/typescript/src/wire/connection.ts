import { type ClientHttp2Session, connect, constants, type IncomingHttpHeaders } from 'node:http2';
import { connect as connectTcp, isIP, type Socket } from 'node:net';
import {
  type ConnectionOptions,
  checkServerIdentity,
  connect as connectTls,
  createSecureContext,
  type SecureContext,
} from 'node:tls';
import { ClusterError } from '../errors.js';
import { type Methods, methods } from './generated.js';
import { decode, encode, type Init } from './protobuf.js';
import { Uploads } from './uploads.js';

export type Name = keyof Methods;
export type Request<N extends Name> = Init<Methods[N][0]>;
export type Response<N extends Name> = Methods[N][1];
export type Headers = Record<string, string>;

/** The names of gRPC's codes in the order of their numbers, with the matching HTTP statuses. */
const httpStatuses = {
  OK: 200,
  CANCELLED: undefined,
  UNKNOWN: 500,
  INVALID_ARGUMENT: 400,
  DEADLINE_EXCEEDED: undefined,
  NOT_FOUND: 404,
  ALREADY_EXISTS: 409,
  PERMISSION_DENIED: 403,
  RESOURCE_EXHAUSTED: 429,
  FAILED_PRECONDITION: 409,
  ABORTED: 409,
  OUT_OF_RANGE: 400,
  UNIMPLEMENTED: 501,
  INTERNAL: 500,
  UNAVAILABLE: undefined,
  DATA_LOSS: 500,
  UNAUTHENTICATED: 401,
};
export type Code = keyof typeof httpStatuses;
const codes = Object.keys(httpStatuses) as Code[];

/** The codes for the HTTP statuses with which a proxy can refuse a call. All others mean UNAVAILABLE. */
const proxyCodes: Record<number, Code> = {
  400: 'INVALID_ARGUMENT',
  401: 'UNAUTHENTICATED',
  403: 'PERMISSION_DENIED',
  404: 'UNIMPLEMENTED',
  413: 'RESOURCE_EXHAUSTED',
};

export class RpcError extends ClusterError {
  readonly code: Code;

  constructor(
    code: Code | number,
    readonly detail: string,
  ) {
    const name = typeof code === 'number' ? (codes[code] ?? 'UNKNOWN') : code;
    super(`${name}: ${detail}`, httpStatuses[name]);
    this.code = name;
  }
}

/** StreamEndedError reports that a stream has ended early, although its connection works. Proxies end long streams. */
export class StreamEndedError extends RpcError {
  constructor(detail = 'the stream has ended') {
    super('UNAVAILABLE', detail);
  }
}

export function hasCode(error: unknown, code: Code): boolean {
  return error instanceof RpcError && error.code === code;
}

/** Endpoint is an address of a node as host:port, and one of the IP addresses of its host. */
export interface Endpoint {
  readonly address: string;
  readonly host: string;
  readonly ip: string;
  readonly port: number;
}

/** Dial has all that a connection needs. It can be sent to another thread. */
export interface Dial {
  readonly endpoint: Endpoint;
  readonly token: string;
  readonly tls: (Pick<ConnectionOptions, 'ca' | 'cert' | 'key'> & { readonly serverName: string }) | undefined;
}

export interface Stream<N extends Name> {
  send(request: Request<N>): void;
  /** Sends the only request, or its encoding. */
  sendLast(request: Request<N> | Buffer, onWritten?: () => void): void;
  unsentBytes(): number;
  /** Stops reading until the promise resolves. Meanwhile, the node can only fill the stream's window. */
  pauseUntil(resumed: Promise<void>): void;
  close(): void;
  /** Resolves with the reason of the end, also if the node has ended the stream without an error. */
  readonly ended: Promise<RpcError>;
}

export interface StreamOptions<N extends Name> {
  headers?: Headers | undefined;
  onOpen?(headers: IncomingHttpHeaders): void;
  onMessage(response: Response<N>): void;
}

const windowBytes = 16 << 20;
const prefixBytes = 5; // before each message: a flag for compression, and the length
const slowMessageMs = 250;
/** A node sends this ping while a message arrives slowly. */
const progressPing = 'progress';
/** The longest pause between two signs of progress of one transfer. */
const transferPauseMs = 5000;
/** The transfers that extend a time limit may belong to other calls. */
const maxExtensionMs = 600_000;

export function encodeRequest<N extends Name>(name: N, request: Request<N>): Buffer {
  return encode(methods[name][1], request as object);
}

export function decodeResponse<N extends Name>(name: N, data: Uint8Array): Response<N> {
  return decode(methods[name][2], data);
}

export function withPrefix(message: Buffer): Buffer {
  const prefix = Buffer.alloc(prefixBytes);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

/**
 * afterReading runs a function when node:http2 isn't reading a connection. Its events, and the promises that they resolve,
 * run in the middle of a read. In some versions of Node.js, closing a stream or a session there frees memory that the read
 * still uses, and the process can crash.
 */
function afterReading(close: () => void): void {
  setImmediate(close);
}

let parsed: { text: string; context: SecureContext } | undefined;

/** secureContextOf reuses its latest result, because parsing the system's authorities takes tens of milliseconds. */
export function secureContextOf(files: Pick<ConnectionOptions, 'ca' | 'cert' | 'key'>): SecureContext {
  const text = JSON.stringify(files);
  if (parsed?.text !== text) parsed = { text, context: createSecureContext(files) };
  return parsed.context;
}

/** Connection is one gRPC connection. When it ends, all its calls end with UNAVAILABLE. It keeps no process alive. */
export class Connection {
  /** Resolves when the node has greeted, because the port of a frozen process still accepts connections. */
  readonly ready: Promise<void>;
  /** The time of the latest progress of a transfer, which is a slow message. */
  progressAt = Number.NEGATIVE_INFINITY;
  /** The time of the latest large write or late answer to a ping, after which the link may be full. */
  #filledAt = Number.NEGATIVE_INFINITY;
  /** True after a GOAWAY or the last stream ID. Running calls can still finish. */
  isRetired = false;
  /** Why the connection was closed. */
  reason = '';
  readonly #socket: Socket;
  readonly #session: ClientHttp2Session;
  readonly #enders = new Set<(error: RpcError) => void>();
  readonly #uploads = new Uploads(
    (onWritten) => this.#askForReceipt(onWritten),
    () => {
      this.#filledAt = performance.now();
    },
    (ageMs) => ageMs > slowMessageMs && this.#noteProgress(),
  );
  #error: RpcError | undefined;

  constructor(readonly dial: Dial) {
    const { ip, port, host, address } = dial.endpoint;
    const name = dial.tls?.serverName || host;
    this.#socket = dial.tls
      ? connectTls({
          secureContext: secureContextOf(dial.tls),
          host: ip,
          port,
          ALPNProtocols: ['h2'],
          ...(!isIP(name) && { servername: name }),
          checkServerIdentity: (_, certificate) => checkServerIdentity(name, certificate),
        })
      : connectTcp({ host: ip, port });
    this.#socket.setNoDelay(true).unref();
    const url = dial.tls ? `https://${dial.tls.serverName || address}` : `http://${address}`;
    const options = { settings: { initialWindowSize: windowBytes }, maxSessionMemory: 1024 };
    this.#session = connect(url, { ...options, createConnection: () => this.#socket });
    this.#session.on('error', (error) => this.close(describeFailure(error, dial)));
    this.#session.on('goaway', (code) => {
      if (code) this.close(`the node has closed the connection with the HTTP/2 error ${code}`);
      else this.isRetired = true;
    });
    this.#session.on('ping', (content) => String(content) === progressPing && this.#noteProgress());
    this.#session.on('close', () => this.close('the connection has ended'));
    this.ready = new Promise((resolve, reject) => {
      this.#enders.add(reject);
      this.#session.once('remoteSettings', () => {
        if (!this.isClosed) this.#session.setLocalWindowSize(windowBytes);
        resolve();
      });
    });
  }

  get isClosed(): boolean {
    return this.#error !== undefined;
  }

  get acceptsCalls(): boolean {
    return !this.isClosed && !this.isRetired;
  }

  get isTransferring(): boolean {
    return performance.now() - this.progressAt < transferPauseMs;
  }

  isLinkFullAt(time: number): boolean {
    return time - Math.max(this.progressAt, this.#filledAt) < transferPauseMs;
  }

  /** limit calls onExpiry after a time, which begins again whenever a transfer makes progress. Its result cancels it. */
  limit(limitMs: number, onExpiry: () => void): () => void {
    const latestStart = performance.now() + maxExtensionMs;
    const check = () => {
      const leftMs = Math.min(this.progressAt, latestStart) + limitMs - performance.now();
      if (leftMs > 0) timer = setTimeout(check, leftMs).unref();
      else onExpiry();
    };
    let timer = setTimeout(check, limitMs).unref();
    return () => clearTimeout(timer);
  }

  get bytesRead(): number {
    return this.#socket.bytesRead;
  }

  ping(): void {
    if (this.#session.destroyed) return;
    if (this.#session.closed) {
      this.#session.settings({}); // node:http2 sends no ping after a GOAWAY, but a node acknowledges settings too
      return;
    }
    this.#session.ping((error, ms) => {
      if (!error && ms > slowMessageMs) this.#filledAt = performance.now();
    });
  }

  close(reason: string): void {
    if (this.#error) return;
    this.reason = reason;
    this.#error = new RpcError('UNAVAILABLE', `${this.dial.endpoint.address}: ${reason}`);
    for (const end of this.#enders) end(this.#error);
    afterReading(() => {
      this.#session.destroy();
      this.#socket.destroy();
    });
  }

  /** start begins a call. It throws if the connection accepts no calls. */
  start<N extends Name>(name: N, { headers, onOpen, onMessage }: StreamOptions<N>): Stream<N> {
    if (this.isRetired) throw new RpcError('UNAVAILABLE', `${this.dial.endpoint.address}: the connection is closing`);
    if (this.#session.destroyed || this.#session.closed) this.close('the connection has ended');
    if (this.#error) throw this.#error;
    const stream = this.#session.request({ ...callHeaders(name, this.dial.token), ...headers });
    let end: (error: RpcError) => void = () => {};
    const ended = new Promise<RpcError>((resolve) => {
      end = (error) => {
        this.#enders.delete(end);
        resolve(error);
        stream.resume(); // a stream with unread data would never be destroyed
        if (!stream.closed) afterReading(() => stream.close(constants.NGHTTP2_CANCEL));
      };
    });
    this.#enders.add(end);
    const read = splitMessages(
      (data) => this.#enders.has(end) && onMessage(decodeResponse(name, data)),
      this.#noteProgress,
    );
    let status: RpcError | undefined;
    stream.on('response', (found) => {
      status = statusOf(found, this.dial.endpoint.address);
      if (status) end(status);
      else if (this.#enders.has(end)) onOpen?.(found);
    });
    stream.on('data', read);
    stream.on('trailers', (found) => {
      status = statusOf(found, this.dial.endpoint.address);
    });
    stream.on('end', () => end(status ?? finished));
    stream.on('error', ({ code }: NodeJS.ErrnoException) => {
      if (code === 'ERR_HTTP2_OUT_OF_STREAMS') this.isRetired = true;
    }); // close follows
    stream.on('close', () => this.#enders.has(end) && end(status ?? new StreamEndedError()));
    const frame = (request: Request<N> | Buffer) =>
      withPrefix(Buffer.isBuffer(request) ? request : encodeRequest(name, request));
    return {
      send: (request) => stream.writable && stream.write(frame(request)),
      sendLast: (request, onWritten) => void this.#uploads.send(stream, frame(request), onWritten),
      unsentBytes: () => stream.writableLength,
      pauseUntil: (resumed) => {
        stream.pause();
        void resumed.then(() => stream.resume());
      },
      close: () => end(finished),
      ended,
    };
  }

  /** askForReceipt makes no call that would wait for the stream of an upload. */
  async #askForReceipt(onWritten: () => void): Promise<void> {
    if (!this.acceptsCalls || this.#session.destroyed || this.#session.closed) return;
    if (this.#enders.size >= (this.#session.remoteSettings.maxConcurrentStreams ?? 0)) return;
    const began = performance.now();
    const onMessage = () => performance.now() - began > slowMessageMs && this.#noteProgress();
    const stream = this.start('DescribeCluster', { onMessage });
    stream.sendLast({}, onWritten);
    await stream.ended;
  }

  readonly #noteProgress = (): void => {
    this.progressAt = performance.now();
  };
}

/** finished is the reason for a stream that has ended without an error. Creating an error for each call would be slow. */
const finished = new StreamEndedError();

export function callHeaders(name: Name, token: string): Headers {
  return {
    ':method': 'POST',
    ':path': methods[name][0],
    'content-type': 'application/grpc',
    te: 'trailers',
    'user-agent': 'limpet-node',
    authorization: `bearer ${token}`,
  };
}

function statusOf(
  headers: IncomingHttpHeaders & { ':status'?: number | undefined },
  address: string,
): RpcError | undefined {
  const { 'grpc-status': code, 'grpc-message': message = '', ':status': status = 200 } = headers;
  if (code === undefined) {
    const detail = `${address} has answered with HTTP ${status}, and not with gRPC`;
    return status === 200 ? undefined : new RpcError(proxyCodes[status] ?? 'UNAVAILABLE', detail);
  }
  const escapes = /(%[0-9A-F]{2})+/gi;
  const detail = String(message).replace(escapes, (bytes) => Buffer.from(bytes.replaceAll('%', ''), 'hex').toString());
  return code === '0' ? finished : new RpcError(Number(code), detail);
}

/**
 * splitMessages returns a function that accepts the data of a stream. It calls onMessage for each complete message, and
 * onSlowPiece for each piece of a message that arrives slowly.
 */
function splitMessages(onMessage: (message: Buffer) => void, onSlowPiece: () => void): (data: Buffer) => void {
  let beganAt = 0;
  let pieces: Buffer[] = [];
  let size = 0;
  let needed = prefixBytes;
  return (data) => {
    if (size >= prefixBytes && performance.now() - beganAt > slowMessageMs) onSlowPiece();
    pieces.push(data);
    size += data.length;
    if (size < needed) return;
    let rest = pieces.length === 1 ? data : Buffer.concat(pieces);
    for (;;) {
      needed = prefixBytes + (rest.length < prefixBytes ? 0 : rest.readUInt32BE(1));
      if (rest.length < needed) break;
      onMessage(rest.subarray(prefixBytes, needed));
      rest = rest.subarray(needed);
    }
    pieces = rest.length > 0 ? [rest] : [];
    size = rest.length;
    if (size > 0) beganAt = performance.now();
  };
}

function describeFailure(error: NodeJS.ErrnoException, dial: Dial): string {
  if (error.code === 'ECONNREFUSED') return 'connection refused';
  if (error.code === 'ERR_HTTP2_ERROR')
    return `this isn't a node's gRPC port${dial.tls ? '' : ', or the node needs TLS'}`;
  const isTls = /SSL|TLS|CERT|SIGNATURE/.test(error.code ?? '');
  return `${error.message.trim()}${isTls ? '; check LIMPET_TLS, LIMPET_TLS_CA and LIMPET_TLS_SERVER_NAME' : ''}`;
}
