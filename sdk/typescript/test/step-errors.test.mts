// The copies of errors, with the real errors of axios and fetch from a server in this process.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { after, before, type TestContext, test } from 'node:test';
import axios from 'axios';
import { AppError, CallError, RetryAfterError, step } from 'limpet';
import { decodeError, encodeError } from '../dist/instances/step-errors.js';
import { captureWarnings, type Loose, scripted } from './scripted.mjs';

const secret = 'sk_live_secret';
const headers = { authorization: `Bearer ${secret}` };
const server = createServer((request, response) => {
  if (request.url === '/reset') request.socket.destroy();
  else if (request.url !== '/hang') response.writeHead(402, { 'set-cookie': secret }).end('no money');
});
let url = '';

before(async () => {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
});
after(() => server.close().closeAllConnections());

const post = (path: string, options = {}) => axios.post(url + path, { secret }, { headers, proxy: false, ...options });

const errorOf = (request: () => unknown): Promise<Loose> =>
  Promise.resolve()
    .then(request)
    .then(
      () => assert.fail(),
      (error) => error,
    );

/** fallBack takes a step that fails, and loses its worker after the next step. */
async function fallBack(t: TestContext, fn: () => unknown, atMostOnce: boolean) {
  const warnings = captureWarnings(t);
  const { cluster, run } = scripted({});
  const [caught, firstWarnings]: [Loose[], string[]] = [[], []];
  let runs = 0;
  cluster.killWorkerAfterStep('wallet');
  await run('k', async () => {
    await step('card', () => ++runs && fn(), { atMostOnce }).catch((error) => caught.push(error));
    await step('wallet', () => firstWarnings.push(...warnings));
  });
  return { caught, runs, firstWarnings, warnings };
}

test("with atMostOnce, the first attempt names what the copy of axios's error will lack", async (t) => {
  const { caught, runs, firstWarnings, warnings } = await fallBack(t, () => post('/'), true);
  assert.deepEqual([runs, firstWarnings.length, warnings.length], [1, 1, 1]);
  assert.match(
    warnings.join(),
    /'card'.*lack the class AxiosError, config, request, response\. Catch the error inside/,
  );
  const [original, copy] = caught;
  assert.equal(original.response.status, 402);
  assert.deepEqual(
    [copy.name, copy.message, copy.status, copy.response],
    ['AxiosError', original.message, 402, undefined],
  );
});

test("an ordinary step does not store axios's error, and the first attempt says so", async (t) => {
  const { caught, runs, firstWarnings } = await fallBack(t, () => post('/'), false);
  assert.deepEqual([runs, caught.map(({ response }) => response.status)], [2, [402, 402]]);
  assert.match(firstWarnings.join(), /'card', but the error isn't stored: its copy would lack the class AxiosError/);
});

test('a loop that retries an error of axios gets no warning', async (t) => {
  const warnings = captureWarnings(t);
  await scripted({}).run('k', async () => {
    await step('card', () => post('/')).catch(() => step('card', () => 'paid'));
    await step('ship', () => {});
  });
  assert.deepEqual(warnings, []);
});

test('the timeout of fetch is stored exactly', async (t) => {
  const request = () => fetch(`${url}/hang`, { headers, signal: AbortSignal.timeout(1) });
  const { caught, runs, warnings } = await fallBack(t, request, false);
  assert.ok(caught[1] instanceof DOMException);
  assert.deepEqual([runs, warnings, caught[1].name], [1, [], 'TimeoutError']);
});

test('a broken connection of fetch has a cause whose class the copy lacks', async (t) => {
  const { caught, warnings } = await fallBack(t, () => fetch(`${url}/reset`, { headers }), true);
  assert.match(warnings.join(), /lack the class SocketError of cause/);
  assert.ok(caught[1] instanceof TypeError);
  assert.equal((caught[1].cause as Loose).code, caught[0].cause.code);
});

for (const [name, request] of Object.entries<() => unknown>({
  'a refusal of axios': () => post('/'),
  'a broken connection of axios': () => post('/reset'),
  'a timeout of axios': () => post('/hang', { timeout: 1 }),
  "axios's adapter for fetch": () => post('/', { adapter: 'fetch' }),
  "a response of axios that is thrown in the error's place": () =>
    post('/').catch((error) => Promise.reject(error.response)),
  'a configuration of axios as a cause': () =>
    post('/').catch((error) => Promise.reject(new Error('no', { cause: error.config }))),
  'a thrown response of fetch': async () => Promise.reject(await fetch(url, { headers })),
  'a thrown request of fetch': () => Promise.reject(new Request(url, { headers })),
})) {
  test(`no API key is stored for ${name}`, async () => {
    const encoded = encodeError(await errorOf(request));
    assert.doesNotMatch(JSON.stringify(encoded), new RegExp(secret));
    assert.notDeepEqual(encoded.lacks, []);
  });
}

test('an exact copy has the class, the message and the members of its error', async () => {
  for (const error of [
    new Error(''),
    new AppError('declined', 'no money'),
    new RetryAfterError('later', { after: '3s' }),
    new CallError('run', 'FAILED', 'why'),
    new TypeError('outer', { cause: new RangeError('inner', { cause: { status: 402 } }) }),
    new AggregateError([new SyntaxError('a'), 'b'], 'all'),
    await errorOf(() => readFile(new URL('missing', import.meta.url))),
    await errorOf(() => JSON.parse('{')),
    'text',
    null,
  ]) {
    const encoded = encodeError(error);
    const copy: Loose = decodeError(encoded);
    assert.deepEqual([encoded.lacks, copy, copy?.cause, copy?.errors], [[], error, error?.cause, error?.errors]);
  }
});

test('each difference between an error and its copy is named', () => {
  const withMember = (name: PropertyKey, value: unknown, enumerable = true) =>
    Object.defineProperty(new Error('no'), name, { value, enumerable });
  const circle = new Error('no');
  circle.cause = circle;
  for (const [error, lack] of [
    [new (class Declined extends Error {})('no'), /^the class Declined$/],
    [new Error('x'.repeat(40_000)), /^a part of message$/],
    [withMember('at', new Date()), /^at$/],
    [withMember('body', 'x'.repeat(70_000)), /^body$/],
    [withMember('response', { status: 402 }, false), /^response$/],
    [withMember(Symbol('brand'), true), /^Symbol\(brand\)$/],
    [new Error('no', { cause: new Map() }), /^cause$/],
    [new AggregateError([1, withMember('at', 1n)]), /^errors\.1\.at$/],
    [circle, /^(cause\.)+cause$/],
    [undefined, /^the thrown value$/],
  ] as const) {
    assert.match(encodeError(error).lacks.join(), lack);
  }
});

for (const atMostOnce of [false, true]) {
  test(`a method gets an error that the library can't read, with atMostOnce ${atMostOnce}`, async (t) => {
    const error = Object.assign(new AggregateError([], 'invalid'), { errors: { card: 'expired' } });
    const { caught, runs, firstWarnings } = await fallBack(t, () => Promise.reject(error), atMostOnce);
    assert.equal(caught[0], error);
    assert.equal(runs, atMostOnce ? 1 : 2);
    assert.match(firstWarnings.join(), /lack all parts of the error/);
  });
}
