import { createHash, randomUUID } from 'node:crypto';
import HatchetError from '@hatchet-dev/typescript-sdk/util/errors/hatchet-error';
import { type RetrierConfig, retrier } from '@hatchet-dev/typescript-sdk/util/retrier';
import type { HatchetClient } from '@hatchet-dev/typescript-sdk/v1';
import { parentRunContextManager } from '@hatchet-dev/typescript-sdk/v1/parent-run-context-vars';
import { Api, ClusterError } from './api.js';
import { type Backend, type Call, CallError, type Request } from './caller.js';
import { RunFollower } from './follow-run.js';
import { isInsideHook } from './instances.js';
import { KeyQueue } from './key-queue.js';
import { methodWorkflowName } from './workflows.js';

/** ClusterBackend starts calls through the SDK. Inside a task, a call is a child run, to which the task lends slots. */
export class ClusterBackend implements Backend {
  readonly #api: Api;
  readonly #admin: HatchetClient['admin'];
  // Concurrent triggers could overtake each other, so each one waits for the previous trigger of its key.
  readonly #triggers = new KeyQueue();

  constructor(private readonly hatchet: HatchetClient) {
    this.#api = new Api(hatchet);
    // The SDK repeats even a refused trigger for 13 seconds. This view of its client makes one attempt, and logs nothing.
    this.#admin = Object.assign(Object.create(hatchet.admin), {
      config: { ...hatchet.config, retrier: { maxAttempts: 1 } },
      logger: { error() {} },
    });
  }

  async start(request: Request): Promise<Call<unknown>> {
    const { definition, method, key, input } = request;
    const name = methodWorkflowName(this.hatchet, definition, method);
    const parent = parentRunContextManager.getContext();
    const options = {
      additionalMetadata: { ...metadataOf(request), 'limpet.request_id': randomUUID() },
      ...(parent && {
        parentId: parent.parentId,
        parentTaskRunExternalId: parent.parentTaskRunExternalId,
        childIndex: parent.childIndex,
        childKey: isInsideHook() ? randomUUID() : nextChildKey(parent, request),
      }),
    };
    parentRunContextManager.incrementChildIndex(1);
    const run = await this.#triggers.run(`${definition.name}/${key}`, () => {
      request.signal?.throwIfAborted();
      parent?.signal?.throwIfAborted();
      const trigger = () => this.#admin.runWorkflow(name, { key, input }, options);
      const retries = {
        ...(this.hatchet.config.retrier as RetrierConfig),
        shouldRetry: (error: unknown) => !isRefusal(error),
      };
      return retrier(trigger, this.hatchet.admin.logger, retries).catch((error) => {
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
    if (request.signal) {
      throw new TypeError(`${method.title}: the option signal can't stop a step of a durable task; remove it`);
    }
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

/** isRefusal reports whether repeating a trigger is pointless. The SDK keeps the gRPC status only in the message. */
function isRefusal(error: unknown): boolean {
  if (!(error instanceof HatchetError)) return true;
  return /^\S+ (INVALID_ARGUMENT|NOT_FOUND|PERMISSION_DENIED|UNAUTHENTICATED):/.test(error.message);
}

/** reasonOf returns the message of a failed step. The SDKs add the stack: TypeScript in JSON, and Python as text. */
export function reasonOf(error: string): string {
  try {
    const { message } = JSON.parse(error);
    return typeof message === 'string' ? message : error;
  } catch {
    return error.split('\nTraceback (most recent call last):')[0] ?? error;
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
