// The copies of errors, with the real errors of axios, fetch and Stripe's client from a server in this process.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { after, before, type TestContext, test } from 'node:test';
import { inspect } from 'node:util';
import axios from 'axios';
import { AppError, CallError, currentCall, RetryAfterError, StepError } from 'limpet';
import Stripe from 'stripe';
import { decodeError, encodeError } from '../dist/instances/step-errors.js';
import type { StepStore } from '../dist/scope.js';
import { FakeSteps } from '../dist/testing/fake-steps.js';
import { captureWarnings, type Loose, scripted } from './scripted.mjs';

const secret = 'key_of_this_test';
const headers = { authorization: `Bearer ${secret}` };
const server = createServer((request, response) => {
  const declined = { type: 'card_error', code: 'card_declined', decline_code: 'lost_card', message: 'no money' };
  const error = { ...declined, payment_intent: { client_secret: secret } };
  if (request.url === '/reset' || request.url === '/v1/refunds') request.socket.destroy();
  else if (request.url === '/v1/charges')
    response.writeHead(402, { 'set-cookie': secret }).end(JSON.stringify({ error }));
  else if (request.url !== '/hang') response.writeHead(402, { 'set-cookie': secret }).end('no money');
});
let url = '';

before(async () => {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
});
after(() => server.close().closeAllConnections());

const post = (path: string, options = {}) => axios.post(url + path, { secret }, { headers, proxy: false, ...options });

const stripe = () =>
  new Stripe(secret, {
    host: '127.0.0.1',
    port: new URL(url).port,
    protocol: 'http',
    maxNetworkRetries: 0,
    telemetry: false,
  });

const errorOf = (request: () => unknown): Promise<Loose> =>
  Promise.resolve()
    .then(request)
    .then(
      () => assert.fail(),
      (error) => error,
    );

/** fallBack takes a step that fails, and loses its worker after the next step. It returns the copy that both attempts get. */
async function fallBack(t: TestContext, fn: () => unknown, atMostOnce = false) {
  const [caught, originals, stored]: [Loose[], string[], unknown[]] = [[], [], []];
  const warnings = captureWarnings(t, originals);
  const { storeFor } = FakeSteps.prototype;
  t.mock.method(FakeSteps.prototype, 'storeFor', function (this: FakeSteps, ...args: Loose) {
    const store = storeFor.apply(this, args);
    const put: StepStore['put'] = (step) => store.put(stored[stored.push(step) - 1] as Loose);
    return { ...store, put };
  });
  const { cluster, run } = scripted({});
  let runs = 0;
  cluster.killWorkerAfterStep('wallet');
  await run('k', async () => {
    const call = currentCall();
    await call.step('card', () => ++runs && fn(), { atMostOnce }).catch((error) => caught.push(error));
    await call.step('wallet', () => {});
  });
  assert.deepEqual([runs, caught.length, originals.length, warnings], [1, 2, 1, []]);
  assert.deepEqual(caught[0], caught[1]);
  assert.doesNotMatch(JSON.stringify([stored, originals]) + inspect(caught, { depth: 10 }), new RegExp(secret));
  return { copy: caught[0], logged: originals[0] as string };
}

for (const atMostOnce of [false, true]) {
  test(`each attempt gets the same copy of axios's error, with atMostOnce ${atMostOnce}`, async (t) => {
    const { copy } = await fallBack(t, () => post('/'), atMostOnce);
    assert.ok(copy instanceof StepError && axios.isAxiosError(copy));
    assert.deepEqual([copy.name, copy.status, copy.code], ['AxiosError', 402, 'ERR_BAD_REQUEST']);
    assert.throws(() => copy.response?.status, /AxiosError has no member response.*Catch the error inside/);
  });
}

test("the copy of Stripe's error has its type and its codes", async (t) => {
  const { copy } = await fallBack(t, () => stripe().charges.create({ amount: 900 }));
  assert.deepEqual(
    [copy.name, copy.type, copy.message, copy.statusCode, copy.code, copy.decline_code],
    ['StripeCardError', 'StripeCardError', 'no money', 402, 'card_declined', 'lost_card'],
  );
  for (const member of ['raw', 'headers', 'payment_intent']) assert.throws(() => copy[member], /has no member/);
});

test('the timeout of fetch keeps its class', async (t) => {
  const { copy } = await fallBack(t, () => fetch(`${url}/hang`, { headers, signal: AbortSignal.timeout(1) }));
  assert.ok(copy instanceof DOMException);
  assert.equal(copy.name, 'TimeoutError');
});

test('a broken connection of fetch keeps its class, and the code of its cause', async (t) => {
  const { copy } = await fallBack(t, () => fetch(`${url}/reset`, { headers }));
  assert.ok(copy instanceof TypeError && copy.cause instanceof StepError);
  assert.equal(copy.cause.code, 'UND_ERR_SOCKET');
});

test("only the worker's log has the stack of the original", async (t) => {
  class Declined extends Error {}
  const chargeCard = () => Promise.reject(new Declined('no money'));
  const { copy, logged } = await fallBack(t, chargeCard);
  assert.deepEqual([copy.name, copy.type, copy.cause], ['Declined', 'Declined', undefined]);
  assert.match(logged, /'card' has thrown an error: Declined: no money\n +at chargeCard/);
  assert.doesNotMatch(copy.stack, /chargeCard/);
});

test('an attempt logs 20 originals, and no copy that passes through an outer step', async (t) => {
  const originals: string[] = [];
  captureWarnings(t, originals);
  await scripted({}).run('k', async () => {
    for (let i = 0; i < 30; i++) {
      const outer = currentCall().step('tool', () => currentCall().step('card', (): unknown => post('/')), {
        retry: true,
      });
      await outer.catch((error) => assert.throws(() => error.config, /has no member config/));
    }
  });
  assert.deepEqual([originals.length, originals.filter((line) => line.includes("'card' in 'tool'")).length], [20, 20]);
});

for (const [name, request] of Object.entries<() => unknown>({
  'a broken connection of axios': () => post('/reset'),
  'a timeout of axios': () => post('/hang', { timeout: 1 }),
  "axios's adapter for fetch": () => post('/', { adapter: 'fetch' }),
  "a response of axios that is thrown in the error's place": () =>
    post('/').catch((error) => Promise.reject(error.response)),
  'a configuration of axios as a cause': () =>
    post('/').catch((error) => Promise.reject(new Error('no', { cause: error.config }))),
  "a broken connection of Stripe's client": () => stripe().refunds.create({}),
  "Stripe's error as a cause": () =>
    stripe()
      .charges.create({})
      .catch((cause) => Promise.reject(new Error('no', { cause }))),
  'a thrown response of fetch': async () => Promise.reject(await fetch(url, { headers })),
  'a thrown request of fetch': () => Promise.reject(new Request(url, { headers })),
  'plain members': () =>
    Promise.reject(
      Object.assign(new Error('no'), { request: { headers }, apiKey: secret, url: `${url}?key=${secret}` }),
    ),
})) {
  test(`no API key is stored or logged for ${name}`, async (t) => {
    await fallBack(t, request);
  });
}

test('the copy of an error of JavaScript or Limpet has its class, its message and its members', async () => {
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
    assert.deepEqual([copy, copy?.cause, copy?.errors], [error, error?.cause, error?.errors]);
  }
});

test('a long message is cut, and reading a member that the copy lacks says so', () => {
  const copyOf = (error: unknown): Loose => decodeError(encodeError(error));
  assert.equal(copyOf(new Error('x'.repeat(40_000))).message.length, 32_768);
  for (const [value, enumerable] of [
    [new Date(), true],
    ['x'.repeat(70_000), true],
    [{ status: 402 }, false],
  ] as const) {
    const copy = copyOf(Object.defineProperty(new Error('no'), 'detail', { value, enumerable }));
    assert.throws(() => copy.detail, /has no member detail/);
    assert.equal(Object.assign(copy, { detail: 1 }).detail, 1);
  }
  const response = copyOf(new Response('', { status: 402 }));
  assert.deepEqual([response.type, response.status], ['Response', 402]);
  assert.throws(() => response.ok, /has no member ok/);
});

const circle = new Error('no');
circle.cause = circle;
for (const [name, thrown] of Object.entries({
  undefined,
  'a bigint': 1n,
  'an error that is its own cause': circle,
  'an AggregateError without a list': Object.assign(new AggregateError([], 'invalid'), { errors: { card: 'expired' } }),
  'an error whose message throws': Object.defineProperty(new Error(), 'message', { get: () => assert.fail() }),
})) {
  test(`a step that throws ${name} does not run again after its fallback`, async (t) => {
    await fallBack(t, () => Promise.reject(thrown));
  });
}
