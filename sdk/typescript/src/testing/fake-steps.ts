import { show } from '../base/options.js';
import { codes, StateError } from '../errors.js';
import { type StepStore, stepStatuses } from '../scope.js';
import type { MethodStep } from '../wire/generated.js';
import type { FakeCall } from './fake-call.js';

const maxCallBytes = 16 << 20;
const overheadBytes = 200;

/** PlannedKill names the step at which the worker dies. Without a name, it is the next step whose function runs. */
export interface PlannedKill {
  readonly name: string | undefined;
  readonly count: number;
  readonly stored: boolean;
}

interface CallSteps {
  readonly steps: Map<string, MethodStep>;
  bytes: number;
}

/** FakeSteps has the stored steps of a FakeCluster, with the limit of a real cluster. */
export class FakeSteps {
  plannedKill: PlannedKill | undefined;
  /** By the ID of the call, which all tries of a timer share. */
  readonly #calls = new Map<string, CallSteps>();

  constructor(private readonly killWorker: () => void) {}

  /** storeFor returns the store of an attempt. An attempt that is over has an aborted signal, so no answer is stale. */
  storeFor(call: FakeCall): StepStore {
    const callId = call.request.callId ?? call.runId;
    return {
      load: async ({ onlyCheck }) => {
        const steps = onlyCheck ? [] : [...(this.#calls.get(callId)?.steps.values() ?? [])];
        return { isStale: false, steps, next: 0, storesErrors: false };
      },
      put: async (step) => {
        const kill = this.#takeKill(step);
        try {
          if (kill?.stored !== false) this.#put(callId, step);
          call.hasAtMostOnceStep ||= step.status === stepStatuses.started;
        } finally {
          if (kill) this.killWorker();
        }
        return { isStale: false };
      },
      cancelAttempt: () => {},
    };
  }

  /** checkPlannedKill throws if the step of a planned kill has never occurred, and then forgets the plan. */
  checkPlannedKill(): void {
    const kill = this.plannedKill;
    if (!kill) return;
    this.plannedKill = undefined;
    const step = kill.name === undefined ? 'step' : `step ${show(kill.name)} with the count ${kill.count}`;
    throw new Error(
      `killWorkerAfterStep has killed no worker, because no ${step} had an outcome to store; ` +
        'check the name, and plan the kill before the call',
    );
  }

  #takeKill({ name, count, status }: MethodStep): PlannedKill | undefined {
    const kill = this.plannedKill;
    if (!kill || status === stepStatuses.started) return undefined;
    if (kill.name !== undefined && (kill.name !== name || kill.count !== count)) return undefined;
    this.plannedKill = undefined;
    return kill;
  }

  #put(callId: string, step: MethodStep): void {
    const call = this.#calls.get(callId) ?? { steps: new Map(), bytes: 0 };
    const key = `${step.count}:${step.name}`;
    const bytes = call.bytes + sizeOf(step) - sizeOf(call.steps.get(key));
    if (bytes > maxCallBytes) {
      const problem = `the steps of the call would have ${bytes} bytes, but the limit is ${maxCallBytes}`;
      const advice = 'store large data elsewhere, and return a reference';
      throw new StateError(`can't store the step ${show(step.name)}: ${problem}; ${advice}`, codes.stateLimit);
    }
    call.steps.set(key, step);
    call.bytes = bytes;
    this.#calls.set(callId, call);
  }
}

function sizeOf(step: MethodStep | undefined): number {
  return step ? overheadBytes + Buffer.byteLength(step.name + step.value + step.error + step.streamed) : 0;
}
