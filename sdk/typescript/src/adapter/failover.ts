import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Transport } from '@hatchet-dev/typescript-sdk/clients/transport';
import { splitAddress } from '../base/settings.js';

// The SDK starts runs, pushes events and registers workflows through a transport, which connects only to the first
// address of a list. Its streams use another connection, which tries all addresses.

/** A machine that is switched off refuses no connection, so the next node is tried after this time. */
const headStartMs = 250;
/** After this time, a call first checks that the chosen node still accepts connections. */
const choiceLifetimeMs = 5000;
/** The gRPC codes of a broken connection or a frozen node: Canceled, DeadlineExceeded, Aborted, Internal, Unavailable. */
const nodeFailures: readonly unknown[] = [1, 4, 10, 13, 14];

/** withFailover returns a transport that uses one of the addresses, and moves on to the next when that node fails. */
export function withFailover(addresses: readonly string[], createTransport: (address: string) => Transport): Transport {
  const transports = new Map<string, Transport>();
  let order = [...addresses];
  let choice: { address: Promise<string>; expires: number } | undefined;

  async function send<T>(call: (transport: Transport) => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      if (!choice || choice.expires < performance.now()) {
        choice = { address: firstReachable(order), expires: performance.now() + choiceLifetimeMs };
      }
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
        if (cause?.code !== 'ECONNREFUSED' || tries === addresses.length) throw error;
      }
    }
  }

  return {
    unary: (...args) => send((transport) => transport.unary(...args)),
    stream: (...args) => send((transport) => transport.stream(...args)),
  };
}

/** firstReachable returns the first address that accepts a connection. If none does, a call to the first reports why. */
async function firstReachable(addresses: readonly string[]): Promise<string> {
  const sockets: Socket[] = [];
  const probes: Promise<string>[] = [];
  try {
    for (const address of addresses) {
      const socket = connect(splitAddress(address));
      const probe = once(socket, 'connect').then(() => address);
      sockets.push(socket);
      probes.push(probe);
      const found = await Promise.race([probe.catch(() => ''), sleep(headStartMs, '', { ref: false })]);
      if (found) return found;
    }
    return await Promise.any(probes).catch(() => addresses[0] ?? '');
  } finally {
    for (const socket of sockets) socket.destroy();
  }
}
