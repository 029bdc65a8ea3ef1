// The messages and calls of the admin API. `make generate` writes ../api from the .proto files.
import type { Admin } from '../api/limpet/v1/admin';

export type * from '../api/limpet/v1/admin';
export type * from '../api/limpet/v1/class';
export type * from '../api/limpet/v1/explain';
export type * from '../api/limpet/v1/member';
export type * from '../api/limpet/v1/overview';
export type { PortStatus } from '../api/limpet/v1/port';
export type * from '../api/limpet/v1/settings';
export type { ListInfo, StateField, StoredKeyInfo, TimerInfo } from '../api/limpet/v1/stored';

/** The name of a call, such as 'ListRuns'. */
export type Method = keyof Admin;
/** The request of a call. Every field can be left out. */
export type RequestOf<M extends Method> = Partial<Parameters<Admin[M]>[0]>;
export type ResponseOf<M extends Method> = Awaited<ReturnType<Admin[M]>>;
