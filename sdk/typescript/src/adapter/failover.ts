import type { Transport } from '@hatchet-dev/typescript-sdk/clients/transport';
import type { Settings } from '../base/settings.js';
import { keepAlive, pause } from '../base/waiting.js';
import { Addresses } from '../wire/addresses.js';

// The SDK starts runs, pushes events and registers workflows through a transport, which connects only to the first
// address of a list. Its streams use another connection, which tries all addresses.

/** A frozen node and a machine that is switched off refuse no connection, so the next node is tried after this time. */
const headStartMs = 250;
/** After this time, a call first checks that a node greets. The SDK's own ping finds a frozen node only after a minute. */
const choiceLifetimeMs = 5000;
/** The gRPC codes of a broken connection: Canceled, DeadlineExceeded, Aborted, Internal, Unavailable. */
const nodeFailures: readonly unknown[] = [1, 4, 10, 13, 14];

/** withFailover returns a transport that uses one of the addresses, and moves on to the next when that node fails. */
export function withFailover(settings: Settings, createTransport: (address: string) => Transport): Transport {
  const transports = new Map<string, Transport>();
  let order = [...settings.addresses];
  let choice: { address: Promise<string>; expires: number } | undefined;

  async function choose(): Promise<string> {
    const found = await keepAlive(firstToGreet(settings, order));
    order = [found, ...order.filter((other) => other !== found)];
    if (choice) choice.expires = performance.now() + choiceLifetimeMs;
    return found;
  }

  async function send<T>(call: (transport: Transport) => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      if (!choice || choice.expires < performance.now()) choice = { address: choose(), expires: Infinity };
      const used = choice;
      const address = await used.address;
      const transport = transports.get(address) ?? createTransport(address);
      transports.set(address, transport);
      try {
        return await call(transport);
      } catch (error) {
        const { code, cause } = error as { code?: unknown; cause?: { code?: unknown } };
        if (!nodeFailures.includes(code)) throw error;
        order = [...order.filter((other) => other !== address), address];
        if (choice === used) choice = undefined;
        // After other errors, the node may have received the call. Only the SDK knows whether it can be repeated.
        if (cause?.code !== 'ECONNREFUSED' || tries === settings.addresses.length) throw error;
      }
    }
  }

  return {
    unary: (...args) => send((transport) => transport.unary(...args)),
    stream: (...args) => send((transport) => transport.stream(...args)),
  };
}

/** firstToGreet returns the first address whose node greets. If none does, a call to the first reports why. */
async function firstToGreet(settings: Settings, addresses: readonly string[]): Promise<string> {
  const probes: Promise<string>[] = [];
  for (const address of addresses) {
    // Each address has its own search, so that a slow DNS name delays no other.
    const probe = new Addresses({ ...settings, addresses: [address], url: '' }).connect().then((connection) => {
      connection.close('the node has greeted');
      return address;
    });
    probes.push(probe);
    const found = await Promise.race([probe.catch(() => ''), pause(headStartMs)]);
    if (found) return found;
  }
  return Promise.any(probes).catch(() => addresses[0] ?? '');
}
