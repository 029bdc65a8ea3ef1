// Tests the versions and options that the adapters refuse, and the transport of app.hatchet, without a cluster.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer as createHttp2Server } from 'node:http2';
import { type AddressInfo, createServer, type Server } from 'node:net';
import { type TestContext, test } from 'node:test';
import { withFailover } from '../dist/adapter/failover.js';
import { ranges, requireVersion } from '../dist/base/versions.js';

const sdkName = '@hatchet-dev/typescript-sdk';

function readManifest(path: string) {
  return JSON.parse(readFileSync(new URL(path, import.meta.url), 'utf8'));
}

test('the library accepts the versions that the package allows', () => {
  const declared = Object.entries(ranges).map(([name, [oldest, untested]]) => [name, `>=${oldest} <${untested}`]);
  assert.deepEqual(readManifest('../../../package.json').peerDependencies, Object.fromEntries(declared));
  for (const version of ['1.33.2', '1.40.0', '1.56.12']) requireVersion(sdkName, version);
  for (const version of ['1.4.0', '1.33.1', '1.57.0', '1.100.0', '2.0.0', 'none']) {
    assert.throws(() => requireVersion(sdkName, version), { message: new RegExp(`${sdkName}@>=1.* is ${version};`) });
  }
  assert.throws(() => requireVersion('ai', '6.0.1'), { message: /ai@>=7.* is 6.0.1;/ });
});

for (const [title, prelude, expected] of [
  ['an untested SDK', `require('${sdkName}/version').HATCHET_VERSION = '1.99.0'`, /typescript-sdk@>=1.* is 1.99.0;/],
  [
    'an SDK that has renamed a private method',
    `delete require('${sdkName}/v1').Context.prototype._incrementStreamIndex`,
    /typescript-sdk@>=1.* is 1.*lacks _incrementStreamIndex/,
  ],
  ['a client with withAuth', 'app.hatchet.config.authHandler = () => {}', /doesn't support withAuth/],
] as const) {
  test(`a worker refuses ${title} at its start`, () => {
    const script = `
      const { App, Stateful } = require('limpet');
      const app = new App();
      app.stateful(class Room extends Stateful { enter() {} });
      require('${sdkName}/v1');
      ${prelude};
      app.worker('worker').start().catch((error) => { console.error(error.message); process.exit(1); });`;
    const claims = { sub: 'tenant', grpc_broadcast_address: '127.0.0.1:1', server_url: 'http://127.0.0.1:1' };
    const env = { LIMPET_TOKEN: `e30.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.c2ln` };
    const cwd = new URL('.', import.meta.url);
    const { status, stderr } = spawnSync(process.execPath, ['--eval', script], { cwd, env, timeout: 120_000 });
    assert.match(String(stderr), expected);
    assert.equal(status, 1);
  });
}

/**
 * setUpNodes returns three listeners, and a call that returns the number of its node unless that node has an error.
 * A frozen node accepts connections, but sends nothing.
 */
async function setUpNodes(t: TestContext, frozen: number[] = []) {
  const servers: Server[] = [0, 1, 2].map((node) =>
    frozen.includes(node) ? createServer((socket) => socket.on('error', () => {}).resume()) : createHttp2Server(),
  );
  for (const server of servers) server.listen(0, '127.0.0.1');
  t.after(() => servers.map((server) => server.close()));
  await Promise.all(servers.map((server) => once(server, 'listening')));
  const addresses = servers.map((server) => `127.0.0.1:${(server.address() as AddressInfo).port}`);
  const errors: (object | undefined)[] = [];
  const transport = withFailover({ addresses } as never, (address) => {
    const node = addresses.indexOf(address);
    return { unary: async () => (errors[node] ? Promise.reject(errors[node]) : node) } as never;
  });
  return { servers, errors, call: transport.unary as unknown as () => Promise<number> };
}

test('a call skips a node that accepts no connection', async (t) => {
  const { servers, call } = await setUpNodes(t);
  servers[0]?.close();
  servers[1]?.close();
  assert.equal(await call(), 2);
});

test('a call skips frozen nodes', async (t) => {
  const { call } = await setUpNodes(t, [0, 1]);
  assert.equal(await call(), 2);
});

// The SDK can trust an authority that the library doesn't know. Then no node greets the library.
test('a call tries each node if none greets', async (t) => {
  const { servers, errors, call } = await setUpNodes(t);
  for (const server of servers) server.close();
  errors[0] = { code: 14, cause: { code: 'ECONNREFUSED' } };
  assert.equal(await call(), 1);
});

test('a call is repeated at another node only if its node has not received it', async (t) => {
  const { errors, call } = await setUpNodes(t);
  const refused = { code: 14, cause: { code: 'ECONNREFUSED' } };
  const first = await call();
  errors[first] = refused;
  const second = await call();
  errors[second] = { code: 10 };
  await assert.rejects(call(), { code: 10 });
  assert.equal(new Set([first, second, await call()]).size, 3);
  errors.splice(0, 3, refused, refused, refused);
  await assert.rejects(call(), refused);
});
