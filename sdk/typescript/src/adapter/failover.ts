import type { Transport } from '@hatchet-dev/typescript-sdk/clients/transport';
import type { Settings } from '../base/settings.js';
import { keepAlive } from '../base/waiting.js';
import { Addresses } from '../wire/addresses.js';
import type { Endpoint } from '../wire/connection.js';

// The SDK starts runs, pushes events and registers workflows through a transport, which connects only to the first
// address of a list. Its streams use another connection, which tries all addresses.

/** After this time, a call first checks that a node answers. The SDK's own ping finds a frozen node only after a minute. */
const choiceLifetimeMs = 5000;
/** The gRPC codes of a broken connection: Canceled, DeadlineExceeded, Aborted, Internal, Unavailable. */
const nodeFailures: readonly unknown[] = [1, 4, 10, 13, 14];

/** withFailover returns a transport that uses one of the addresses, and moves on to another when that node fails. */
export function withFailover(settings: Settings, createTransport: (address: string) => Transport): Transport {
  const nodes = new Addresses({ ...settings, url: '' });
  const transports = new Map<string, Transport>();
  let choice: { endpoint: Promise<Endpoint | undefined>; expires: number } | undefined;

  async function findNode(): Promise<Endpoint | undefined> {
    const connection = await keepAlive(nodes.connect()).catch(() => undefined);
    connection?.close('the node has answered');
    return connection?.dial.endpoint;
  }

  async function send<T>(call: (transport: Transport) => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      if (!choice || choice.expires < performance.now()) {
        choice = { endpoint: findNode(), expires: performance.now() + choiceLifetimeMs };
      }
      const used = choice;
      const endpoint = await used.endpoint;
      // If no node answers, a call to the first one reports why, with an error that the SDK knows.
      const address = endpoint?.address ?? settings.addresses[0] ?? '';
      const transport = transports.get(address) ?? createTransport(address);
      transports.set(address, transport);
      try {
        return await call(transport);
      } catch (error) {
        const { code, cause } = error as { code?: unknown; cause?: { code?: unknown } };
        if (!nodeFailures.includes(code)) throw error;
        if (endpoint) nodes.markFailed(endpoint);
        if (choice === used) choice = undefined;
        // After other errors, the node may have received the call. Only the SDK knows whether it can be repeated.
        if (cause?.code !== 'ECONNREFUSED' || !endpoint || tries === settings.addresses.length) throw error;
      }
    }
  }

  return {
    unary: (...args) => send((transport) => transport.unary(...args)),
    stream: (...args) => send((transport) => transport.stream(...args)),
  };
}
