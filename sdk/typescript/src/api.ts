import { setMaxListeners } from 'node:events';
import { readFileSync } from 'node:fs';
import { Agent } from 'node:https';
import type { Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { createSecureContext, rootCertificates } from 'node:tls';
import type { HatchetClient } from '@hatchet-dev/typescript-sdk/v1';
import { messageOf } from './values.js';

/** ClusterError reports that the cluster has refused a request, or can't be reached. */
export class ClusterError extends Error {
  override readonly name = 'ClusterError';

  constructor(
    message: string,
    /** The HTTP status, if a node has answered over HTTP. */
    readonly status?: number,
  ) {
    super(message);
  }

  /** @internal Whether the same request can succeed later, or at another node. */
  get isTemporary(): boolean {
    return this.status === undefined || this.status === 429 || this.status >= 500;
  }
}

export interface ApiRequest {
  path: string;
  /** A request with a body is a POST. */
  body?: unknown;
  headers?: Record<string, string>;
  /** The time limit for the whole request, including the body of the answer. */
  timeoutMs: number;
  signal?: AbortSignal | undefined;
}

/** Api calls the HTTP routes that the SDK has no methods for, with the SDK's address, token and certificates. */
export class Api {
  readonly #http: HatchetClient['api']['instance'];
  readonly #httpsAgent: unknown;

  constructor(hatchet: HatchetClient) {
    this.#http = hatchet.api.instance;
    this.#httpsAgent = this.#http.defaults.httpsAgent ?? createAgent(hatchet.config.tls_config);
  }

  async json<T>(request: ApiRequest): Promise<T> {
    return JSON.parse(await text(this.read(request)));
  }

  /** read yields the body of the answer as it arrives. It throws an ClusterError, or the reason of the request's signal. */
  async *read({ path, body, headers = {}, timeoutMs, signal }: ApiRequest): AsyncGenerator<string> {
    signal?.throwIfAborted();
    const method = body === undefined ? 'GET' : 'POST';
    const where = `${method} ${this.#http.defaults.baseURL}${path}`;
    const controller = new AbortController();
    const abort = () => controller.abort();
    const timer = setTimeout(abort, timeoutMs).unref();
    if (signal) setMaxListeners(0, signal); // a task can wait for many calls at once
    signal?.addEventListener('abort', abort);
    try {
      const { status, data } = await this.#http.request<Readable>({
        method,
        url: path,
        data: body,
        headers,
        httpsAgent: this.#httpsAgent,
        responseType: 'stream',
        signal: controller.signal,
        validateStatus: null,
      });
      data.setEncoding('utf8');
      if (status < 300) return yield* data;
      const answer = await text(data);
      const description = describeErrors(answer);
      if (status === 422 && description === undefined) return yield answer; // the result of a failed run
      throw new ClusterError(`${where}: HTTP ${status}: ${description ?? answer.slice(0, 200)}`, status);
    } catch (error) {
      signal?.throwIfAborted();
      if (error instanceof ClusterError) throw error;
      // The error of the HTTP client contains the token, so it must not become the cause.
      const reason = messageOf(error) || (error as NodeJS.ErrnoException).code;
      throw new ClusterError(`${where}: ${controller.signal.aborted ? `no answer within ${timeoutMs} ms` : reason}`);
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', abort);
    }
  }
}

function describeErrors(answer: string): string | undefined {
  try {
    const { errors }: { errors?: { description: string }[] } = JSON.parse(answer);
    return errors?.map((error) => error.description).join('; ');
  } catch {
    return undefined; // for example, the error page of a proxy
  }
}

/** createAgent applies the SDK's certificate files to HTTPS. The SDK itself uses them only for gRPC. */
export function createAgent(tls: HatchetClient['config']['tls_config']): Agent | undefined {
  if (tls.tls_strategy === 'none' || !(tls.ca_file || tls.cert_file)) return undefined;
  const read = (file: string | undefined) => (file ? [readFileSync(file)] : []);
  const secureContext = createSecureContext({
    // A load balancer for HTTP can have a certificate of another authority than the nodes.
    ca: [...rootCertificates, ...read(process.env.NODE_EXTRA_CA_CERTS), ...read(tls.ca_file)],
    cert: read(tls.cert_file),
    key: read(tls.key_file),
  });
  return new Agent({ keepAlive: true, secureContext });
}
