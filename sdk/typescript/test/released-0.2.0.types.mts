// The types that release 0.2.0 has added. Every later release must compile with this file, so never change it. Nothing
// runs it. Methods are written as properties, because the compiler then checks their parameters strictly.
import type * as limpet from 'limpet';
import type * as browser from 'limpet/browser';
import type * as testing from 'limpet/testing';

/** Offers compiles if a value of the library can be used like the released one. It may have more members. */
type Offers<Now extends Released, Released> = Now;

/** Accepts compiles if the library still has each released option, and accepts its values. New options must be optional. */
type Accepts<Now, Released extends Now & Record<Exclude<keyof Released, keyof Now>, never>> = Released;

interface Memory {
  lines: string[];
}

interface Room extends limpet.Stored<Memory> {
  say(text: string): Promise<number>;
  draw(picture: Uint8Array): { picture: Buffer };
}

interface Shell extends limpet.Stateful {
  run(): string;
  // Only stored classes reserve this name.
  publish(): string;
}

type MethodName = 'say' | 'draw';

interface MethodOptions {
  backoff?: string;
  startTimeout?: string;
  shared?: boolean;
  atMostOnce?: boolean;
}

interface ClassOptions {
  evict?: boolean;
  onStop?: 'hand_over' | 'keep_until_idle';
  version?: number;
  fenced?: boolean;
  record?: boolean;
}

interface StoredClassOptions extends ClassOptions {
  state?: Memory | limpet.Schema<Memory>;
  keep?: string;
  methods?: { say?: MethodOptions };
}

interface CallOptions {
  idempotencyKey?: string;
}

interface ListOptions {
  prefix?: string | undefined;
  after?: string | undefined;
  limit?: number | undefined;
}

interface WatchOptions {
  after?: string | undefined;
  calls?: boolean | undefined;
  signal?: AbortSignal | undefined;
}

interface TicketOptions<Name> {
  user: string;
  methods?: readonly Name[] | undefined;
  watch?: boolean | undefined;
  ttl?: string | undefined;
  requestsPerSecond?: number | undefined;
  maxArgumentBytes?: number | undefined;
}

interface TimerTarget {
  say: (text: string) => void;
}

interface Stored {
  state: Memory;
  cursor: string;
  timer: unknown; // useTimers checks its signature, which depends on `this`
  cancelTimer: (name: string) => void;
  publish: (event: string | number | boolean | object | null) => void;
  destroy: () => void;
  rollback?: () => unknown;
}

export function useTimers(room: Room): TimerTarget[] {
  room.state = { lines: [] };
  return [room.timer('a'), room.timer('b', {}), room.timer('c', { after: '1h' }), room.timer('d', { at: new Date() })];
}

interface InstanceInfo {
  id: string;
  isNew: boolean;
}

interface Caller {
  say: { attach: (runId: string) => Promise<limpet.Call<number>> };
  draw: (picture: Uint8Array) => Promise<{ picture: Buffer }>;
}

interface StoredClass extends limpet.StatefulClass<Room> {
  readState: (key: string | number) => Promise<Memory | undefined>;
  listKeys: (options?: ListOptions) => Promise<string[]>;
  watch: (key: string | number, options?: WatchOptions) => Promise<limpet.Updates>;
}

interface StatefulClass<Name> {
  createTicket: (key: string | number, options: TicketOptions<Name>) => Promise<string>;
}

export function declareClasses(app: limpet.App, room: new () => Room, shell: new () => Shell) {
  const stored: (options: StoredClassOptions) => limpet.StoredClass<Room> = (options) => app.stateful(room, options);
  const plain: (options: ClassOptions) => limpet.StatefulClass<Shell> = (options) => app.stateful(shell, options);
  return [stored, plain];
}

type UpdateOf<Kind> = Extract<limpet.Update, { kind: Kind }>;
type Kind = 'event' | 'reset' | 'call' | 'chunk' | 'end';
type Status = 'COMPLETED' | 'FAILED' | 'CANCELLED' | '';

interface OfCall {
  runId: string;
  method: string;
}

interface Updates extends AsyncIterableIterator<limpet.Update> {
  close: () => void;
}

type Log = Record<'debug' | 'info' | 'warn' | 'error', (...values: unknown[]) => void>;
type ErrorWithCode = Error & { code: string };

interface FakeTimer {
  method: string;
  argument: unknown;
  due: Date;
  failures: number;
  error: limpet.CallError | undefined;
}

type Rooms = limpet.StoredClass<Room>;

interface FakeCluster {
  now: Date;
  advance: (duration: string) => Promise<void>;
  timers: (declared: Rooms, key: string | number) => Record<string, testing.FakeTimer>;
  setState: (declared: Rooms, key: string | number, fields: object) => Promise<void>;
  delete: (declared: Rooms, key: string | number) => Promise<void>;
  asUser: (user: string, declared: Rooms, key: string | number, options?: CallOptions) => limpet.Caller<Room>;
}

export type Checks = [
  Accepts<limpet.MethodOptions, MethodOptions>,
  Accepts<limpet.ClassOptions<Shell>, ClassOptions>,
  Accepts<limpet.ClassOptions<Room>, StoredClassOptions>,
  Accepts<limpet.CallOptions, CallOptions>,
  Accepts<limpet.ListOptions, ListOptions>,
  Accepts<limpet.WatchOptions, WatchOptions>,
  Accepts<limpet.TicketOptions, TicketOptions<string>>,
  Accepts<limpet.TicketOptions<MethodName>, TicketOptions<MethodName>>,
  Accepts<limpet.TimerOptions, { after?: string }>,
  Accepts<limpet.TimerOptions, { at: Date }>,
  Offers<typeof limpet.Stored<Memory>, abstract new () => Stored & limpet.Stateful>,
  // Subclasses may have a member with any other name, so Stored must get no new members.
  Offers<keyof limpet.Stored<Memory>, keyof Stored | keyof limpet.Stateful>,
  Offers<keyof Stored, keyof limpet.Stored<Memory>>,
  Offers<limpet.Stateful, { stream: (chunk: string | number | boolean | object) => Promise<void> }>,
  Offers<limpet.TimerTarget<Room>, TimerTarget>,
  Offers<Pick<limpet.Chunk, 'value' | 'missing'>, { value?: unknown; missing?: number }>,
  Offers<limpet.InstanceInfo, InstanceInfo>,
  Offers<limpet.Call<number>, { instance: () => Promise<limpet.InstanceInfo | undefined> }>,
  Offers<limpet.Caller<Room>, Caller>,
  Offers<limpet.Caller<Shell>, { publish: () => Promise<string> }>,
  Offers<limpet.StatefulClass<Shell>, StatefulClass<'run' | 'publish'>>,
  Offers<Rooms, StoredClass & StatefulClass<MethodName>>,
  Offers<limpet.Updates, Updates>,
  Offers<Kind, limpet.Update['kind']>,
  Offers<UpdateOf<'event'>, { value: unknown; cursor: string }>,
  Offers<UpdateOf<'reset'>, { cursor: string }>,
  Offers<UpdateOf<'call'>, OfCall>,
  Offers<UpdateOf<'chunk'>, OfCall & { text: string; missing: number }>,
  Offers<'value', keyof UpdateOf<'chunk'>>,
  Offers<UpdateOf<'end'>, OfCall & { status: Status }>,
  Offers<typeof limpet.currentUser, () => string | undefined>,
  Offers<typeof limpet.log, Log>,
  Offers<limpet.CallError, { code: string; hasCompleted: boolean }>,
  Offers<typeof limpet.CallError, new (runId: string, status: 'FAILED', reason: string, code?: string) => Error>,
  Offers<typeof limpet.AppError, new (code: string, message: string) => ErrorWithCode & limpet.NonRetryableError>,
  Offers<typeof limpet.StateError, new (message: string, code?: string) => ErrorWithCode>,
  Offers<typeof limpet.NonRetryableError, new (message?: string, options?: ErrorOptions) => Error>,
  Offers<typeof limpet.RetryAfterError, new (message: string, options: { after: string; cause?: unknown }) => Error>,
  Offers<testing.FakeTimer, FakeTimer>,
  Offers<testing.FakeCluster, FakeCluster>,
];

// The client for browsers

interface ConnectOptions {
  retryForMs?: number;
}

interface BrowserCallOptions {
  signal?: AbortSignal;
  idempotencyKey?: string;
}

interface BrowserCall<Result> extends AsyncIterable<browser.Chunk> {
  runId: string;
  result: () => Promise<Result>;
  cancel: () => Promise<void>;
}

interface WatchedCall extends OfCall {
  status: Status | 'RUNNING';
  text: string;
  values: unknown[];
  missing: number;
}

interface BrowserWatchOptions<Event> {
  load?: (options: { signal: AbortSignal }) => string | Promise<string>;
  after?: string;
  onEvent?: (event: Event, cursor: string) => unknown;
  onCall?: (call: WatchedCall) => void;
  onReset?: () => void;
  onStatus?: (problem: Error | undefined) => void;
  onError?: (error: Error) => void;
  whileHidden?: boolean;
}

interface Client {
  call: <Result>(method: string, argument?: unknown, options?: BrowserCallOptions) => Promise<Result>;
  start: <Result>(method: string, argument?: unknown, options?: BrowserCallOptions) => Promise<browser.Call<Result>>;
  watch: <Event>(options: BrowserWatchOptions<Event>) => browser.Watcher;
}

interface LimpetError extends ErrorWithCode {
  runId: string | undefined;
  httpStatus: number | undefined;
  retryAfterMs: number | undefined;
}

type Connect = (getTicket: () => string | Promise<string>, options?: ConnectOptions) => browser.Client;

export type BrowserChecks = [
  Accepts<browser.ConnectOptions, ConnectOptions>,
  Accepts<browser.CallOptions, BrowserCallOptions>,
  Accepts<browser.WatchOptions<Memory>, BrowserWatchOptions<Memory>>,
  Accepts<browser.WatchOptions, BrowserWatchOptions<Memory>>,
  Offers<typeof browser.connect, Connect>,
  Offers<browser.Client, Client>,
  Offers<browser.Call<number>, BrowserCall<number>>,
  Offers<browser.Call, BrowserCall<number>>,
  Offers<browser.Chunk, { text: string; restart: boolean }>,
  Offers<Pick<browser.Chunk, 'value' | 'missing'>, { value?: unknown; missing?: number }>,
  Offers<browser.WatchedCall, WatchedCall>,
  Offers<browser.Watcher, { ready: Promise<void>; close: () => void }>,
  Offers<typeof browser.LimpetError, new (code: string, message: string) => LimpetError>,
];
