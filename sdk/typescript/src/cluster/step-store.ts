import { show } from '../base/options.js';
import { codes, messageOf, NonRetryableError, StateError } from '../errors.js';
import type { StepPage, StepStore } from '../scope.js';
import { kinds } from '../wire/call-stream.js';
import { encodeRequest, hasCode, type RpcError } from '../wire/connection.js';
import type { LoadStepsResponse, MethodStep, PutStepResponse } from '../wire/generated.js';
import { AttemptStore, publicError } from './attempt-store.js';

/** ClusterStepStore loads and stores the steps of one attempt at the nodes. */
export class ClusterStepStore extends AttemptStore implements StepStore {
  async load(page: StepPage): Promise<LoadStepsResponse> {
    try {
      return await this.send(() => this.nodes.call('LoadSteps', { ...this.attempt, ...page }, this.tries));
    } catch (error) {
      if (hasCode(error, 'UNIMPLEMENTED') || hasCode(error, 'FAILED_PRECONDITION')) {
        throw new NonRetryableError(`steps need newer nodes and agents; upgrade them: ${messageOf(error)}`);
      }
      throw publicError("can't load the steps of the call", error);
    }
  }

  async put(step: MethodStep): Promise<PutStepResponse> {
    const request = encodeRequest('PutStep', { ...this.attempt, step });
    const describe = () => `can't store the step ${show(step.name)}`;
    // A node refuses a larger message with RESOURCE_EXHAUSTED, which would be tried for ever.
    if (request.length > this.nodes.maxMessage) {
      const problem = `it has ${request.length} bytes, but max-message is ${this.nodes.maxMessage}`;
      const advice = 'store large data elsewhere, and return a reference';
      throw new StateError(`${describe()}: ${problem}; ${advice}`, codes.stateLimit);
    }
    try {
      return (await this.send(() => this.nodes.callQuickly('PutStep', kinds.step, request, this.tries)))[0];
    } catch (error) {
      if (!hasCode(error, 'INVALID_ARGUMENT')) throw publicError(describe(), error);
      throw new StateError(`${describe()}: ${(error as RpcError).detail}`, codes.stateLimit);
    }
  }
}
