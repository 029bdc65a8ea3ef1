// Makes calls of the TypeScript SDK for the driver. Caller in tests/hatchet/driver/testbed.py describes the protocol, and
// tests/hatchet/python/caller.py the operations.
import { appendFileSync } from 'node:fs';
import { createInterface } from 'node:readline';

import { IdempotencyCollisionError, type JsonObject, RateLimitDuration } from '@hatchet-dev/typescript-sdk';
import { V1WebhookHMACAlgorithm, V1WebhookHMACEncoding, V1WebhookSourceName } from '@hatchet-dev/typescript-sdk/clients/rest/generated/data-contracts.js';

import { hatchet, message, standalone, workflows } from './declare.js';

/** The arguments of all operations. Each operation gets only its own. */
type Args = Record<'workflow' | 'run' | 'key' | 'scope' | 'expression' | 'event' | 'name' | 'id' | 'header' | 'secret', string> &
  Record<'limit' | 'at_ms', number> & { input: JsonObject | null; payload: JsonObject; metadata: Record<string, string> };

/** The outputs by task of the runs that this process has started. */
const outputs = new Map<string, Promise<unknown>>();

const operations: Record<string, (args: Args) => Promise<unknown>> = {
  async ping() {},

  async trigger({ workflow, input, metadata }) {
    const declared = standalone.get(workflow) ?? workflows.get(workflow) ?? hatchet.workflow<any, any>({ name: workflow });
    try {
      const ref = await declared.runNoWait(input ?? ({} as JsonObject), metadata ? { additionalMetadata: metadata } : {});
      const output = ref.output.then((value: unknown) => (standalone.has(workflow) ? { [workflow]: value } : value));
      output.catch(() => {}); // otherwise Node.js exits if the run fails before the driver asks for its result
      const run = await ref.runId;
      outputs.set(run, output);
      return run;
    } catch (err) {
      if (err instanceof IdempotencyCollisionError) return err.existingRunExternalId;
      throw err;
    }
  },

  result: ({ run }) => outputs.get(run) ?? hatchet.runRef(run).output,

  get_metadata: async ({ run }) => (await hatchet.runs.get(run)).run.additionalMetadata,

  /** Returns the status and the outputs by task, from GetRunDetails. */
  async get_details({ run }) {
    const { status, taskRuns } = await hatchet.runs.getDetails(run);
    return { status, outputs: Object.fromEntries(Object.values(taskRuns).map((task) => [task.readableId, task.output])) };
  },

  put_rate_limit: ({ key, limit }) => hatchet.ratelimits.upsert({ key, limit, duration: RateLimitDuration.SECOND }),

  async create_filter({ workflow, scope, expression, payload }) {
    await hatchet.filters.create({ workflowId: (await hatchet.workflows.get(workflow)).metadata.id, scope, expression, payload });
  },

  list_filters: async ({ scope }) => ((await hatchet.filters.list(scope ? { scopes: [scope] } : undefined)).rows ?? []).map((one) => one.payload),

  push: async ({ key, payload, scope }) => (await hatchet.events.push(key, payload, { scope })).eventId,

  async list_event_runs({ event }) {
    const { data } = await hatchet.api.v1EventGet(hatchet.tenantId, event);
    return (data.triggeredRuns ?? []).map((run) => run.workflowRunId);
  },

  create_cron: ({ workflow, name, expression, metadata }) => hatchet.crons.create(workflow, { name, expression, input: {}, additionalMetadata: metadata }),

  list_crons: async ({ name }) => ((await hatchet.crons.list(name ? { cronName: name } : {})).rows ?? []).map((one) => one.metadata.id),

  delete_cron: ({ id }) => hatchet.crons.delete(id),

  schedule: ({ workflow, at_ms, metadata }) => hatchet.schedules.create(workflow, { triggerAt: new Date(at_ms), input: {}, additionalMetadata: metadata }),

  has_webhook: async ({ name }) => ((await hatchet.webhooks.list({ webhookNames: [name] })).rows ?? []).length > 0,

  create_webhook: ({ name, expression, header, secret }) =>
    hatchet.webhooks.create({
      name,
      sourceName: V1WebhookSourceName.GITHUB,
      eventKeyExpression: expression,
      auth: { algorithm: V1WebhookHMACAlgorithm.SHA256, encoding: V1WebhookHMACEncoding.HEX, signatureHeaderName: header, signingSecret: secret },
    }),

  register_webhook_worker: ({ id }) =>
    hatchet.dispatcher.client.register({ workerName: 'webhook', actions: ['kid:kid'], services: [], slots: 1, labels: {}, webhookId: id }),
};

async function answer({ id, op, args }: { id: number; op: string; args: Args }): Promise<void> {
  const outcome = await operations[op]!(args).then(
    (value) => ({ value }),
    (err: unknown) => ({ error: message(err) }),
  );
  appendFileSync(Number(process.env.ANSWERS_FD), JSON.stringify({ id, ...outcome }) + '\n');
}

for await (const line of createInterface({ input: process.stdin })) void answer(JSON.parse(line));
process.exit(0); // the client keeps its connection open
