// Does what a worker does after a freeze: a timer sends a ping, and then one read ends several calls with UNAVAILABLE.
// The first of them closes the connection. The program prints the number of calls that have ended with this code.

import { once } from 'node:events';
import { createServer } from 'node:http2';
import { isMainThread, parentPort, Worker, workerData } from 'node:worker_threads';
import { Connection } from '../../dist/wire/connection.js';

const [rounds, callsPerRound] = [200, 4];

/** serve refuses the calls of a round while the main thread is blocked, and then wakes it up. */
function serve(isBlocked) {
  const streams = [];
  const server = createServer().on('stream', (stream) => {
    if (streams.push(stream.on('error', () => {}).resume()) < callsPerRound) return;
    parentPort.postMessage('all calls have arrived');
    Atomics.wait(isBlocked, 0, 0);
    for (const one of streams.splice(0)) one.respond({ 'grpc-status': '14' }, { endStream: true });
    stream.on('close', () => {
      Atomics.store(isBlocked, 0, 0);
      Atomics.notify(isBlocked, 0);
    });
  });
  server.listen(0, '127.0.0.1', () => parentPort.postMessage(server.address().port));
}

async function call() {
  const isBlocked = new Int32Array(new SharedArrayBuffer(4));
  const server = new Worker(new URL(import.meta.url), { workerData: isBlocked });
  const [port] = await once(server, 'message');
  let unavailable = 0;
  for (let round = 0; round < rounds; round++) {
    const connection = new Connection({
      endpoint: { address: 'node', host: 'node', ip: '127.0.0.1', port },
      token: 't',
    });
    await connection.ready;
    const calls = Array.from({ length: callsPerRound }, async () => {
      const stream = connection.start('Heartbeat', { onMessage() {} });
      stream.sendLast({});
      if ((await stream.ended).code === 'UNAVAILABLE') unavailable++;
      connection.close('the node is unavailable');
    });
    await once(server, 'message');
    setTimeout(() => {
      Atomics.store(isBlocked, 0, 1);
      Atomics.notify(isBlocked, 0);
      Atomics.wait(isBlocked, 0, 1);
      connection.ping();
    });
    await Promise.all(calls);
  }
  await server.terminate();
  console.log(unavailable);
}

if (isMainThread) await call();
else serve(workerData);
