import { show } from '../base/options.js';
import { ownNameOf } from '../base/step-name.js';
import { codes, StateError } from '../errors.js';
import { isOrdinaryError, keyOf } from '../instances/earlier-steps.js';
import { titleOfEntry } from '../instances/step-values.js';
import { type StepStore, stepStatuses } from '../scope.js';
import { maxStepErrorBytes, maxStepErrors } from '../state/limits.js';
import type { MethodStep, StepName } from '../wire/generated.js';
import { type FakeCall, maxMessage } from './fake-call.js';
import { maxTextBytes } from './fake-text.js';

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
  /** The size of the steps without their streamed text, which has a limit of its own. */
  bytes: number;
  textBytes: number;
  /** The errors of ordinary steps and the failures of calls, which have limits of their own. */
  errors: MethodStep[];
  /** The folder that the key had when a step was stored. */
  folder?: string | undefined;
}

/** FakeSteps has the stored steps of a FakeCluster, with the limits of a real cluster. */
export class FakeSteps {
  plannedKill: PlannedKill | undefined;
  /** By the ID of the call, which all tries of a timer share. */
  readonly #calls = new Map<string, CallSteps>();

  constructor(
    private readonly killWorker: () => void,
    private readonly folderOf: (call: FakeCall) => string | undefined,
    private readonly retryCall: (parent: FakeCall, runId: string) => void,
  ) {}

  hasOutcome({ callId }: FakeCall, step: StepName): boolean {
    const status = this.#calls.get(callId)?.steps.get(keyOf(step))?.status;
    return status === stepStatuses.done || status === stepStatuses.failed;
  }

  /** keepsFailure reports whether a method has gone on after the failure of its call `child`. */
  keepsFailure({ callId }: FakeCall, child: FakeCall): boolean {
    const errors = this.#calls.get(callId)?.errors ?? [];
    return errors.some(({ status, name }) => status === stepStatuses.callFailed && name === child.runId);
  }

  hasSteps(call: FakeCall): boolean {
    return this.#listOf(call).length > 0;
  }

  /**
   * storeFor returns the store of an attempt. An attempt that is over has an aborted signal, so no answer is stale. The next
   * attempt waits for the key at the same worker, so only a killed worker loses a late result.
   */
  storeFor(call: FakeCall, isWorkerKilled: () => boolean): Omit<StepStore, 'putNote' | 'loadChildren'> {
    return {
      maxRequestBytes: maxMessage,
      load: async ({ onlyCheck }) => ({
        isStale: false,
        steps: onlyCheck ? [] : this.#listOf(call),
        next: 0,
        storesErrors: true,
        refusal: this.#findRefusal(call),
      }),
      put: async (step) => {
        const kill = this.#takeKill(step);
        try {
          if (kill?.stored !== false) this.#put(call, step);
          call.hasAtMostOnceStep ||= step.status === stepStatuses.started;
        } finally {
          if (kill) this.killWorker();
        }
        return { isStale: false };
      },
      putLate: async (step) => {
        const status = this.#calls.get(call.callId)?.steps.get(keyOf(step))?.status ?? stepStatuses.started;
        if (status === stepStatuses.started && !isWorkerKilled()) this.#put(call, step);
      },
      reportUnused: async () => {}, // the worker's own warning is all that a test can see
      cancelAttempt: () => {},
    };
  }

  /** forgetRaised removes the errors that aren't kept, after an attempt has failed. */
  forgetRaised(call: FakeCall): void {
    const stored = this.#calls.get(call.callId);
    if (stored) stored.errors = stored.errors.filter(({ status, isKept }) => isKept || status !== stepStatuses.raised);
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

  #findRefusal(call: FakeCall): string {
    const folder = this.#calls.get(call.callId)?.folder;
    if (folder === undefined || folder === this.folderOf(call)) return '';
    return 'the key has got a new, empty folder since a step was stored, so the files that its function wrote are gone; start a new call, or set the timer again';
  }

  #takeKill({ name, count, status }: MethodStep): PlannedKill | undefined {
    const kill = this.plannedKill;
    if (!kill || (status !== stepStatuses.done && status !== stepStatuses.failed)) return undefined;
    if (kill.name !== undefined && (kill.name !== ownNameOf(name) || kill.count !== count)) return undefined;
    this.plannedKill = undefined;
    return kill;
  }

  #listOf({ callId }: FakeCall): MethodStep[] {
    const stored = this.#calls.get(callId);
    const errors = stored?.errors.filter(({ status }) => status !== stepStatuses.callFailed) ?? [];
    return [...(stored?.steps.values() ?? []), ...errors.map((error) => ({ ...error }))];
  }

  #put(owner: FakeCall, step: MethodStep): void {
    if (step.status === stepStatuses.callRetried) {
      this.retryCall(owner, step.name);
      return;
    }
    const { callId } = owner;
    const call: CallSteps = this.#calls.get(callId) ?? { steps: new Map(), bytes: 0, textBytes: 0, errors: [] };
    this.#calls.set(callId, call);
    const refuse = (problem: string) =>
      new StateError(`can't store ${titleOfEntry(step)}: ${problem}`, codes.stateLimit);
    if (isOrdinaryError(step) || step.status === stepStatuses.callFailed) {
      if (call.errors.some((error) => error.order === step.order && keyOf(error) === keyOf(step))) return;
      const bytes = call.errors.reduce((sum, error) => sum + sizeOf(error), sizeOf(step));
      if (call.errors.length >= maxStepErrors || bytes > maxStepErrorBytes) {
        throw refuse(`a call can store ${maxStepErrors} errors of steps, with ${maxStepErrorBytes} bytes together`);
      }
      call.errors.push({ ...step });
      return;
    }
    const bytes = call.bytes - sizeOf(call.steps.get(keyOf(step))) + sizeOf(step);
    if (bytes > maxCallBytes) {
      const problem = `the steps of the call would have ${bytes} bytes, but the limit is ${maxCallBytes}`;
      throw refuse(`${problem}; store large data elsewhere, and return a reference`);
    }
    const hasRoom = !step.streamed || call.textBytes + Buffer.byteLength(step.streamed) <= maxTextBytes;
    const streamed = hasRoom ? step.streamed : '[null]';
    const isAtMostOnce = step.status === stepStatuses.started || !!call.steps.get(keyOf(step))?.isAtMostOnce;
    call.steps.set(keyOf(step), { ...step, streamed, isAtMostOnce });
    call.folder ??= this.folderOf(owner);
    call.bytes = bytes;
    call.textBytes += Buffer.byteLength(streamed);
  }
}

function sizeOf(step: MethodStep | undefined): number {
  return step ? overheadBytes + Buffer.byteLength(step.name + step.value + step.error) : 0;
}
