export { App, type StatefulClass } from './app.js';
export type { Call, Caller, CallOptions, Chunk } from './caller.js';
export type { ClassOptions, MethodOptions, Schema } from './definition.js';
export { AppError, CallError, ClusterError, NonRetryableError, RetryAfterError } from './errors.js';
export { Stateful } from './stateful.js';
export type { Worker, WorkerOptions } from './worker.js';
