import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { createServer, type Server } from 'node:net';

// The blocks are below the ports that systems choose for outgoing connections. A block is enough for five nodes.
const firstPort = 10_000;
const blockSize = 50;
const blocks = 200;

/**
 * reservePorts finds a block of free ports on 127.0.0.1. It listens on the last port, which no node needs, so that tests
 * in other processes skip the block until the caller closes the reservation.
 */
export async function reservePorts(): Promise<{ basePort: number; reservation: Server }> {
  const start = Math.floor(Math.random() * blocks);
  for (let i = 0; i < blocks; i++) {
    const basePort = firstPort + blockSize * ((start + i) % blocks);
    const reservation = await listen(basePort + blockSize - 1);
    if (!reservation) continue;
    const probes = await Promise.all(Array.from({ length: blockSize - 1 }, (_, offset) => listen(basePort + offset)));
    await Promise.all(probes.map((probe) => probe && once(probe.close(), 'close')));
    if (probes.every(Boolean)) return { basePort, reservation };
    reservation.close();
  }
  throw new Error(`no ${blockSize} consecutive ports from ${firstPort} on are free`);
}

/** reserveNumber finds a number for a Port. Like real workers, it binds that number for UDP, so that these skip it. */
export async function reserveNumber(): Promise<{ number: number; release(): void }> {
  for (let tries = 0; tries < 100; tries++) {
    const number = randomInt(20_000, 30_000);
    const socket = createSocket('udp4');
    const binding = once(socket.bind({ port: number, address: '127.0.0.1', exclusive: true }), 'listening');
    const probe = await binding.then(
      () => listen(number),
      () => undefined,
    );
    if (probe) {
      await once(probe.close(), 'close');
      socket.unref();
      return { number, release: () => socket.close() };
    }
    socket.close();
  }
  throw new Error('no port from 20000 to 29999 is free');
}

function listen(port: number): Promise<Server | undefined> {
  const server = createServer((socket) => socket.destroy()).unref();
  return once(server.listen(port, '127.0.0.1'), 'listening').then(
    () => server,
    () => undefined,
  );
}
