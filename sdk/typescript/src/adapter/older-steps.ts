import { isDeepStrictEqual } from 'node:util';
import type { DurableContext } from '@hatchet-dev/typescript-sdk/v1';
import { type Log, warnOnce } from '../base/log.js';
import { bytesKey, decodeJson } from '../base/values.js';
import { messageOf } from '../errors.js';

// A durable task must repeat each step with the same input, or its run is held. Release 0.1.0 sent binary data as
// JSON.stringify writes it, and later releases mark it. So a task that starts again searches its earlier calls for the old
// form. Steps of release 0.1.0 come first in a run, so the first search that finds nothing is the attempt's last one.

type Durable = DurableContext<unknown, unknown>;

/** Internals has the private methods with which the SDK builds a step, and sends the steps of a task in order. */
interface Internals {
  _buildTriggerOpts(...args: unknown[]): { triggerOpts: { input: string } };
  _serializeSendEvent(send: () => Promise<void>): Promise<void>;
}

interface Step {
  readonly nodeId: number;
  readonly waitData?: readonly { readonly workflowName?: string }[];
  readonly childWorkflowRunId?: string;
}

const pageSize = 1000;
/** searchMs limits all requests of one search together. */
const searchMs = 3000;

/** For each attempt, the steps that no search has passed yet. The list is empty after the last search. */
const unsearched = new WeakMap<Durable, Step[]>();

/** spawnInEarlierForm calls spawn, which must start one step with the input `marked`. It removes marks that the step lacked. */
export function spawnInEarlierForm<T>(durable: Durable, workflow: string, marked: object, log: Log, spawn: () => T): T {
  if (durable.invocationCount <= 1 || unsearched.get(durable)?.length === 0 || !hasMark(marked)) return spawn();
  // The step takes its place in the SDK's queue at once. Otherwise, steps that start during the search would overtake it.
  const internals = durable as unknown as Internals;
  const build = internals._buildTriggerOpts;
  if (typeof build !== 'function' || typeof internals._serializeSendEvent !== 'function') {
    warnOnce(
      log,
      'this version of @hatchet-dev/typescript-sdk may hold durable runs of release 0.1.0 with binary data; finish them with version 1.33.2',
    );
    return spawn();
  }
  internals._buildTriggerOpts = (...args) => {
    const built = build.apply(durable, args);
    const chooseForm = async () => {
      const unmarked = JSON.stringify(decodeJson(marked, 'input', {}));
      if (await findStep(durable, workflow, JSON.parse(unmarked), log)) built.triggerOpts.input = unmarked;
      else unsearched.set(durable, []);
    };
    internals._serializeSendEvent(chooseForm).catch(() => {}); // the step itself reports a cancellation
    return built;
  };
  try {
    return spawn();
  } finally {
    internals._buildTriggerOpts = build;
  }
}

/** findStep reports whether one of the next steps has called a workflow with an input. It stops at an input with a mark. */
async function findStep(durable: Durable, workflow: string, unmarked: unknown, log: Log): Promise<boolean> {
  const signal = AbortSignal.timeout(searchMs);
  // A run that has left the history has the status 404.
  const options = { signal, validateStatus: (status: number) => status === 200 || status === 404 };
  try {
    const steps = unsearched.get(durable) ?? (await listSteps(durable, signal));
    unsearched.set(durable, steps);
    for (let step = steps.shift(); step; step = steps.shift()) {
      if (!step.childWorkflowRunId || !step.waitData?.some(({ workflowName }) => workflowName === workflow)) continue;
      const input = (await durable.v1.api.v1WorkflowRunGet(step.childWorkflowRunId, undefined, options)).data.run
        ?.input;
      if (hasMark(input)) return false;
      if (isDeepStrictEqual(input, unmarked)) return true;
    }
  } catch (error) {
    // Only a run of release 0.1.0 needs the answer. It is held, and its next attempt asks again.
    const reason = signal.aborted ? `no answer within ${searchMs / 1000}s` : messageOf(error);
    warnOnce(log, `can't read the steps of a durable task, so a run of release 0.1.0 may be held: ${reason}`);
  }
  return false;
}

async function listSteps(durable: Durable, signal: AbortSignal): Promise<Step[]> {
  const { api, tenantId } = durable.v1;
  const byNumber = new Map<number, Step>(); // a replay repeats the number of a step on another branch
  for (let offset = 0; ; offset += pageSize) {
    const page = { offset, limit: pageSize };
    const { data: steps } = await api.v1DurableTaskEventLogList(tenantId, durable.taskRunExternalId(), page, {
      signal,
    });
    for (const step of steps) byNumber.set(step.nodeId, step);
    if (steps.length < pageSize) return [...byNumber.values()];
  }
}

function hasMark(json: unknown): boolean {
  return JSON.stringify(json ?? null).includes(`"${bytesKey}":`);
}
