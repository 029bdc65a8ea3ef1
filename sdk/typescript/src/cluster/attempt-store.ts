import { pause, untilAborted } from '../base/waiting.js';
import { ClusterError } from '../errors.js';
import { hasCode, RpcError } from '../wire/connection.js';
import type { AssignedAction } from '../wire/generated.js';
import { forever } from '../wire/link.js';
import type { Nodes, Tries } from '../wire/nodes.js';

const maxPauseMs = 2000;

/** AttemptStore sends requests on behalf of one attempt. It tries until the attempt is cancelled. */
export abstract class AttemptStore {
  protected readonly attempt: { taskRunId: string; attempt: number; proof: string };
  protected readonly tries: Tries;

  constructor(
    protected readonly nodes: Nodes,
    { taskRunExternalId, retryCount, jobRunId }: AssignedAction,
    private readonly signal: AbortSignal,
    readonly cancelAttempt: () => void,
  ) {
    this.attempt = { taskRunId: taskRunExternalId, attempt: retryCount, proof: jobRunId };
    this.tries = { ...forever, signal };
  }

  protected async send<T>(call: () => Promise<T>): Promise<T> {
    for (let pauseMs = 100; ; pauseMs = Math.min(2 * pauseMs, maxPauseMs)) {
      try {
        return await untilAborted(call(), [this.signal]);
      } catch (error) {
        if (!hasCode(error, 'RESOURCE_EXHAUSTED')) throw error;
      }
      await untilAborted(pause(pauseMs), [this.signal]);
    }
  }
}

export function publicError(what: string, error: unknown): unknown {
  return error instanceof RpcError ? new ClusterError(`${what}: ${error.message}`, error.status) : error;
}
