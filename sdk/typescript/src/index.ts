/**
 * Limpet sends work to the worker that has its state. This is its library for classes with a key.
 *
 * Each key has one instance in the memory of a worker. Declare a `Stored` or `Stateful` class with `App.stateful`, and
 * serve it with `App.worker`. Sticky workflows use Hatchet's SDK unchanged.
 *
 * @packageDocumentation
 */

export { App } from './app.js';
export type { Schema } from './base/schema.js';
export type { Chunk } from './base/values.js';
export type { UnfinishedCall } from './call-list.js';
export type {
  AttachOptions,
  Call,
  Caller,
  CallOptions,
  InstanceInfo,
  ListOptions,
  StatefulClass,
  StoredClass,
} from './caller.js';
export type { ClassOptions, MethodOptions } from './declare.js';
export {
  AppError,
  CallError,
  ClusterError,
  NonRetryableError,
  RetryAfterError,
  StateError,
  StepError,
  StepInterrupted,
} from './errors.js';
export { Folder, type FolderOptions } from './folder.js';
export { type CurrentCall, currentCall } from './instances/current-call.js';
export type { RunningStep, StepOptions } from './instances/step.js';
export type { ListPage, ReadListOptions } from './list-page.js';
export { Port, type PortOptions, type StartOptions } from './port.js';
export { Resource, type ResourceAmount } from './resource.js';
export { log } from './scope.js';
export { JsonItem } from './state/json-item.js';
export { Stateful } from './stateful.js';
export { Stored, type TimerOptions, type TimerTarget } from './stored.js';
export { type ReadonlyList, StoredList } from './stored-list.js';
export type { TicketOptions, UrlOptions } from './tickets.js';
export type { Update, Updates, WatchOptions } from './watch.js';
export type { Worker, WorkerOptions } from './worker.js';
