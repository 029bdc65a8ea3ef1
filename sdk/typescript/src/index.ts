export { App, type ListOptions, type StatefulClass, type StoredClass } from './app.js';
export type { Call, Caller, CallOptions, Chunk, InstanceInfo } from './caller.js';
export type { ClassOptions, MethodOptions, Schema } from './definition.js';
export { AppError, CallError, ClusterError, NonRetryableError, RetryAfterError, StateError } from './errors.js';
export { Stateful } from './stateful.js';
export { Stored, type TimerOptions, type TimerTarget } from './stored.js';
export { currentUser, type TicketOptions } from './tickets.js';
export type { Update, Updates, WatchOptions } from './watch.js';
export type { Worker, WorkerOptions } from './worker.js';
