import { isDeepStrictEqual } from 'node:util';
import type { DurableContext } from '@hatchet-dev/typescript-sdk/v1';
import { messageOf } from './errors.js';
import { type Log, warnOnce } from './log.js';
import { bytesKey, decodeJson } from './values.js';

// A durable task must repeat each step with the same input, or its run is held. Release 0.1.0 sent binary data as
// JSON.stringify writes it, and later releases mark it. So a task that starts again reads the inputs of its earlier calls,
// and repeats each of them in the form that it had.

type Durable = DurableContext<unknown, unknown>;

const pageSize = 1000;
const request = { timeout: 10_000 };

/** For each attempt and workflow, the inputs of the steps without marks that the attempt hasn't repeated yet. */
const unrepeated = new WeakMap<Durable, Map<string, Promise<unknown[]>>>();

export function mayRepeatOlderStep(durable: Durable, input: unknown): boolean {
  return durable.invocationCount > 1 && hasMark(input);
}

/** inputOfStep returns the input for a call with binary data: without marks if it repeats a step of release 0.1.0. */
export async function inputOfStep(durable: Durable, workflow: string, marked: object, log: Log): Promise<object> {
  const byWorkflow = unrepeated.get(durable) ?? new Map<string, Promise<unknown[]>>();
  const reading = byWorkflow.get(workflow) ?? readUnmarkedInputs(durable, workflow, log);
  unrepeated.set(durable, byWorkflow.set(workflow, reading));
  const inputs = await reading;
  if (inputs.length === 0) return marked;
  const unmarked: object = JSON.parse(JSON.stringify(decodeJson(marked, 'input', {})));
  const index = inputs.findIndex((input) => isDeepStrictEqual(input, unmarked));
  if (index < 0) return marked;
  inputs.splice(index, 1);
  return unmarked;
}

/** readUnmarkedInputs returns the inputs of the task's calls of a workflow, up to the first input with a mark. */
async function readUnmarkedInputs(durable: Durable, workflow: string, log: Log): Promise<unknown[]> {
  const { api, tenantId } = durable.v1;
  const byNumber = new Map<number, unknown>(); // a replay repeats the number of a step on another branch
  try {
    for (let offset = 0, hasMore = true; hasMore; offset += pageSize) {
      const page = { offset, limit: pageSize };
      const { data: steps } = await api.v1DurableTaskEventLogList(tenantId, durable.taskRunExternalId(), page, request);
      hasMore = steps.length === pageSize;
      for (const { nodeId, waitData, childWorkflowRunId } of steps as ((typeof steps)[0] & {
        childWorkflowRunId?: string;
      })[]) {
        if (!childWorkflowRunId || !waitData?.some(({ workflowName }) => workflowName === workflow)) continue;
        // A run that has left the history has the status 404.
        const options = { ...request, validateStatus: (status: number) => status === 200 || status === 404 };
        const input = (await api.v1WorkflowRunGet(childWorkflowRunId, undefined, options)).data.run?.input;
        if (hasMark(input)) return [...byNumber.values()];
        byNumber.set(nodeId, input);
      }
    }
  } catch (error) {
    // Only a run of release 0.1.0 needs the answer. It is held, and its next attempt asks again.
    warnOnce(log, `can't read the steps of a durable task, so a run of release 0.1.0 may be held: ${messageOf(error)}`);
  }
  return [...byNumber.values()];
}

function hasMark(json: unknown): boolean {
  return JSON.stringify(json ?? null).includes(`"${bytesKey}":`);
}
