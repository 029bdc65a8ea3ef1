// Tests the client for browsers with a fake node and fake timers. tests/examples/test_tabs.py runs it in Chromium.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { type ConnectOptions, connect, type LimpetError, type WatchOptions } from 'limpet/browser';

const completed = { run_id: 'r1', status: 'COMPLETED', output: 42 };
const running = { run_id: 'r1', status: 'RUNNING' };
const ticketSeconds = 600;

/** Waits until the client has done all that needs no timer. */
const settle = () => new Promise((resolve) => setImmediate(resolve));

/** Exchange is a request of the client, which the test answers. */
class Exchange {
  readonly line: string;
  readonly headers: Headers;
  readonly response: Promise<Response>;
  #respond!: (response: Response) => void;
  #reject!: (error: unknown) => void;
  #stream: ReadableStreamDefaultController<Uint8Array> | undefined;

  constructor(
    url: string,
    readonly init: RequestInit,
  ) {
    this.line = `${init.method} ${url.replace('https://node.test/api/v1/', '')}`;
    this.headers = new Headers(init.headers);
    this.response = new Promise((resolve, reject) => {
      this.#respond = resolve;
      this.#reject = reject;
    });
  }

  /** The number of the request's ticket, from 1. */
  get ticket(): number {
    return Number(this.headers.get('Authorization')?.split('.')[2]);
  }

  get isClosed(): boolean {
    return this.init.signal?.aborted === true;
  }

  answer(body: unknown, status = 200, headers: Record<string, string> = {}): Promise<unknown> {
    this.#respond(new Response(JSON.stringify(body), { status, headers }));
    return settle();
  }

  refuse(status: number, headers: Record<string, string> = {}): Promise<unknown> {
    return this.answer({ errors: [{ description: 'refused' }] }, status, headers);
  }

  /** Sends text as a stream of events, byte by byte. */
  write(...texts: string[]): Promise<unknown> {
    if (!this.#stream) {
      const start = (stream: ReadableStreamDefaultController<Uint8Array>) => {
        this.#stream = stream;
      };
      this.#respond(new Response(new ReadableStream({ start }), { headers: { 'Content-Type': 'text/event-stream' } }));
    }
    for (const byte of new TextEncoder().encode(texts.join(''))) this.#stream?.enqueue(Uint8Array.of(byte));
    return settle();
  }

  /** Ends the stream, or fails the request like a broken network. */
  end(): Promise<unknown> {
    if (this.#stream) this.#stream.close();
    else this.#reject(new TypeError('Failed to fetch'));
    return settle();
  }
}

/** Returns a server-sent event. Messages have no name. */
function sse(name: string, data: unknown, id = ''): string {
  return `${name && `event: ${name}\n`}${id && `id: ${id}\n`}data: ${JSON.stringify(data)}\n\n`;
}

const start = (cursor: string) => sse('start', { cursor }, cursor);

/** Bench has a client, and replaces its network, its backend and its clocks. */
class Bench {
  readonly client;
  /** The requests that the test hasn't taken yet. */
  readonly requests: Exchange[] = [];
  /** What the handlers of `watch` have got. */
  readonly seen: unknown[] = [];
  tickets = 0;
  user = 'ada';
  backend = (ticket: string) => ticket;
  nowMs = 0;

  constructor(
    readonly t: TestContext,
    options?: ConnectOptions,
  ) {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    t.mock.method(Date, 'now', () => this.nowMs);
    t.mock.method(performance, 'now', () => 0);
    t.mock.method(Math, 'random', () => 1); // the longest pauses: 100 ms, 200 ms, and so on
    t.mock.method(globalThis, 'fetch', (url: string, init: RequestInit) => {
      const exchange = new Exchange(url, init);
      this.requests.push(exchange);
      return exchange.response;
    });
    this.client = connect(() => {
      const claims = { url: 'https://node.test', class: 'chat', key: 'a/é', user: this.user };
      const payload = Buffer.from(JSON.stringify({ ...claims, iat: 9000, exp: 9000 + ticketSeconds }));
      return this.backend(`eyJ.${payload.toString('base64url')}.${++this.tickets}`);
    }, options);
  }

  async advance(ms: number): Promise<void> {
    await settle();
    this.nowMs += ms;
    this.t.mock.timers.tick(ms);
    await settle();
  }

  /** Returns the only new request. It must arrive after exactly afterMs. */
  async next(afterMs = 0): Promise<Exchange> {
    if (afterMs) {
      await this.advance(afterMs - 1);
      assert.equal(this.requests.length, 0, 'a request has come too early');
    }
    await this.advance(afterMs && 1);
    const [request, ...others] = this.requests.splice(0);
    assert.ok(request && !others.length, `got ${request ? others.length + 1 : 0} requests, want 1`);
    return request;
  }

  async expectNoRequests(): Promise<void> {
    await this.advance(3_600_000);
    assert.deepEqual(this.requests, []);
  }

  watch(options: WatchOptions = {}) {
    const watcher = this.client.watch({
      onEvent: (event) => this.seen.push(event),
      onReset: () => this.seen.push('reset'),
      onError: (error) => this.seen.push(error),
      ...options,
    });
    this.t.after(watcher.close);
    return watcher;
  }
}

test('a call waits for its result over several requests', async (t) => {
  const b = new Bench(t);
  const result = b.client.call('say', { text: 'hi' });
  const post = await b.next();
  assert.deepEqual([post.line, post.init.body], ['POST call/chat/a%2F%C3%A9/say?wait=30s', '{"text":"hi"}']);
  await post.answer(running, 202);
  const get = await b.next();
  assert.deepEqual([get.line, get.ticket], ['GET calls/r1?wait=30s', 1]);
  await get.answer(completed);
  assert.equal(await result, 42);
});

test('failed calls and refusals are final, and have codes', async (t) => {
  const b = new Bench(t);
  for (const [status, body, want] of [
    [422, { ...running, status: 'FAILED', code: 'full', error: 'no room' }, { code: 'full', message: 'no room' }],
    [422, { ...running, status: 'CANCELLED' }, { code: 'limpet.cancelled', runId: 'r1' }],
    [410, { ...completed, code: 'limpet.not_recorded' }, { code: 'limpet.not_recorded' }],
    [400, {}, { code: 'limpet.bad_request' }],
    [403, { errors: [{ description: 'other key' }] }, { code: 'limpet.forbidden', message: /other key/ }],
    [413, {}, { code: 'limpet.too_large', httpStatus: 413 }],
  ] as const) {
    const failed = assert.rejects(b.client.call('say'), want);
    await (await b.next()).answer(body, status);
    await failed;
  }
  await b.expectNoRequests();
});

test('a call repeats its idempotency key after a network error, a 401, a 429 and a 503', async (t) => {
  const b = new Bench(t);
  const result = b.client.call('say');
  const first = await b.next();
  await first.end();
  const second = await b.next(100);
  await second.refuse(401);
  const third = await b.next(200);
  await third.refuse(429, { 'Retry-After': '3' });
  const fourth = await b.next(3400);
  await fourth.refuse(503);
  const fifth = await b.next(800);
  await fifth.answer(completed);
  assert.equal(await result, 42);
  const all = [first, second, third, fourth, fifth];
  assert.deepEqual(
    all.map((request) => request.ticket),
    [1, 1, 2, 2, 2],
  );
  assert.equal(new Set(all.map((request) => request.headers.get('Idempotency-Key'))).size, 1);

  b.client.call('say');
  assert.notEqual((await b.next()).headers.get('Idempotency-Key'), first.headers.get('Idempotency-Key'));
});

test('a call gives up after retryForMs, and names its run', async (t) => {
  const b = new Bench(t, { retryForMs: 250 });
  const failed = assert.rejects(b.client.call('say'), { code: 'limpet.unavailable', runId: 'r1' });
  await (await b.next()).answer(running, 202);
  await (await b.next()).end();
  await (await b.next(100)).end();
  await failed;
});

test('with retryForMs 0, a call survives the expiry of its ticket, but not the refusal of the new one', async (t) => {
  const b = new Bench(t, { retryForMs: 0 });
  const failed = assert.rejects(b.client.call('say'), { code: 'limpet.no_ticket' });
  await (await b.next()).refuse(401);
  const repeat = await b.next(100);
  assert.equal(repeat.ticket, 2);
  await repeat.refuse(401);
  await failed;
});

test('a call is not repeated once the nodes may have forgotten its idempotency key', async (t) => {
  const b = new Bench(t);
  const failed = assert.rejects(b.client.call('say'), { code: 'limpet.unavailable' });
  const post = await b.next();
  b.nowMs += 300_000; // the computer sleeps
  await post.end();
  await b.advance(100);
  await failed;
  await b.expectNoRequests();
});

test('only two calls hold a connection, and others poll', async (t) => {
  const b = new Bench(t);
  const waits = [];
  for (let n = 0; n < 2; n++) {
    b.client.call('say');
    waits.push((await b.next()).line.split('=')[1]);
  }
  const result = b.client.call('say');
  const third = await b.next();
  assert.deepEqual([...waits, third.line.split('=')[1]], ['30s', '30s', '500ms']);
  await third.answer(running, 202);
  await (await b.next(500)).answer(running, 202);
  await (await b.next(1000)).answer(completed);
  assert.equal(await result, 42);
});

test('a signal ends the wait, and cancel cancels the run', async (t) => {
  const b = new Bench(t);
  const controller = new AbortController();
  const started = b.client.start('say', 1, { signal: controller.signal });
  await (await b.next()).answer(running, 202);
  const call = await started;
  const aborted = assert.rejects(call.result(), { name: 'AbortError' });
  const get = await b.next();
  controller.abort();
  await aborted;
  assert.ok(get.isClosed);

  const cancelled = call.cancel();
  const request = await b.next();
  assert.equal(request.line, 'DELETE calls/r1');
  await request.answer({ ...running, status: 'CANCELLED' });
  await cancelled;
});

test('the text of a call resumes after its last complete event, even with retryForMs 0', async (t) => {
  const b = new Bench(t, { retryForMs: 0 });
  const started = b.client.start('say');
  const post = await b.next();
  assert.match(post.line, /wait=0s$/);
  await post.answer(running, 202);
  const call = await started;
  const chunks: unknown[] = [];
  const read = (async () => {
    for await (const chunk of call) chunks.push(chunk);
  })();
  const first = await b.next();
  await first.write(': comment\n\n', sse('chunk', { text: 'é\u2028😀' }, 'p1'), 'event: chunk\nid: p2\ndata: {"te');
  await first.end();
  const second = await b.next(100);
  assert.equal(second.headers.get('Last-Event-ID'), 'p1');
  await second.write(
    sse('attempt', {}, 'p2'),
    sse('chunk', { value: [1], missing: 2 }, 'p3'),
    sse('result', completed),
  );
  await read;
  assert.deepEqual(chunks, [
    { text: 'é\u2028😀', restart: false },
    { text: '', restart: true },
    { text: '', restart: false, value: [1], missing: 2 },
  ]);
  assert.equal(await call.result(), 42);
});

test('a page lists its unfinished calls, and attaches to the latest attempt of one', async (t) => {
  const b = new Bench(t);
  const listing = b.client.calls();
  const sent = { ...running, method: 'say', user: 'ada', created_at: '2027-01-05T10:00:00Z' };
  await (await b.next()).answer({ calls: [sent], next: 'a+b' });
  await (await b.next()).refuse(503);
  const last = await b.next(100);
  assert.equal(last.line, 'GET calls/chat/a%2F%C3%A9?after=a%2Bb');
  await last.answer({ calls: [{ ...sent, run_id: 'r2', status: 'QUEUED' }] });
  const call = { runId: 'r1', method: 'say', isRunning: true, user: 'ada', created: new Date(sent.created_at) };
  assert.deepEqual(await listing, [call, { ...call, runId: 'r2', isRunning: false }]);

  await assert.rejects(b.client.attach('../watch'), TypeError);
  const refused = assert.rejects(b.client.attach('r9'), { code: 'limpet.not_found', runId: 'r9' });
  await (await b.next()).refuse(404);
  await refused;
  const attaching = b.client.attach('r1', { latestAttempt: true });
  await (await b.next()).answer(running, 202);
  const chunks: unknown[] = [];
  const read = (async () => {
    for await (const chunk of await attaching) chunks.push(chunk);
  })();
  const first = await b.next();
  await first.write(sse('chunk', { text: 'a' }, 'p1'), sse('dropped', { task: 'say' }, 'p2'));
  await first.end();
  const second = await b.next(100);
  assert.deepEqual([second.line, second.headers.get('Last-Event-ID')], ['GET calls/r1?attempt=latest', 'p2']);
  await second.write(sse('result', completed));
  await read;
  assert.deepEqual(chunks, [
    { text: 'a', restart: false },
    { text: '', restart: false, dropped: true },
  ]);
});

test('a watcher learns that text was dropped, until the next attempt', async (t) => {
  const b = new Bench(t);
  const seen: unknown[] = [];
  b.watch({ onCall: ({ dropped }) => seen.push(dropped) });
  const call = { run_id: 'r1', method: 'say' };
  await (await b.next()).write(start('c1'), sse('call', call), sse('dropped', call), sse('call', call));
  assert.deepEqual(seen, [undefined, true, undefined]);
});

test('calls share a ticket, which is renewed after two thirds of its life', async (t) => {
  const b = new Bench(t);
  const ticketsOfTwoCalls = async () => {
    const results = [b.client.call('say'), b.client.call('say')];
    await b.advance(0);
    const requests = b.requests.splice(0);
    await Promise.all([...requests.map((request) => request.answer(completed)), ...results]);
    return requests.map((request) => request.ticket);
  };
  assert.deepEqual(await ticketsOfTwoCalls(), [1, 1]);
  await b.advance(399_999);
  assert.deepEqual(await ticketsOfTwoCalls(), [1, 1]);
  await b.advance(1);
  assert.deepEqual(await ticketsOfTwoCalls(), [2, 2]);

  b.user = 'bob';
  await b.advance(400_000);
  await assert.rejects(b.client.call('say'), { code: 'limpet.ticket_changed' });
});

test('an answer of the backend that is not a ticket is reported without the token', async (t) => {
  const b = new Bench(t, { retryForMs: 0 });
  b.backend = (ticket) => JSON.stringify({ ticket });
  await assert.rejects(
    b.client.call('say'),
    (error: LimpetError) => error.code === 'limpet.no_ticket' && !error.message.includes('eyJ'),
  );
});

test('a watcher resumes after its cursor: with a new ticket, after a 429, and after silence', async (t) => {
  const b = new Bench(t);
  const statuses: unknown[] = [];
  const watcher = b.watch({ onStatus: (problem) => statuses.push((problem as LimpetError | undefined)?.code) });
  const first = await b.next();
  await first.write(start('c.0'), sse('', 'one', 'c.1'));
  await watcher.ready;
  for (let seconds = 0; seconds < ticketSeconds; seconds += 15) {
    await b.advance(15_000);
    await first.write(':\n\n');
  }
  await first.end();
  const second = await b.next(100);
  assert.deepEqual([second.line, second.ticket], ['GET watch/chat/a%2F%C3%A9?after=c.1', 2]);
  await second.refuse(429, { 'Retry-After': '1' });
  const third = await b.next(1200);
  await third.write(start('c.1'), sse('', null, 'c.2'));
  await b.advance(45_000);
  assert.ok(third.isClosed);
  assert.match((await b.next(100)).line, /after=c\.2$/);
  assert.deepEqual(b.seen, ['one', null]);
  assert.deepEqual(statuses, [undefined, 'limpet.rate_limited', undefined]);
});

test('a watcher loads at the start, after a failed load, and after a reset', async (t) => {
  const b = new Bench(t);
  t.mock.method(console, 'warn', () => {});
  const cursors = [undefined, 'c.5', 'd.1'];
  b.watch({ load: () => cursors.shift() ?? Promise.reject(new Error('offline')) });
  const first = await b.next(100);
  assert.match(first.line, /after=c\.5$/);
  await first.write(start('c.5'), sse('', 6, 'c.6'), sse('reset', {}, 'd.0'), sse('', 'in the loaded state', 'd.1'));
  assert.ok(first.isClosed);
  const second = await b.next(200);
  assert.match(second.line, /after=d\.1$/);
  await second.write(start('d.1'), sse('', 2, 'd.2'));
  assert.deepEqual(b.seen, [6, 'reset', 2]);
});

test('a watcher waits for the first worker of its class', async (t) => {
  const b = new Bench(t);
  t.mock.method(console, 'warn', () => {});
  const statuses: unknown[] = [];
  b.watch({
    load: () => b.client.call('show'),
    onStatus: (problem) => statuses.push((problem as LimpetError | undefined)?.code),
  });
  await (await b.next()).refuse(404);
  await (await b.next(100)).answer({ ...completed, output: 'c.0' });
  await (await b.next()).refuse(404);
  await (await b.next(200)).write(start('c.0'), sse('', 'one', 'c.1'));
  assert.deepEqual(b.seen, ['one']);
  assert.deepEqual(statuses, ['limpet.not_found', 'limpet.not_found', undefined]);
});

test('a watcher shows the text of running calls, anew for each attempt and connection', async (t) => {
  const b = new Bench(t);
  b.watch({ onCall: ({ status, text }) => b.seen.push(`${status}:${text}`) });
  const run = { run_id: 'r1', method: 'say' };
  const [call, chunk] = [sse('call', run), (text: string) => sse('chunk', { ...run, text })];
  const first = await b.next();
  assert.match(first.line, /text=true$/);
  await first.write(start('c.0'), call, chunk('a'), chunk('b'), call, chunk('c'));
  await first.end();
  assert.deepEqual(b.seen.splice(0), ['RUNNING:', 'RUNNING:a', 'RUNNING:ab', 'RUNNING:', 'RUNNING:c']);
  await (await b.next(100)).write(start('c.0'), call, chunk('c'), sse('end', { ...run, status: 'COMPLETED' }));
  assert.deepEqual(b.seen, [':c', 'RUNNING:', 'RUNNING:c', 'COMPLETED:c']);
});

test('a watcher can get calls without their text', async (t) => {
  const b = new Bench(t);
  b.watch({ onCall: ({ status }) => b.seen.push(status), withText: false });
  const first = await b.next();
  assert.doesNotMatch(first.line, /text=/);
  await first.write(start('c.0'), sse('call', { run_id: 'r1', method: 'say' }));
  assert.equal(b.seen.at(-1), 'RUNNING');
});

test('a hidden page leaves its connection, and resumes when it is shown', async (t) => {
  const page = Object.assign(new EventTarget(), { hidden: false });
  const setHidden = (hidden: boolean) => Object.assign(page, { hidden }).dispatchEvent(new Event('visibilitychange'));
  Object.assign(globalThis, { document: page });
  t.after(() => Reflect.deleteProperty(globalThis, 'document'));
  const b = new Bench(t);
  b.watch();
  const first = await b.next();
  await first.write(start('c.3'));
  setHidden(true);
  assert.ok(first.isClosed);
  await b.expectNoRequests();
  setHidden(false);
  assert.match((await b.next()).line, /after=c\.3$/);
});

test('no handler runs after close', async (t) => {
  const b = new Bench(t);
  const watcher = b.watch({
    onEvent(event) {
      b.seen.push(event);
      watcher.close();
    },
  });
  const request = await b.next();
  await request.write(start('c.0'), sse('', 1, 'c.1'), sse('', 2, 'c.2'));
  await b.expectNoRequests();
  assert.deepEqual([b.seen, request.isClosed], [[1], true]);
});

test("a refusal or a handler's exception ends a watcher", async (t) => {
  const b = new Bench(t);
  const refused = b.watch();
  await (await b.next()).refuse(403);
  await assert.rejects(refused.ready, { code: 'limpet.forbidden' });
  assert.equal(b.seen.splice(0).length, 1);

  const mistake = new Error('a mistake in the page');
  b.watch({ onEvent: () => Promise.reject(mistake) });
  const request = await b.next();
  await request.write(start('c.0'), sse('', 1, 'c.1'));
  await b.expectNoRequests();
  assert.deepEqual([b.seen, request.isClosed], [[mistake], true]);
});

test('wrong arguments are refused before any request', async (t) => {
  const b = new Bench(t);
  // @ts-expect-error
  assert.throws(() => connect('a ticket'), TypeError);
  assert.throws(() => connect(() => '', { retryForMs: 240_001 }), /retryForMs/);
  // @ts-expect-error
  assert.throws(() => b.client.watch({ onEvents() {} }), /onEvents/);
  assert.throws(() => b.client.watch({ load: () => 'c.1', after: 'c.1' }), TypeError);
  await assert.rejects(b.client.call('..'), TypeError);
  await assert.rejects(
    b.client.call('say', () => {}),
    TypeError,
  );
  await assert.rejects(b.client.call('say', 1, { idempotencyKey: '' }), /idempotencyKey/);
  await b.expectNoRequests();
});

test('the third failure in a row explains itself in the console, once', async (t) => {
  const b = new Bench(t);
  const warn = t.mock.method(console, 'warn', () => {});
  b.watch({});
  const counts = [];
  for (const pauseMs of [0, 100, 200, 400]) {
    await (await b.next(pauseMs)).end();
    counts.push(warn.mock.callCount());
  }
  assert.deepEqual(counts, [0, 0, 1, 1]);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /browser-origins/);
});

const waiting = { run_id: 'r1', status: 'QUEUED', waits_for_worker: true };
const recordStatus = (b: Bench) => (problem: Error | undefined) => b.seen.push((problem as LimpetError)?.code);

test('onStatus reports that load waits for a worker, and undefined only once the watcher has connected', async (t) => {
  const b = new Bench(t);
  b.watch({ load: () => b.client.call('show'), onStatus: recordStatus(b) });
  const post = await b.next();
  assert.match(post.line, /show\?wait=1s$/);
  await post.answer(waiting, 202);
  const result = await b.next();
  await (await b.next(2000)).answer(waiting, 202);
  const lateCheck = await b.next(2000);
  await result.answer({ ...completed, output: 'c.1' });
  await lateCheck.answer(waiting, 202);
  assert.deepEqual(b.seen, ['limpet.no_worker']);
  await (await b.next()).write(start('c.1'));
  assert.deepEqual(b.seen, ['limpet.no_worker', undefined]);
});

test('onStatus reports each wait for a worker once, also for a call that nobody awaits', async (t) => {
  const b = new Bench(t);
  const watcher = b.watch({ onStatus: recordStatus(b) });
  await (await b.next()).write(start('c.1'));
  const other = { ...running, run_id: 'r2' };
  for (const run of [waiting, other]) {
    void b.client.start('say');
    await (await b.next()).answer(run, 202);
  }
  assert.deepEqual(b.seen.splice(0), [undefined]);
  for (const [run, want] of [
    [other, []],
    [waiting, ['limpet.no_worker']],
    [waiting, []],
    [running, [undefined]],
    [{ ...other, status: 'COMPLETED' }, []],
    [{ ...running, status: 'QUEUED' }, []],
    [waiting, ['limpet.no_worker']],
  ] as const) {
    const check = await b.next(2000);
    await check.answer(run);
    assert.deepEqual([check.line, b.seen.splice(0)], [`GET calls/${run.run_id}?wait=0s`, want]);
  }
  await (await b.next(2000)).refuse(503);
  await b.next(2000);
  watcher.close();
  await b.expectNoRequests();
  assert.deepEqual(b.seen, []);
});

test('an exception of onStatus ends its watcher, but not the waiting call', async (t) => {
  const b = new Bench(t);
  const mistake = new Error('a mistake');
  b.watch({ onStatus: (problem) => problem && assert.fail(mistake) });
  await (await b.next()).write(start('c.1'));
  const result = b.client.call('say');
  await (await b.next()).answer(waiting, 202);
  const get = await b.next();
  await (await b.next(2000)).answer(waiting, 202);
  await get.answer(completed);
  assert.deepEqual([await result, b.seen], [42, [mistake]]);
  await b.expectNoRequests();
});

test('a page can still encode binary data itself', async (t) => {
  const b = new Bench(t);
  void b.client.start('say', [{ '$limpet.bytes': 'AP8=' }]);
  assert.equal((await b.next()).init.body, '[{"$limpet.bytes":"AP8="}]');
});
