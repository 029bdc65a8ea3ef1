import { lookup } from 'node:dns/promises';
import { getOverHttp, readTls, type Settings, splitAddress } from '../base/settings.js';
import { pause } from '../base/waiting.js';
import { messageOf } from '../errors.js';
import { Connection, type Dial, type Endpoint, RpcError } from './connection.js';

/** The next address is tried after this time, while the earlier tries go on. */
const staggerMs = 200;
const connectMs = 5000;
/** While other tries wait for an answer, a failed address is tried again after this time. It may be a restarting proxy. */
const repeatMs = 500;
/** A node that has failed is tried last for this time. */
const avoidMs = 30_000;

/** Addresses has the addresses of a cluster's nodes, and searches for a node that answers. */
export class Addresses {
  readonly #given: string[];
  #learned: string[] = [];
  readonly #failedAt = new Map<string, number>();
  #tls: ReturnType<typeof readTls> | undefined;

  constructor(private readonly settings: Settings) {
    this.#given = shuffled(settings.addresses); // so that clients use different nodes
  }

  /** learn sets the addresses that the cluster has named. They come last, because they may be unreachable from here. */
  learn(addresses: readonly string[]): void {
    const learned = addresses.filter((address) => address && !this.#given.includes(address));
    if (learned.length > 0 && !this.settings.isUnderAgent) this.#learned = shuffled(learned);
  }

  /** forget removes a learned address. It returns false for a given one. */
  forget({ address }: Endpoint): boolean {
    this.#learned = this.#learned.filter((other) => other !== address);
    return !this.#given.includes(address);
  }

  markFailed(endpoint: Endpoint): void {
    const now = performance.now();
    for (const [known, at] of this.#failedAt) if (now - at > avoidMs) this.#failedAt.delete(known);
    this.#failedAt.set(keyOf(endpoint), now);
  }

  /** readTls reads renewed files. While they are half written, the earlier ones apply. */
  #readTls(): ReturnType<typeof readTls> | undefined {
    try {
      this.#tls = this.settings.tls && readTls(this.settings.tls);
    } catch (error) {
      if (!this.#tls) throw error;
    }
    return this.#tls;
  }

  /** connect returns a connection to the first node that answers. It throws an RpcError if there is none. */
  async connect(): Promise<Connection> {
    const errors = new Set<string>();
    const tls = this.#readTls();
    const endpoints = await this.#resolve([...this.#given, ...this.#learned], errors);
    endpoints.sort((a, b) => (this.#failedAt.get(keyOf(a)) ?? 0) - (this.#failedAt.get(keyOf(b)) ?? 0));
    const tries = new Set<Promise<unknown>>();
    const opened: Connection[] = [];
    const found: Connection[] = [];
    const add = (work: Promise<unknown>) => {
      const tracked: Promise<unknown> = work.then(() => tries.delete(tracked));
      tries.add(tracked);
    };
    const search = { opened, found, errors };
    // Repeats aren't among the tries, so they don't prolong the search.
    const repeat = async (dial: Dial) => {
      for (await pause(repeatMs); found.length === 0 && tries.size > 0; await pause(repeatMs)) {
        await this.#open(dial, search);
      }
    };
    let hasAskedUrl = false;
    const hasCandidates = () => endpoints.length > 0 || tries.size > 0 || !hasAskedUrl;
    while (found.length === 0 && hasCandidates()) {
      const endpoint = endpoints.shift();
      if (endpoint) {
        const dial = { endpoint, token: this.settings.token, tls };
        add(this.#open(dial, search).then(() => void repeat(dial)));
      } else if (!hasAskedUrl) {
        hasAskedUrl = true;
        add(this.#askUrl(errors).then((more) => endpoints.push(...more)));
      }
      await Promise.race([...tries, pause(staggerMs)]);
    }
    for (const connection of opened) if (connection !== found[0]) connection.close('another node was faster');
    if (!found[0]) throw new RpcError('UNAVAILABLE', [...errors].join('; '));
    return found[0];
  }

  async #open(dial: Dial, search: { opened: Connection[]; found: Connection[]; errors: Set<string> }): Promise<void> {
    let timer: NodeJS.Timeout | undefined;
    try {
      const connection = new Connection(dial);
      search.opened.push(connection);
      timer = setTimeout(() => connection.close('no answer'), connectMs).unref();
      await connection.ready;
      search.found.push(connection);
    } catch (error) {
      search.errors.add(error instanceof RpcError ? error.detail : `${dial.endpoint.address}: ${messageOf(error)}`);
      if (search.found.length === 0) this.markFailed(dial.endpoint);
    }
    clearTimeout(timer);
  }

  async #resolve(addresses: readonly string[], errors: Set<string>): Promise<Endpoint[]> {
    const resolve = async (address: string): Promise<Endpoint[]> => {
      try {
        const { host, port } = splitAddress(address);
        const found = await Promise.race([lookup(host, { all: true }), pause(connectMs)]);
        if (!found) throw new Error('no answer from DNS');
        return shuffled(found).map(({ address: ip }) => ({ address, host, ip, port }));
      } catch (error) {
        errors.add(`${address}: ${messageOf(error)}`);
        return [];
      }
    };
    return (await Promise.all(addresses.map(resolve))).flat();
  }

  /** askUrl returns the endpoints of nodes that only the HTTP address knows. A token names a single node. */
  async #askUrl(errors: Set<string>): Promise<Endpoint[]> {
    if (!this.settings.url || this.settings.isUnderAgent) return [];
    const known = [...this.#given, ...this.#learned];
    try {
      this.learn(JSON.parse(await getOverHttp(`${this.settings.url}/api/v1/nodes`, this.settings)).grpc);
    } catch {
      return []; // the errors of the gRPC addresses say more
    }
    const added = this.#learned.filter((address) => !known.includes(address));
    return this.#resolve(added, errors);
  }
}

function keyOf({ ip, port }: Endpoint): string {
  return `${ip} ${port}`;
}

function shuffled<T>(items: readonly T[]): T[] {
  const ranked = items.map((item) => ({ item, rank: Math.random() }));
  return ranked.sort((a, b) => a.rank - b.rank).map(({ item }) => item);
}
