// These tests play the node, so that they decide what a watcher or caller receives, and when its stream breaks.
import assert from 'node:assert/strict';
import { on, once } from 'node:events';
import { createServer, type Http2Session, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { type TestContext, test } from 'node:test';
import { App, Stored, type WatchOptions } from 'limpet';
import { readVariables } from '../dist/base/settings.js';
import { Target } from '../dist/cluster/target.js';
import { itemKinds } from '../dist/watch.js';
import { type Name, withPrefix } from '../dist/wire/connection.js';
import { methods, type WatchItem, type WatchKeyRequest } from '../dist/wire/generated.js';
import { decode, encode } from '../dist/wire/protobuf.js';
import { take, takeValues, waitFor } from './support.mjs';

const codes = { ok: 0, invalid: 3, notFound: 5, denied: 7, exhausted: 8, unfit: 9, unimplemented: 12, unavailable: 14 };

const played: Name[] = [
  'WatchKey',
  'CreateTicket',
  'ListStates',
  'GetCall',
  'SubscribeToWorkflowRuns',
  'SubscribeToWorkflowEvents',
];
const runId = '00000000-0000-0000-0000-000000000001';

const start = (index: number) => ({ kind: itemKinds.start, cursor: `c.${index}` });
const event = (index: number, value = String(index)) => ({ kind: itemKinds.event, cursor: `c.${index}`, value });

/** MockCall is the node's side of a gRPC call. */
class MockCall {
  readonly closed: Promise<unknown>;

  constructor(
    readonly stream: ServerHttp2Stream,
    readonly request: WatchKeyRequest,
  ) {
    this.closed = new Promise((resolve) => stream.once('close', resolve));
    stream.respond({ ':status': 200 }, { waitForTrailers: true });
  }

  /** send resolves when the response has left, which flow control can delay. */
  send(...items: Partial<WatchItem>[]): Promise<unknown> {
    return new Promise((resolve) => this.stream.write(withPrefix(encode('WatchKeyResponse', { items })), resolve));
  }

  /** reply sends responses of another method than WatchKey. */
  reply(name: Name, ...responses: object[]): void {
    for (const response of responses) this.stream.write(withPrefix(encode(methods[name][2], response)));
  }

  end(code: number): void {
    this.stream.once('wantTrailers', () => this.stream.sendTrailers({ 'grpc-status': code, 'grpc-message': 'no' }));
    this.stream.end();
  }

  /** roundTrip resolves when the library has read all that has left. */
  roundTrip(): Promise<unknown> {
    return new Promise((resolve) => this.stream.session?.ping(resolve));
  }
}

async function setUp(t: TestContext) {
  const server = createServer({ maxSessionMemory: 100 });
  const sessions: Http2Session[] = [];
  server.on('session', (session) => sessions.push(session.on('error', () => {})));
  server.on('stream', async (stream, { ':path': path }) => {
    stream.on('error', () => {});
    const method = played.map((name) => methods[name]).find(([known]) => known === path);
    if (!method) return stream.respond({ ':status': 404 }, { endStream: true });
    const data: Buffer = await new Promise((resolve) => stream.once('data', resolve)); // all requests are small
    server.emit('call', new MockCall(stream, decode(method[1], data.subarray(5))));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const calls = on(server, 'call');
  const nextCall = async (): Promise<MockCall> => (await calls.next()).value[0];

  class Room extends Stored<object> {
    sayHello() {}
  }
  const app = new App();
  const settings = readVariables({
    LIMPET_TOKEN: 'e30.e30.c2ln',
    LIMPET_ADDR: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    HATCHET_CLIENT_NAMESPACE: 'ns',
    HATCHET_CLIENT_LOG_LEVEL: 'OFF',
  });
  Object.assign(app, { target: new Target({ settings }) });
  const rooms = app.stateful(Room, { state: {} });
  const open = async (options?: WatchOptions) => {
    const opening = rooms.watch('k', options);
    const call = await nextCall();
    void call.send(start(0));
    const updates = await opening;
    t.after(() => updates.close());
    return { updates, call };
  };
  const attach = async (options: { signal?: AbortSignal } = {}) => {
    const attaching = rooms.key('k', options).sayHello.attach(runId);
    (await nextCall()).reply('GetCall', { workflow: 'ns_room.sayhello', key: 'k' });
    return attaching;
  };
  t.after(() => {
    for (const session of sessions) session.destroy();
    server.close();
  });
  return { server, rooms, nextCall, open, attach };
}

/** fakeLongTimers returns a function that moves the clock of new timers with 40 s or more. Shorter timers stay real. */
function fakeLongTimers(t: TestContext): (ms: number) => void {
  const { setTimeout, clearTimeout } = globalThis;
  const timers = new Map<unknown, { dueMs: number; fire(): void }>();
  let nowMs = 0;
  t.mock.method(globalThis, 'setTimeout', (fire: () => void, ms: number, ...args: []) => {
    if (!(ms >= 40_000)) return setTimeout(fire, ms, ...args);
    const timer = {
      unref: (): unknown => timer,
      refresh: (): unknown => timers.set(timer, { dueMs: nowMs + ms, fire }),
    };
    timer.refresh();
    return timer;
  });
  t.mock.method(globalThis, 'clearTimeout', (timer: NodeJS.Timeout) => timers.delete(timer) || clearTimeout(timer));
  return (ms) => {
    nowMs += ms;
    for (const [timer, { dueMs, fire }] of [...timers]) if (dueMs <= nowMs && timers.delete(timer)) fire();
  };
}

/** errorAfterOutage skips time until work fails, and checks that this has taken two minutes. */
async function errorAfterOutage(t: TestContext, work: Promise<unknown>, beganMs: number): Promise<unknown> {
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, 'now', () => now() + skippedMs);
  let failure: unknown;
  work.catch((error) => {
    failure = error;
  });
  await waitFor('the error', () => {
    if (!failure) skippedMs += 15_000;
    return failure;
  });
  assert.ok(performance.now() - beganMs >= 120_000);
  return failure;
}

test('a watcher continues after its last cursor, however its stream breaks', async (t) => {
  const { nextCall, open } = await setUp(t);
  let { updates, call } = await open();
  assert.deepEqual(call.request, { space: 'ns_room', key: 'k', after: '', withCalls: false, withDrops: false });
  const breaks: ((call: MockCall) => void)[] = [
    (call) => call.end(codes.unavailable),
    (call) => call.end(codes.ok),
    (call) => call.end(codes.exhausted),
    ({ stream }) => stream.destroy(new Error('a proxy resets the stream')),
    ({ stream }) => stream.session?.goaway(),
    ({ stream }) => stream.session?.destroy(),
  ];
  for (const [index, breakStream] of breaks.entries()) {
    breakStream(call);
    call = await nextCall();
    assert.equal(call.request.after, `c.${index}`);
    void call.send(start(index), event(index + 1));
    assert.deepEqual(await take(updates, 1), [{ kind: 'event', value: index + 1, cursor: `c.${index + 1}` }]);
  }
  void call.send({ kind: itemKinds.reset, cursor: 'd.9' }, { kind: 99 });
  call.end(codes.unavailable);
  call = await nextCall();
  assert.equal(call.request.after, 'd.9');
  void call.send(start(9), event(10));
  assert.deepEqual(await takeValues(updates, 2), ['<reset>', 10]);
});

test('a reconnect ends the open calls without a status', async (t) => {
  const { nextCall, open } = await setUp(t);
  const { updates, call } = await open({ after: 'c.0', calls: true });
  const item = (kind: keyof typeof itemKinds, runId: string) => ({ kind: itemKinds[kind], runId, method: 'm' });
  const chunk = { ...item('chunk', 'b'), text: 'x', missing: 2 };
  void call.send(item('call', 'a'), { ...item('end', 'a'), status: 'FAILED' }, item('call', 'b'), chunk);
  call.end(codes.unavailable);
  const second = await nextCall();
  assert.deepEqual(second.request, { space: 'ns_room', key: 'k', after: 'c.0', withCalls: true, withDrops: true });
  void second.send(start(0), item('call', 'b'));
  assert.deepEqual((await take(updates, 6)).slice(1), [
    { kind: 'end', runId: 'a', method: 'm', status: 'FAILED' },
    { kind: 'call', runId: 'b', method: 'm' },
    { kind: 'chunk', runId: 'b', method: 'm', text: 'x', missing: 2 },
    { kind: 'end', runId: 'b', method: 'm', status: '' },
    { kind: 'call', runId: 'b', method: 'm' },
  ]);
});

test('each reconnect ends only the calls that are open then', async (t) => {
  const { nextCall, open } = await setUp(t);
  const items = (kind: 'call' | 'end', runIds: string, status = '') =>
    [...runIds].map((runId) => ({ kind: itemKinds[kind], runId, method: `of-${runId}`, status }));
  let { updates, call } = await open({ calls: true });
  const streams: [items: Partial<WatchItem>[], want: string, after: string][] = [
    [items('call', 'abac'), 'call a,call b,call a,call c', 'c.0'],
    [[], '', 'c.0'],
    [
      [start(0), ...items('call', 'bc'), event(1), event(2), ...items('end', 'c', 'FAILED')],
      'end a,end b,end c,call b,call c,event,event,end c FAILED',
      'c.2',
    ],
    [[start(2), { kind: itemKinds.reset, cursor: 'c.7' }], 'end b,reset', 'c.7'],
    [[start(8), ...items('call', 'd')], 'call d', 'c.8'],
    [[start(8), event(9)], 'end d,event', 'c.9'],
  ];
  for (const [sent, want, after] of streams) {
    if (sent.length > 0) void call.send(...sent);
    const got = (await take(updates, want ? want.split(',').length : 0)).map((update) => {
      if (!('runId' in update)) return update.kind;
      assert.equal(update.method, `of-${update.runId}`);
      return `${update.kind} ${update.runId} ${'status' in update ? update.status : ''}`.trim();
    });
    assert.equal(got.join(), want);
    call.end(after === 'c.0' ? codes.exhausted : codes.unavailable);
    call = await nextCall();
    assert.deepEqual(call.request, { space: 'ns_room', key: 'k', after, withCalls: true, withDrops: true });
  }
});

test('short outages of a watcher do not add up', async (t) => {
  const { server, open } = await setUp(t);
  const { updates, call } = await open();
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, 'now', () => now() + skippedMs);
  server.on('call', (call: MockCall) => {
    const index = Number(call.request.after.slice(2));
    skippedMs += 15_000;
    void call.send(start(index), event(index + 1));
    call.end(codes.exhausted);
  });
  call.end(codes.exhausted);
  assert.deepEqual(await takeValues(updates, 10), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
});

test('a stream is replaced after 45 s without a response, and an empty response counts', async (t) => {
  const { nextCall, open } = await setUp(t);
  const advance = fakeLongTimers(t);
  const { updates, call } = await open();
  advance(44_999);
  await call.send();
  await call.roundTrip();
  advance(44_999);
  void call.send(event(1));
  assert.deepEqual(await takeValues(updates, 1), [1]);
  advance(45_000);
  await call.closed;
  assert.equal((await nextCall()).request.after, 'c.1');
});

test('a refusal rejects watch, or follows the unread updates', async (t) => {
  const { rooms, nextCall, open } = await setUp(t);
  for (const [code, status, message] of [
    [codes.notFound, 404, /^can't watch Room: NOT_FOUND: no$/],
    [codes.invalid, 400, /INVALID_ARGUMENT/],
    [codes.unimplemented, 501, /level 11.*upgrade the nodes first/],
  ] as const) {
    void nextCall().then((call) => call.end(code));
    await assert.rejects(rooms.watch('k'), { name: 'ClusterError', status, message });
  }
  const { updates, call } = await open();
  void call.send(event(1));
  call.end(codes.denied);
  await call.closed;
  assert.deepEqual(await takeValues(updates, 1), [1]);
  await assert.rejects(updates.next(), { name: 'ClusterError', status: 403 });
  assert.equal((await updates.next()).done, true);
});

test('a limit refuses a new watcher at once, and an open one after two minutes', async (t) => {
  const { server, rooms, open } = await setUp(t);
  const beganMs = performance.now();
  const { updates, call } = await open();
  server.on('call', (call: MockCall) => call.end(codes.exhausted));
  await assert.rejects(rooms.watch('k'), { name: 'ClusterError', status: 429 });
  call.end(codes.unavailable);
  const error = await errorAfterOutage(t, updates.next(), beganMs);
  assert.equal((error as { status?: number }).status, 429);
});

test('a watcher gives up when no node has answered for two minutes', async (t) => {
  const { server, open } = await setUp(t);
  const beganMs = performance.now();
  const { updates, call } = await open();
  server.on('connection', (socket) => socket.destroy());
  call.stream.session?.destroy();
  assert.match(String(await errorAfterOutage(t, updates.next(), beganMs)), /^ClusterError: .*no node has answered/);
});

test('a slow reader stops only its own stream, is not taken for silence, and loses nothing', async (t) => {
  const { open } = await setUp(t);
  const advance = fakeLongTimers(t);
  const [slow, other] = [await open(), await open()];
  const [count, value] = [100, JSON.stringify('x'.repeat(250 << 10))];
  let sent = 0;
  const sending = (async () => {
    for (; sent < count; sent++) await slow.call.send(event(sent + 1, value));
  })();
  await waitFor('a full window', async () => {
    const before = sent;
    for (let trip = 0; trip < 3; trip++) await other.call.roundTrip();
    return sent === before && sent > 60;
  });
  assert.ok(sent < 75, `${sent} events exceed the window of 16 MiB and the buffer of 1 MiB`);
  void other.call.send(event(1));
  assert.deepEqual(await takeValues(other.updates, 1), [1]);
  other.updates.close();
  await other.call.closed;
  advance(600_000);
  const cursors = (await take(slow.updates, count)).map((update) => update.kind === 'event' && update.cursor);
  assert.deepEqual(
    cursors,
    Array.from({ length: count }, (_, i) => `c.${i + 1}`),
  );
  await sending;
});

test('a slow reader whose connection ends continues after the last event that it has kept', async (t) => {
  const { nextCall, open } = await setUp(t);
  const { updates, call } = await open();
  const large = 'x'.repeat(1 << 20);
  await call.send(event(1, JSON.stringify(large)));
  await call.roundTrip();
  await call.send(event(2));
  await call.roundTrip();
  call.stream.session?.destroy();
  const second = nextCall();
  await call.closed;
  assert.deepEqual(await takeValues(updates, 1), [large]);
  // The library may read the second event before it notices the end of the connection.
  void second.then((call) =>
    call.send(...(call.request.after === 'c.1' ? [start(1), event(2)] : [start(2)]), event(3)),
  );
  assert.deepEqual(await takeValues(updates, 2), [2, 3]);
});

test('a signal closes the stream, and its reason replaces the unread updates', async (t) => {
  const { rooms, nextCall, open } = await setUp(t);
  const reason = new Error('enough');
  const isReason = (error: unknown) => error === reason;
  await assert.rejects(rooms.watch('k', { signal: AbortSignal.abort(reason) }), isReason);

  const early = new AbortController();
  const opening = rooms.watch('k', { signal: early.signal });
  const unanswered = await nextCall();
  early.abort(reason);
  await assert.rejects(opening, isReason);
  await unanswered.closed;

  const late = new AbortController();
  const { updates, call } = await open({ signal: late.signal });
  void call.send(event(1), event(2));
  await take(updates, 1);
  late.abort(reason);
  await assert.rejects(updates.next(), isReason);
  await call.closed;
});

test('close, the end of a loop and an unreadable event close the stream', async (t) => {
  const { open } = await setUp(t);
  const [closed, left, paused, unreadable] = [await open(), await open(), await open(), await open()];
  const waiting = closed.updates.next();
  closed.updates.close();
  assert.equal((await waiting).done, true);

  void left.call.send(event(1), event(2));
  for await (const _ of left.updates) break;
  assert.equal((await left.updates.next()).done, true);

  for (const index of [1, 2]) await paused.call.send(event(index, JSON.stringify('x'.repeat(1 << 20))));
  await paused.call.roundTrip();
  paused.updates.close();

  void unreadable.call.send(event(1, '12345678901234567891'));
  await assert.rejects(unreadable.updates.next(), { name: 'TypeError', message: /cursor c\.1/ });
  await Promise.all([closed, left, paused, unreadable].map(({ call }) => call.closed));
});

test('createTicket sends its options, and reports a refusal', async (t) => {
  const { rooms, nextCall } = await setUp(t);
  const common = { user: 'ada', requestsPerSecond: 5, maxArgumentBytes: 100, ports: [] };
  const creating = rooms.createTicket('k', { ...common, methods: ['sayHello', 'sayHello'], ttl: '1h' });
  const call = await nextCall();
  const converted = { space: 'ns_room', key: 'k', methods: ['sayhello'], watch: false, ttlMs: 3_600_000 };
  assert.deepEqual(call.request, { ...common, ...converted });
  call.stream.write(withPrefix(encode('CreateTicketResponse', { ticket: 'a.b.c' })));
  assert.equal(await creating, 'a.b.c');
  void nextCall().then((call) => call.end(codes.unfit));
  await assert.rejects(rooms.createTicket('k', { user: 'ada', watch: true }), { name: 'ClusterError', status: 409 });
});

test('listKeys goes on after a short page', async (t) => {
  const { rooms, nextCall } = await setUp(t);
  type Page = [after: string, limit: number, keys: string, next: string];
  const page = (...fields: Page) => fields;
  for (const pages of [
    [page('0', 5, 'abcde', 'e')],
    [page('0', 5, 'ab', '')],
    [page('0', 5, 'ab', 'b'), page('b', 3, 'cde', 'e')],
    [page('0', 5, 'a', 'a'), page('a', 4, 'bc', 'c'), page('c', 2, 'd', '')],
    [page('0', 5, 'a', 'a'), page('a', 4, 'bcd', 'd'), page('d', 1, 'e', 'e')],
  ]) {
    const listing = rooms.listKeys({ prefix: 'p', after: '0', limit: 5 });
    for (const [after, limit, keys, next] of pages) {
      const call = await Promise.race([nextCall(), listing.then((keys) => assert.fail(`the list ends with ${keys}`))]);
      assert.deepEqual(call.request, { ...call.request, space: 'ns_room', prefix: 'p', after, limit });
      call.reply('ListStates', { keys: [...keys].map((key) => ({ key })), next });
    }
    assert.deepEqual(await listing, [...pages.map(([, , keys]) => keys).join('')]);
  }
});

test('a completed call without a result is recognized after failed tries', async (t) => {
  const { server, attach } = await setUp(t);
  const call = await attach();
  let failedTries = 0;
  server.on('call', (asked: MockCall) => {
    if ('workflowRunId' in asked.request) {
      asked.reply('SubscribeToWorkflowRuns', { workflowRunId: runId, results: [{ error: 'gone' }] });
    } else if (++failedTries <= 2) asked.end(codes.unavailable);
    else asked.reply('GetCall', { status: 'COMPLETED', code: 'limpet.not_recorded', error: 'gone' });
  });
  await assert.rejects(call.result(), { status: 'COMPLETED', code: 'limpet.not_recorded', hasCompleted: true });
});

test('a signal ends the wait for the cause of a failure with its own reason', async (t) => {
  const { server, attach } = await setUp(t);
  const [stop, reason] = [new AbortController(), new Error('the user has left')];
  const call = await attach({ signal: stop.signal });
  server.on('call', (asked: MockCall) => {
    if ('workflowRunId' in asked.request) {
      asked.reply('SubscribeToWorkflowRuns', { workflowRunId: runId, results: [{ error: 'gone' }] });
    } else {
      stop.abort(reason);
      asked.reply('GetCall', { status: 'FAILED', code: 'late', error: 'gone' });
    }
  });
  await assert.rejects(call.result(), reason);
});

/** chunks returns an event for each character. A dot stands for a lost chunk. */
function chunks(retryCount: number, ...texts: string[]): object[] {
  const events = texts.flatMap((text, limpetTextAttempt) =>
    [...text].map((eventPayload, eventIndex) => ({ eventPayload, eventIndex, limpetTextAttempt })),
  );
  return events.filter(({ eventPayload }) => eventPayload !== '.').map((one) => ({ ...one, eventType: 6, retryCount }));
}

for (const [second, third, want] of [
  [chunks(0, 'abc'), chunks(0, 'abcd'), 'abcd'],
  [chunks(0, 'a'), chunks(0, 'abc'), 'abc'],
  [chunks(0, 'ab.d'), chunks(0, 'ab.d..g'), 'ab.d..g'],
  [chunks(1, 'ab', 'x'), chunks(1, 'ab', 'xy'), 'ab|xy'],
  [chunks(1, 'ab', 'x'), chunks(2, 'ab', 'xy', '.z'), 'ab|x|.z'],
] as const) {
  test(`the text ${want} arrives once after two reconnects`, async (t) => {
    const { server, attach } = await setUp(t);
    const call = await attach();
    const streams = [chunks(0, 'ab'), second, [...third, { hangup: true }]];
    server.on('call', (asked: MockCall) => {
      const events = streams.shift();
      if (!events) return asked.reply('SubscribeToWorkflowRuns', { workflowRunId: runId, results: [{ output: '{}' }] });
      asked.reply('SubscribeToWorkflowEvents', ...events);
      asked.end(streams.length > 0 ? codes.unavailable : codes.ok);
    });
    let got = '';
    for await (const { restart, missing = 0, text } of call) got += restart ? '|' : '.'.repeat(missing) + text;
    assert.equal(got, want);
  });
}

test('text without its attempt causes an error that names the needed level', async (t) => {
  const { server, attach } = await setUp(t);
  const call = await attach();
  server.on('call', (asked: MockCall) => asked.reply('SubscribeToWorkflowEvents', { eventType: 6, eventPayload: 'a' }));
  await assert.rejects(call[Symbol.asyncIterator]().next(), /level 11.*upgrade the nodes first/);
});
