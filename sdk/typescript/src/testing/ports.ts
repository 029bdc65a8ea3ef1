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

function listen(port: number): Promise<Server | undefined> {
  const server = createServer((socket) => socket.destroy()).unref();
  return once(server.listen(port, '127.0.0.1'), 'listening').then(
    () => server,
    () => undefined,
  );
}
