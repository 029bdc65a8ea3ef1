export { ClusterError } from './api.js';
export { App, type StatefulClass } from './app.js';
export { type Call, CallError, type Caller, type CallOptions, type Chunk } from './caller.js';
export type { ClassOptions, MethodOptions, Schema } from './definition.js';
export { Stateful } from './stateful.js';
export type { Worker, WorkerOptions } from './worker.js';
