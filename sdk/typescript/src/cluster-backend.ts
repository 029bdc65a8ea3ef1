import { createHash, randomUUID } from 'node:crypto';
import HatchetError from '@hatchet-dev/typescript-sdk/util/errors/hatchet-error';
import type { HatchetClient } from '@hatchet-dev/typescript-sdk/v1';
import { parentRunContextManager } from '@hatchet-dev/typescript-sdk/v1/parent-run-context-vars';
import { Api, ClusterError } from './api.js';
import { type Backend, type Call, CallError, type Request } from './caller.js';
import { RunFollower, reasonOf } from './follow-run.js';
import { isInsideHook } from './instances.js';
import { KeyQueue } from './key-queue.js';
import { methodWorkflowName } from './workflows.js';

/** ClusterBackend starts calls through the SDK. Inside a task, a call is a child run, to which the task lends slots. */
export class ClusterBackend implements Backend {
  readonly #api: Api;
  // Concurrent triggers could overtake each other, so each one waits for the previous trigger of its key.
  readonly #triggers = new KeyQueue();

  constructor(private readonly hatchet: HatchetClient) {
    this.#api = new Api(hatchet);
  }

  async start(request: Request): Promise<Call<unknown>> {
    const { definition, method, key, input } = request;
    const name = methodWorkflowName(this.hatchet, definition, method);
    const parent = parentRunContextManager.getContext();
    const options = {
      additionalMetadata: { ...metadataOf(request), 'limpet.request_id': randomUUID() },
      ...(parent && { childKey: isInsideHook() ? randomUUID() : nextChildKey(parent, request) }),
    };
    const workflow = this.hatchet.workflow({ name });
    const run = await this.#triggers.run(`${definition.name}/${key}`, () => {
      request.signal?.throwIfAborted();
      return workflow.runNoWait({ key, input } as never, options).catch((error) => {
        throw error instanceof HatchetError ? new ClusterError(`can't call ${method.title}: ${error.message}`) : error;
      });
    });
    const runId = await run.runId;
    const signals = [request.signal, parent?.signal].filter((signal) => signal !== undefined);
    const signal = signals.length > 1 ? AbortSignal.any(signals) : signals[0];
    const follower = new RunFollower(this.#api, runId, signal);
    return {
      runId,
      result: () => follower.result(),
      cancel: async () => {
        const path = `/api/v1/stable/tenants/${this.hatchet.tenantId}/tasks/cancel`;
        await this.#api.json({ path, body: { externalIds: [runId] }, timeoutMs: 30_000 });
      },
      [Symbol.asyncIterator]: () => follower.chunks(),
    };
  }

  async call(request: Request): Promise<unknown> {
    const durable = parentRunContextManager.getContext()?.durableContext;
    if (!durable) return (await this.start(request)).result();

    // In a durable task, the call is a step. Each attempt must send the same request, so it has no random ID.
    const { definition, method, key, input } = request;
    const name = methodWorkflowName(this.hatchet, definition, method);
    try {
      const options = { additionalMetadata: metadataOf(request) };
      const result = await durable.spawnChild(name, { key, input } as never, options);
      return (result as { output?: unknown }).output ?? null;
    } catch (error) {
      // Other errors, such as an eviction, are meant for the SDK.
      throw error?.constructor === HatchetError
        ? new CallError(undefined, 'FAILED', reasonOf((error as Error).message))
        : error;
    }
  }
}

function metadataOf({ metadata, release }: Request): Record<string, string> {
  return { ...metadata, ...(release && { 'limpet.release': 'true' }) };
}

const callCounts = new WeakMap<object, Map<string, number>>();

/**
 * nextChildKey identifies a call among the children of a task, so that a retry of the task gets the same run for the
 * same call. The SDK's default, the position of the call, would confuse calls, as only some attempts run `load`.
 * Calls in hooks don't use it: each `load` must read the store again, and each `save` must write again.
 */
function nextChildKey(parent: object, { definition, method, key, input }: Request): string {
  const call = JSON.stringify([definition.name, method.name, key, input]);
  const hash = createHash('sha256').update(call).digest('base64url');
  const counts = callCounts.get(parent) ?? new Map<string, number>();
  const count = (counts.get(hash) ?? 0) + 1;
  callCounts.set(parent, counts.set(hash, count));
  return `${hash}-${count}`;
}
