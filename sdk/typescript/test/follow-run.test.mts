// A stand-in for a node gives the answers of a failing cluster in a fixed order.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { type TestContext, test } from 'node:test';
import { inspect } from 'node:util';
import { HatchetClient } from '@hatchet-dev/typescript-sdk/v1/index.js';
import { Api } from '../dist/api.js';
import { reasonOf } from '../dist/cluster-backend.js';
import { RunFollower } from '../dist/follow-run.js';
import { textsOf } from './support.mjs';

const token = `e30.${Buffer.from('{"sub":"tenant"}').toString('base64url')}.secret`;

async function follow(t: TestContext, ...answers: RequestListener[]): Promise<RunFollower> {
  const server = createServer((request, response) => {
    const answer = request.url?.startsWith('/api/v1/calls/run?') ? answers.shift() : undefined;
    (answer ?? json(404, { errors: [{ description: 'unexpected request' }] }))(request, response);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const config = { token, api_url: `http://${address}`, host_port: address };
  const hatchet = HatchetClient.init({ ...config, tls_config: { tls_strategy: 'none' } });
  return new RunFollower(new Api(hatchet), 'run', undefined);
}

function json(status: number, body: unknown): RequestListener {
  return (_, response) => response.writeHead(status).end(JSON.stringify(body));
}

const event = (name: string, id: string, data: unknown) =>
  `event: ${name}\nid: ${id}\ndata: ${JSON.stringify(data)}\n\n`;

test('waiting for a result survives temporary failures', async (t) => {
  const follower = await follow(
    t,
    json(202, { status: 'RUNNING' }),
    (request) => request.socket.destroy(),
    (_, response) => response.writeHead(502).end('<html>'),
    (request, response) => response.writeHead(200).write('{"sta', () => request.socket.destroy()),
    json(200, { status: 'COMPLETED', output: false }),
  );
  assert.equal(await follower.result(), false);
});

test('the reason of a failed step has no stack, whichever language the worker has', () => {
  const errors = ['{"message":"no","stack":"at x"}', 'no\nTraceback (most recent call last):\n  File', 'no'];
  assert.deepEqual(errors.map(reasonOf), ['no', 'no', 'no']);
});

test('a refusal ends the waiting, with an error that has the run but not the token', async (t) => {
  const follower = await follow(t, json(403, { errors: [{ description: 'wrong role' }] }));
  const error = (await follower.result().catch((error) => error)) as Error;
  assert.match(error.message, /run run.*403: wrong role/);
  assert.ok(!inspect(error, { depth: null }).includes(token));
});

test('a broken stream continues after its last complete event', async (t) => {
  let resumedAfter: unknown;
  const follower = await follow(
    t,
    (_, response) => response.end(`${event('chunk', '1', { text: 'a\n\n' })}:\n\nevent: chunk\nid: 2\ndata: {"te`),
    json(503, { errors: [{ description: 'no leader' }] }),
    (request, response) => {
      resumedAfter = request.headers['last-event-id'];
      const rest = event('attempt', '2', {}) + event('chunk', '3', { text: 'é' });
      const bytes = Buffer.from(rest + event('result', '3', { status: 'COMPLETED' }));
      const middleOfCharacter = bytes.indexOf('é') + 1;
      response.write(bytes.subarray(0, middleOfCharacter), () => response.end(bytes.subarray(middleOfCharacter)));
    },
  );
  assert.deepEqual(await textsOf(follower.chunks()), ['a\n\n', '<restart>', 'é']);
  assert.equal(resumedAfter, '1');
});

test('the next request uses the connection of a finished stream', async (t) => {
  const sockets = new Set<unknown>();
  const answer: RequestListener = (request, response) => {
    sockets.add(request.socket);
    // Like a node, send the end of the body apart from the result. The caller reads the result in between.
    response.write(event('result', '1', { status: 'COMPLETED' }));
    setImmediate(() => setImmediate(() => response.end()));
  };
  const follower = await follow(t, answer, answer);
  await textsOf(follower.chunks());
  await textsOf(follower.chunks());
  assert.equal(sockets.size, 1);
});

test('a stream that breaks after its result is complete', async (t) => {
  const events = event('chunk', '1', { text: 'a' }) + event('result', '1', { status: 'COMPLETED' });
  const follower = await follow(t, (request, response) => response.write(events, () => request.socket.end()));
  assert.deepEqual(await textsOf(follower.chunks()), ['a']);
});
