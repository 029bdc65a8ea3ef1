// The types of release 0.1.0. Every later release must compile with this file, so never change it. Nothing runs it.
// Methods are written as properties, because the compiler then checks their parameters strictly.
import type { Context, CreateWorkerOpts, HatchetClient } from '@hatchet-dev/typescript-sdk/v1/index.js';
import type * as limpet from 'limpet';
import type * as testing from 'limpet/testing';

/** Offers compiles if a value of the library can be used like the released one. It may have more members. */
type Offers<Now extends Released, Released> = Now;

/** Accepts compiles if the library still has each released option, and accepts its values. New options must be optional. */
type Accepts<Now, Released extends Now & Record<Exclude<keyof Released, keyof Now>, never>> = Released;

interface Chat extends limpet.Stateful {
  say(text: string): Promise<{ at: Date }>;
  clear(): void;
}

interface Schema<Output> {
  '~standard': {
    validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
  };
}

type Validated<Output> =
  | { value: Output; issues?: undefined }
  | { issues: readonly { message: string; path?: readonly (PropertyKey | { key: PropertyKey })[] | undefined }[] };

interface MethodOptions {
  retries?: number;
  timeout?: string;
  save?: boolean;
  input?: Schema<string>;
}

interface ClassOptions {
  name?: string;
  maxKeys?: number;
  idle?: string;
  age?: string;
  methods?: { say?: MethodOptions };
}

interface CallOptions {
  release?: boolean;
  metadata?: Record<string, string>;
  signal?: AbortSignal;
}

interface WorkerOptions extends Pick<CreateWorkerOpts, 'workflows' | 'slots' | 'durableSlots' | 'labels'> {
  classes?: limpet.StatefulClass<limpet.Stateful>[];
  drainTimeout?: string;
  handleSignals?: boolean;
}

interface DevClusterOptions {
  nodes?: 1 | 3 | 5;
  tls?: 'tls' | 'mtls';
  program?: string;
}

interface Stateful {
  key: string;
  fence: number;
  runId: string;
  lastCall: string | null;
  signal: AbortSignal;
  context: Context<unknown>;
  stream: (text: string) => Promise<void>;
  load?: () => unknown;
  save?: () => unknown;
  close?: () => unknown;
}

interface Call<Result> extends AsyncIterable<limpet.Chunk> {
  runId: string;
  result: () => Promise<Result>;
  cancel: () => Promise<void>;
}

interface Caller {
  say: ((text: string) => Promise<{ at: string }>) & { start: (text: string) => Promise<limpet.Call<{ at: string }>> };
  clear: () => Promise<null>;
}

interface StatefulClass {
  name: string;
  key: (key: string | number, options?: CallOptions) => limpet.Caller<Chat>;
}

interface App {
  hatchet: HatchetClient;
  stateful: (type: new () => Chat, options?: ClassOptions) => limpet.StatefulClass<Chat>;
  worker: (name: string, options?: WorkerOptions) => limpet.Worker;
}

interface Worker {
  id: string | undefined;
  start: () => Promise<void>;
  waitUntilReady: () => Promise<void>;
  stop: () => Promise<void>;
}

type Status = 'FAILED' | 'CANCELLED';

interface CallError extends Error {
  name: 'CallError';
  runId: string | undefined;
  status: Status;
  reason: string;
}

interface ClusterError extends Error {
  name: 'ClusterError';
  status: number | undefined;
}

interface FakeCluster {
  errors: string[];
  instance: (declared: limpet.StatefulClass<Chat>, key: string | number) => Chat | undefined;
  release: (declared: limpet.StatefulClass<Chat>, key: string | number) => Promise<void>;
  killWorker: () => void;
  repeat: (call: limpet.Call<number>) => Promise<number>;
  stop: () => Promise<void>;
}

interface DevCluster {
  url: string;
  token: string;
  env: Readonly<Record<string, string>>;
  hatchet: HatchetClient;
  dataDir: string;
  run: (...args: string[]) => Promise<string>;
  connect: (app: limpet.App) => void;
  startWorker: (app: limpet.App, options?: WorkerOptions & { name?: string }) => Promise<limpet.Worker>;
  stop: () => Promise<void>;
}

export type Checks = [
  Accepts<limpet.Schema<string>, Schema<string>>,
  Accepts<limpet.Schema, Schema<unknown>>,
  Accepts<limpet.MethodOptions<string>, MethodOptions>,
  Accepts<limpet.MethodOptions, MethodOptions>,
  Accepts<limpet.ClassOptions<Chat>, ClassOptions>,
  Accepts<limpet.CallOptions, CallOptions>,
  Accepts<limpet.WorkerOptions, WorkerOptions>,
  Accepts<testing.DevClusterOptions, DevClusterOptions>,
  Accepts<ConstructorParameters<typeof limpet.App>, [hatchet?: HatchetClient]>,
  Accepts<ConstructorParameters<typeof limpet.CallError>, [string | undefined, Status, string]>,
  Accepts<ConstructorParameters<typeof limpet.ClusterError>, [message: string, status?: number]>,
  Accepts<ConstructorParameters<typeof testing.FakeCluster>, [limpet.App, { context?: Partial<Context<unknown>> }?]>,
  Offers<typeof limpet.Stateful, abstract new () => Stateful>,
  // Subclasses may have a member with any other name, so Stateful must get no new members.
  Offers<keyof limpet.Stateful, keyof Stateful>,
  Offers<keyof Stateful, keyof limpet.Stateful>,
  Offers<limpet.Chunk, { text: string; restart: boolean }>,
  Offers<limpet.Call<number>, Call<number>>,
  Offers<limpet.Caller<Chat>, Caller>,
  Offers<limpet.StatefulClass<Chat>, StatefulClass>,
  Offers<limpet.App, App>,
  Offers<limpet.Worker, Worker>,
  Offers<limpet.CallError, CallError>,
  Offers<Pick<limpet.ClusterError, keyof ClusterError>, Partial<ClusterError>>,
  Offers<testing.FakeCluster, FakeCluster>,
  Offers<testing.DevCluster, DevCluster>,
  Offers<typeof testing.DevCluster, { start: (options?: DevClusterOptions) => Promise<testing.DevCluster> }>,
];
