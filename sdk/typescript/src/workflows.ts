import { applyNamespace } from '@hatchet-dev/typescript-sdk/util/apply-namespace';
import { isTaskRunTerminatedError } from '@hatchet-dev/typescript-sdk/util/errors/task-run-terminated-error';
import { retrier } from '@hatchet-dev/typescript-sdk/util/retrier';
import {
  ConcurrencyLimitStrategy,
  type Context,
  type CreateWorkerOpts,
  type HatchetClient,
  NonRetryableError,
} from '@hatchet-dev/typescript-sdk/v1';
import type { Definition, Method } from './definition.js';
import { freeRetries, type Instances } from './instances.js';
import type { Task } from './stateful.js';
import { messageOf } from './values.js';

// This file maps a class to workflows and a worker's label. The libraries of all languages use the same names and JSON.

export type Workflow = NonNullable<CreateWorkerOpts['workflows']>[number];

/** `stream` waits when this many chunks have not been sent yet. */
const maxUnsentChunks = 32;

/** spaceOf returns the space of a class's keys, which is its name with the SDK's namespace. */
export function spaceOf(hatchet: HatchetClient, definition: Definition): string {
  return applyNamespace(definition.name, hatchet.config.namespace);
}

export function methodWorkflowName(hatchet: HatchetClient, definition: Definition, method: Method): string {
  return `${spaceOf(hatchet, definition)}.${method.name.toLowerCase()}`;
}

/** labelOf returns the name and the value of the label that offers a worker's room for the keys of a class. */
export function labelOf(hatchet: HatchetClient, definition: Definition): [string, string] {
  const { maxKeys, idleSeconds, ageSeconds } = definition;
  const space = spaceOf(hatchet, definition);
  const options = [
    maxKeys && `max=${maxKeys}`,
    idleSeconds && `idle=${idleSeconds}s`,
    ageSeconds && `age=${ageSeconds}s`,
    `free=${space}-free`,
    'state=memory', // otherwise an agent would stop the program without free runs
  ];
  return [`limpet.key.${space}`, options.filter(Boolean).join(' ')];
}

/** workflowsOf returns a workflow for each method of a class, and its free workflow. */
export function workflowsOf(hatchet: HatchetClient, instances: Instances): Workflow[] {
  const { definition } = instances;
  const space = spaceOf(hatchet, definition);
  const methods = definition.methods.map((method) => {
    const workflow = hatchet.workflow<{ input?: never }>({
      name: methodWorkflowName(hatchet, definition, method),
      concurrency: {
        name: `limpet.key.${space}`,
        isTenantScoped: true,
        expression: 'input.key',
        maxRuns: 1,
        limitStrategy: ConcurrencyLimitStrategy.GROUP_ROUND_ROBIN,
      },
    });
    workflow.task({
      name: method.name.toLowerCase(),
      retries: method.retries,
      executionTimeout: `${method.timeoutSeconds}s`,
      fn: async ({ input }, context) => {
        const { 'limpet.pin.key': key, 'limpet.pin.fence': fence } = context.additionalMetadata();
        const output = await runTask(hatchet, context, key, fence, (task) => instances.call(method, input, task));
        return { output: output as never };
      },
    });
    return workflow;
  });
  const free = hatchet.workflow<{ key: string; fence: string }>({ name: `${space}-free` });
  free.task({
    name: 'free',
    retries: freeRetries,
    backoff: { factor: 1 }, // one second between attempts
    executionTimeout: '10m',
    scheduleTimeout: '24h',
    fn: async ({ key, fence }, context) => {
      await runTask(hatchet, context, key, fence, (task) => instances.free(task, context.retryCount() >= freeRetries));
      return {};
    },
  });
  return [...methods, free];
}

/** runTask calls fn with the Task for a context of the SDK, and then waits until all streamed text has been sent. */
async function runTask<T>(
  hatchet: HatchetClient,
  context: Context<unknown>,
  key: string | undefined,
  fence: string | undefined,
  fn: (task: Task) => Promise<T>,
): Promise<T> {
  if (!key || !(Number(fence) > 0)) {
    throw new NonRetryableError('the task has no fence: a class needs a Limpet cluster, and the key strategy HARD');
  }
  const { signal } = context.abortController;
  const unsent = new Set<Promise<unknown>>();
  const stream = async (text: string) => {
    if (signal.aborted) return;
    const sent: Promise<unknown> = sendChunk(hatchet, context, text).then(() => unsent.delete(sent));
    unsent.add(sent);
    if (unsent.size > maxUnsentChunks) await sent;
  };
  try {
    return await fn({ key, fence: Number(fence), runId: context.workflowRunId(), signal, context, stream });
  } catch (error) {
    // A method can await a promise of an earlier call. The SDK reports nothing for its error, so the key would be blocked.
    if (isTaskRunTerminatedError(error) && !signal.aborted) {
      throw new Error('the method has awaited a promise that failed when another task was cancelled', { cause: error });
    }
    throw error instanceof Error ? error : new Error(messageOf(error)); // the SDK reports nothing for other values
  } finally {
    await Promise.all(unsent);
  }
}

/** sendChunk is like the SDK's putStream, but resolves only when the cluster has the chunk. It never rejects. */
async function sendChunk(hatchet: HatchetClient, context: Context<unknown>, text: string): Promise<void> {
  const chunk = {
    taskRunExternalId: context.taskRunExternalId(),
    createdAt: new Date(),
    message: Buffer.from(text),
    eventIndex: context._incrementStreamIndex(),
  };
  const log = hatchet.config.logger('Limpet', hatchet.config.log_level);
  try {
    await retrier(() => hatchet.events.client.putStreamEvent(chunk), log, { shouldRetry: () => !context.cancelled });
  } catch (error) {
    if (!context.cancelled) log.warn(`could not stream text of run ${context.workflowRunId()}: ${messageOf(error)}`);
  }
}
