import { decodeUntyped } from './base/values.js';
import type { Definition } from './definition.js';
import type { UnfinishedCall as SentCall } from './wire/generated.js';

/** UnfinishedCall is a call of a key that runs or waits. */
export interface UnfinishedCall {
  readonly runId: string;
  /** The name as in the class, or in lower case if the class lacks the method. */
  readonly method: string;
  /** False while the call waits for its turn, for a worker, or for its next attempt. */
  readonly isRunning: boolean;
  /** The user of the ticket that has started the call. */
  readonly user: string | undefined;
  /** No schema has checked it. A whole number that JavaScript would round is a bigint. */
  readonly argument: unknown;
  readonly created: Date;
}

export function decodeCall({ methods }: Definition, call: SentCall): UnfinishedCall {
  return {
    runId: call.runId,
    method: methods.find(({ name }) => name.toLowerCase() === call.method)?.name ?? call.method,
    isRunning: call.isRunning,
    user: call.user || undefined,
    argument: decodeUntyped(call.input || '{}', 'input'),
    created: new Date(call.createdUnixMs),
  };
}
