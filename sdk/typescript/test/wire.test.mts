import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http2';
import { type AddressInfo, createServer as createTcpServer } from 'node:net';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { AssignedAction, StepActionEvent } from '@hatchet-dev/typescript-sdk/protoc/dispatcher/index.js';
import { Stored } from 'limpet';
import { readVariables } from '../dist/base/settings.js';
import { registrationOf } from '../dist/cluster/workflows.js';
import { define } from '../dist/declare.js';
import { Addresses } from '../dist/wire/addresses.js';
import { Connection } from '../dist/wire/connection.js';
import type { CreateWorkflowVersionRequest } from '../dist/wire/generated.js';
import { Link } from '../dist/wire/link.js';
import { decode, encode } from '../dist/wire/protobuf.js';

test("the protobuf encoding agrees with that of the SDK's generated code", () => {
  for (const retryCount of [0, 127, 128, 2 ** 31 - 1, -1]) {
    const event = { eventPayload: 'é😀'.repeat(1000), retryCount, shouldNotRetry: false, eventType: 2 };
    const { eventPayload, shouldNotRetry, eventType, ...read } = StepActionEvent.decode(
      encode('StepActionEvent', event),
    );
    assert.deepEqual({ eventPayload, retryCount: read.retryCount, shouldNotRetry, eventType }, event);

    const sent = AssignedAction.encode(AssignedAction.fromPartial({ actionPayload: 'é', retryCount })).finish();
    const withUnknownField = Buffer.concat([sent, Buffer.from([0xfa, 0x7f, 1, 0])]);
    const action = decode<AssignedAction>('AssignedAction', withUnknownField);
    assert.deepEqual([action.actionPayload, action.retryCount, action.actionId], ['é', retryCount, '']);
    assert.throws(() => decode('AssignedAction', withUnknownField.subarray(0, -1)), RangeError);
  }
});

test('a call that has ended ignores headers that arrive later', async (t) => {
  const server = createServer().on('stream', (stream) => stream.on('error', () => {}).respond({ ':status': 200 }));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const { port } = server.address() as AddressInfo;
  const connection = new Connection({
    endpoint: { address: 'node', host: 'node', ip: '127.0.0.1', port },
    token: 't',
    tls: undefined,
  });
  t.after(() => {
    t.mock.timers.reset();
    connection.close('the test is over');
    server.close();
  });
  await connection.ready;
  t.mock.timers.enable({ apis: ['setImmediate'] }); // so the stream of the first call stays open
  const opened: string[] = [];
  connection.start('Heartbeat', { onOpen: () => opened.push('ended'), onMessage() {} }).close();
  await new Promise((onOpen) => connection.start('Heartbeat', { onOpen, onMessage() {} }));
  assert.deepEqual(opened, []);
});

test('a connection that closes in the middle of a read leaves the memory of Node.js intact', () => {
  const program = fileURLToPath(new URL('programs/close-during-read.mjs', import.meta.url));
  const env = { ...process.env, MALLOC_PERTURB_: '165' }; // glibc overwrites freed memory, so that its use crashes
  assert.equal(execFileSync(process.execPath, [program], { env, encoding: 'utf8', timeout: 60_000 }), '800\n');
});

const token = (address: string) =>
  `e30.${Buffer.from(JSON.stringify({ grpc_broadcast_address: address })).toString('base64url')}.c2ln`;
const own = { LIMPET_TOKEN: token('own:1') };

test('the variables of the SDK come first, and its token turns TLS on', () => {
  const { addresses, tls } = readVariables({ ...own, HATCHET_CLIENT_TOKEN: token('ipv4:10.0.0.1:1,10.0.0.2:1') });
  assert.deepEqual([addresses, !!tls], [['10.0.0.1:1', '10.0.0.2:1'], true]);
  assert.equal(readVariables(own).tls, undefined);
  assert.ok(readVariables({ ...own, LIMPET_URL: 'https://node' }).tls);
});

test('a wrong variable is refused with its name', () => {
  assert.throws(() => readVariables({ LIMPET_TOKEN: 'secret' }), /^ClusterError: LIMPET_TOKEN is malformed: must be/);
  assert.throws(() => readVariables({ ...own, LIMPET_URL: 'node:8888' }), /LIMPET_URL is .node:8888.: must begin/);
  assert.throws(() => readVariables({ ...own, LIMPET_ADDR: 'node:99999' }), /must be host:port/);
  assert.throws(() => readVariables({ ...own, LIMPET_TLS: 'perhaps' }), /must be true or false/);
});

test('a question about many keys is split', async (t) => {
  const link = new Link(readVariables(own), console);
  const asked: unknown[][] = [];
  t.mock.method(link.nodes, 'call', async (_name: string, { keys }: { keys: unknown[] }) => {
    asked.push(keys);
    return { keys: [keys[0], keys.at(-1)] };
  });
  const keys = Array.from({ length: 2002 }, (_, number) => ({
    space: 'ns_room',
    key: `k${number}`,
    fence: number + 1,
  }));
  const stale = await link.findStale('ns_room', keys);
  assert.equal(stale.map(({ key }) => key).join(), 'k0,k999,k1000,k1999,k2000,k2001');
  assert.deepEqual(asked, [keys.slice(0, 1000), keys.slice(1000, 2000), keys.slice(2000)]);
});

test('the options of a method are registered', () => {
  class Vault extends Stored<object> {
    slow() {}
    once() {}
    plain() {}
  }
  const slow = { retries: 4, timeout: '1d1s', backoff: '1d', startTimeout: '1d3s' };
  const definition = define(Vault, { state: {}, record: false, methods: { slow, once: { atMostOnce: true } } });
  const registered = definition.methods.map((method) => {
    const [name, request] = registrationOf('s', definition, method);
    assert.ok(name === 'PutClassWorkflow');
    assert.deepEqual(request.options, { stored: true, unrecorded: true, shared: false, timerOnly: false });
    const { tasks } = decode<CreateWorkflowVersionRequest>('CreateWorkflowVersionRequest', request.workflow as Buffer);
    const task = tasks[0] ?? assert.fail();
    const { retries, timeout, backoffFactor, backoffMaxSeconds, scheduleTimeout, maxReassignmentsAllowed } = task;
    return [retries, timeout, backoffFactor, backoffMaxSeconds, scheduleTimeout, maxReassignmentsAllowed];
  });
  assert.deepEqual(registered, [
    [4, '86401s', 2, 86400, '86403s', undefined],
    [0, '60s', undefined, undefined, undefined, 0],
    [0, '60s', undefined, undefined, undefined, undefined],
  ]);
});

test('a restarted proxy is found while another address gives no answer', async (t) => {
  const [node, mute] = [createServer(), createTcpServer((socket) => socket.on('error', () => {}).resume())];
  let accepted = 0;
  const proxy = createTcpServer((socket) => (++accepted === 1 ? socket.destroy() : node.emit('connection', socket)));
  const addresses: string[] = [];
  for (const server of [proxy, mute]) {
    await once(server.listen(0, '127.0.0.1'), 'listening');
    t.after(() => void server.close());
    addresses.push(`127.0.0.1:${(server.address() as AddressInfo).port}`);
  }
  const settings = readVariables({ LIMPET_TOKEN: 'e30.e30.', LIMPET_ADDR: addresses.join() });
  const connection = await new Addresses(settings).connect();
  connection.close('the test is over');
  assert.deepEqual([connection.dial.endpoint.address, accepted], [addresses[0], 2]);
});
