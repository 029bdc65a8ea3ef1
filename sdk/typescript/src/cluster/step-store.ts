import { show } from '../base/options.js';
import { pause, untilAborted } from '../base/waiting.js';
import { ClusterError, codes, messageOf, NonRetryableError, StateError } from '../errors.js';
import type { StepPage, StepStore } from '../scope.js';
import { kinds } from '../wire/call-stream.js';
import { encodeRequest, hasCode, RpcError } from '../wire/connection.js';
import type { AssignedAction, LoadStepsResponse, MethodStep, PutStepResponse } from '../wire/generated.js';
import { forever } from '../wire/link.js';
import type { Nodes, Tries } from '../wire/nodes.js';

const maxPauseMs = 2000;

/** ClusterStepStore loads and stores the steps of one attempt at the nodes. It tries until the attempt is cancelled. */
export class ClusterStepStore implements StepStore {
  readonly #attempt: { taskRunId: string; attempt: number; proof: string };
  readonly #tries: Tries;

  constructor(
    private readonly nodes: Nodes,
    { taskRunExternalId, retryCount, jobRunId }: AssignedAction,
    private readonly signal: AbortSignal,
    readonly cancelAttempt: () => void,
  ) {
    this.#attempt = { taskRunId: taskRunExternalId, attempt: retryCount, proof: jobRunId };
    this.#tries = { ...forever, signal };
  }

  async load(page: StepPage): Promise<LoadStepsResponse> {
    try {
      return await this.#send(() => this.nodes.call('LoadSteps', { ...this.#attempt, ...page }, this.#tries));
    } catch (error) {
      if (hasCode(error, 'UNIMPLEMENTED') || hasCode(error, 'FAILED_PRECONDITION')) {
        throw new NonRetryableError(`steps need newer nodes and agents; upgrade them: ${messageOf(error)}`);
      }
      throw publicError("can't load the steps of the call", error);
    }
  }

  async put(step: MethodStep): Promise<PutStepResponse> {
    const request = encodeRequest('PutStep', { ...this.#attempt, step });
    const describe = () => `can't store the step ${show(step.name)}`;
    // A node refuses a larger message with RESOURCE_EXHAUSTED, which would be tried for ever.
    if (request.length > this.nodes.maxMessage) {
      const problem = `it has ${request.length} bytes, but max-message is ${this.nodes.maxMessage}`;
      const advice = 'store large data elsewhere, and return a reference';
      throw new StateError(`${describe()}: ${problem}; ${advice}`, codes.stateLimit);
    }
    try {
      return (await this.#send(() => this.nodes.callQuickly('PutStep', kinds.step, request, this.#tries)))[0];
    } catch (error) {
      if (!hasCode(error, 'INVALID_ARGUMENT')) throw publicError(describe(), error);
      throw new StateError(`${describe()}: ${(error as RpcError).detail}`, codes.stateLimit);
    }
  }

  async #send<T>(call: () => Promise<T>): Promise<T> {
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

function publicError(what: string, error: unknown): unknown {
  return error instanceof RpcError ? new ClusterError(`${what}: ${error.message}`, error.status) : error;
}
