import assert from 'node:assert/strict';
import { on, once } from 'node:events';
import http2, { type ServerHttp2Stream } from 'node:http2';
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net';
import { type TestContext, test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import { readVariables } from '../dist/base/settings.js';
import { Addresses } from '../dist/wire/addresses.js';
import { Nodes } from '../dist/wire/nodes.js';

const bodies = new WeakMap<ServerHttp2Stream, Promise<Buffer>>();

/** connect starts a server that leaves heartbeats to the test, and refuses all other calls. */
async function connect(t: TestContext) {
  const server = http2.createServer().on('stream', (stream, headers) => {
    const pieces: Buffer[] = [];
    stream.on('error', () => {}).on('data', (piece: Buffer) => pieces.push(piece));
    bodies.set(stream, new Promise((resolve) => stream.on('end', () => resolve(Buffer.concat(pieces)))));
    if (headers[':path']?.endsWith('Heartbeat')) server.emit('heartbeat', stream);
    else stream.respond({ ':status': 403 }, { endStream: true });
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const links: Socket[] = [];
  const proxy = createServer({ noDelay: true }, (client) => {
    const link = createConnection((server.address() as AddressInfo).port, '127.0.0.1').on('error', () => {});
    client.on('error', () => {}).on('close', () => link.destroy());
    client.pipe(link).pipe(client);
    links.push(link);
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  const freeze = () => links[0]?.unpipe();
  const settings = readVariables({
    LIMPET_TOKEN: 'e30.e30.',
    LIMPET_ADDR: `127.0.0.1:${(proxy.address() as AddressInfo).port}`,
  });
  const warnings: string[] = [];
  const nodes = new Nodes(new Addresses(settings), { ...console, warn: (line: string) => void warnings.push(line) });
  t.after(() => {
    nodes.close();
    server.close();
    proxy.close();
  });
  const requests = on(server, 'heartbeat');
  const call = (patienceMs = 60_000) => nodes.call('Heartbeat', {}, { patienceMs });
  const next = async (): Promise<ServerHttp2Stream> => (await requests.next()).value[0];
  return { nodes, call, next, warnings, freeze };
}

function answer(stream: ServerHttp2Stream): void {
  stream.respond({ ':status': 200 });
  stream.end(Buffer.alloc(5));
}

for (const end of ['a GOAWAY', 'the last stream ID']) {
  test(`after ${end}, an accepted call finishes, and others use a new connection`, async (t) => {
    const connecting = t.mock.method(http2, 'connect');
    const { call, next, warnings } = await connect(t);
    const [first, accepted] = [call(0), await next()];
    const session = connecting.mock.calls[0]?.result ?? assert.fail();
    const closed = once(session, 'close');
    if (end === 'a GOAWAY') {
      accepted.session?.goaway(0, accepted.id);
      await once(session, 'goaway');
    } else {
      (session as unknown as { setNextStreamID(id: number): void }).setNextStreamID(2 ** 31 - 1);
      await Promise.all([call(), next().then(answer)]);
    }
    const [second, later] = [call(), await next()];
    assert.ok(later.session !== accepted.session);
    await setTimeout(150); // the old connection is checked meanwhile
    answer(later);
    answer(accepted);
    await Promise.all([first, second, closed]);
    assert.deepEqual(warnings, []);
  });
}

test('after a GOAWAY, a node keeps its calls while it answers, and is left when it freezes', async (t) => {
  const { nodes, next, freeze } = await connect(t);
  const connection = await nodes.retry(async (current) => current, { patienceMs: 0 });
  const [calling, accepted] = [nodes.call('Heartbeat', {}, { patienceMs: 60_000, tryMs: 15_000 }), await next()];
  accepted.session?.goaway(0, accepted.id);
  for (let checks = 0; checks < 2; checks++) await once(accepted.session ?? assert.fail(), 'remoteSettings');
  assert.ok(connection.isRetired && !connection.isClosed);
  freeze();
  answer(await next());
  await calling;
  assert.equal(connection.reason, "the node doesn't answer");
});

test('a replaced connection is logged', async (t) => {
  const { nodes, call, next, warnings } = await connect(t);
  const calling = call();
  (await next()).respond({ ':status': 503 });
  answer(await next());
  await calling;
  assert.equal(warnings.filter((line) => line.includes(nodes.address)).length, 1);
});

test('concurrent requests of all sizes arrive complete', async (t) => {
  const { nodes, next } = await connect(t);
  const sizes = [0, 1019, 1020, 65_531, 65_532, 300_000, 2_000_000];
  const calls = sizes.map((size) =>
    nodes.retry((connection) => nodes.callSeparately(connection, 'Heartbeat', Buffer.alloc(size, 'abc')), {
      patienceMs: 0,
    }),
  );
  for (const size of sizes) {
    const stream = await next();
    assert.ok((await bodies.get(stream))?.subarray(5).equals(Buffer.alloc(size, 'abc')));
    answer(stream);
  }
  await Promise.all(calls);
});

for (const stalledMs of [0, 1000]) {
  test(`an upload that takes ${stalledMs} ms extends ${stalledMs ? 'the' : 'no'} time limits`, async (t) => {
    let now = performance.now();
    t.mock.method(performance, 'now', () => now);
    const { nodes, next } = await connect(t);
    const connection = await nodes.retry(async (current) => current, { patienceMs: 0 });
    const calling = nodes.callSeparately(connection, 'Heartbeat', Buffer.alloc(1_000_000));
    const stream = await next();
    now += stalledMs;
    await bodies.get(stream);
    answer(stream);
    await calling;
    assert.equal(connection.isTransferring, stalledMs > 0);
    assert.ok(connection.isLinkFullAt(now));
  });
}
