import { within } from '../base/waiting.js';
import { codes, StateError } from '../errors.js';
import { titleOfEntry } from '../instances/step-values.js';
import type { StepPage, StepStore } from '../scope.js';
import { kinds } from '../wire/call-stream.js';
import { encodeRequest, hasCode, type RpcError } from '../wire/connection.js';
import type {
  AssignedAction,
  LateStep,
  LoadChildKeysResponse,
  LoadStepsResponse,
  MethodStep,
  PutNoteResponse,
  PutStepResponse,
  StepName,
} from '../wire/generated.js';
import type { Nodes } from '../wire/nodes.js';
import { AttemptStore, publicError } from './attempt-store.js';

/** A call completes without its report of unused steps if no node answers for this long. */
const reportMs = 5000;

/** ClusterStepStore loads and stores the steps of one attempt at the nodes. */
export class ClusterStepStore extends AttemptStore implements StepStore {
  constructor(
    nodes: Nodes,
    private readonly action: AssignedAction,
    signal: AbortSignal,
    cancelAttempt: () => void,
    private readonly late: LateStep,
  ) {
    super(nodes, action, signal, cancelAttempt);
  }

  get maxRequestBytes(): number {
    return this.nodes.maxMessage;
  }

  async load(page: StepPage): Promise<LoadStepsResponse> {
    try {
      const request = { ...this.attempt, ...page, withErrors: true };
      return await this.send(() => this.nodes.call('LoadSteps', request, this.tries));
    } catch (error) {
      throw publicError("can't load the steps of the call", error);
    }
  }

  async loadChildren(after: string): Promise<LoadChildKeysResponse> {
    try {
      return await this.send(() => this.nodes.call('LoadChildKeys', { ...this.attempt, after }, this.tries));
    } catch (error) {
      throw publicError("can't load the earlier calls of other keys", error);
    }
  }

  async putLate(step: MethodStep, limitMs: number): Promise<void> {
    const limit = new AbortController();
    const store = new ClusterStepStore(this.nodes, this.action, limit.signal, () => {}, this.late);
    await within(limitMs, store.put(step, this.late)).finally(() => limit.abort());
  }

  async reportUnused(steps: StepName[]): Promise<void> {
    await this.nodes.call('ReportUnusedSteps', { ...this.attempt, steps }, { ...this.tries, patienceMs: reportMs });
  }

  async putNote(note: string): Promise<PutNoteResponse> {
    try {
      return await this.send(() => this.nodes.call('PutNote', { ...this.attempt, note }, this.tries));
    } catch (error) {
      throw publicError("can't store the note of the key", error);
    }
  }

  async put(step: MethodStep, late?: LateStep): Promise<PutStepResponse> {
    const request = encodeRequest('PutStep', { ...this.attempt, step, late });
    const describe = () => `can't store ${titleOfEntry(step)}`;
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
