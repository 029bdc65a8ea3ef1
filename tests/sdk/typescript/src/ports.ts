import { createServer, type Server } from 'node:net';

/** Listens on a port of the loopback address. Returns undefined if the port is in use. */
const listen = (port: number) =>
  new Promise<Server | undefined>((answer) => {
    const server = createServer();
    server.once('error', () => answer(undefined));
    server.listen(port, '127.0.0.1', () => answer(server));
  });

async function isFree(port: number): Promise<boolean> {
  const server = await listen(port);
  return server !== undefined && new Promise<boolean>((answer) => server.close(() => answer(true)));
}

/**
 * Returns the first of 30 free ports on the loopback address. Each of the three nodes needs ten.
 *
 * All tests reserve ports in the same way (internal/testtools/testkit/ports.go): they listen on the last port of a block of 50.
 * This process does so until it exits.
 */
export async function reservePorts(): Promise<number> {
  for (let tries = 0; tries < 50; tries++) {
    const base = 10_000 + 50 * Math.floor(Math.random() * 200);
    const reservation = await listen(base + 49);
    if (reservation === undefined) continue;
    reservation.unref();
    const ports = Array.from({ length: 30 }, (_, k) => base + k);
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return base;
  }
  throw new Error('no 30 free ports in a row between 10000 and 20000');
}
