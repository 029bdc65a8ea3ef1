// Executes the durable tasks of tests/hatchet/conformance/durable/driver.py, which describes the settings, steps and records.
import { appendFileSync } from 'node:fs';

import { HatchetClient, StickyStrategy, type Context, type DurableContext } from '@hatchet-dev/typescript-sdk';

type Step = { kind: string; key: string; seconds: number };
type Program = { tag: string; steps: Step[] };
type Spec = { name: string; hard: boolean; retries: number; timeout: number; ttl: number };

const settings = JSON.parse(process.env.DURABLE_SETTINGS ?? '') as { name: string; records: string; workflows: Spec[] };
const hatchet = HatchetClient.init();

function record(ctx: Context<Program>, tag: string, step: number, value: string): void {
  const resumed = ctx.additionalMetadata()['limpet.resumed'] ?? '';
  const line = { tag, step, value, time: Date.now() / 1000, pid: process.pid, retries: ctx.retryCount(), resumed };
  appendFileSync(settings.records, JSON.stringify(line) + '\n');
}

const child = hatchet.task({
  name: `${settings.name}-child`,
  retries: 3,
  executionTimeout: '10s',
  fn: async ({ tag }: Program, ctx) => {
    record(ctx, tag, -1, ctx.workflowRunId());
    return { value: ctx.workflowRunId() };
  },
});

async function take(ctx: DurableContext<Program>, tag: string, step: Step): Promise<string> {
  const input = { tag, steps: [] };
  switch (step.kind) {
    case 'sleep':
      await ctx.sleepFor(`${step.seconds}s`);
      return '';
    case 'work':
      await new Promise((resolve) => setTimeout(resolve, 700));
      return '';
    case 'event':
      return (await ctx.waitForEvent(step.key)).value;
    case 'approval':
      return (await ctx.waitForEvent('approved', undefined, undefined, tag, '5m')).value;
    case 'memo':
      return (await ctx.now()).toISOString();
    case 'child':
      return (await child.run(input)).value;
    default:
      return (await child.run([input, input, input])).map((result) => result.value).join(' ');
  }
}

const declare = (spec: Spec) =>
  hatchet.durableTask({
    name: spec.name,
    ...(spec.hard ? { sticky: StickyStrategy.HARD } : {}),
    retries: spec.retries,
    executionTimeout: `${spec.timeout}s`,
    evictionPolicy: { ttl: `${spec.ttl}s`, allowCapacityEviction: true },
    fn: async ({ tag, steps }: Program, ctx) => {
      record(ctx, tag, 0, '');
      for (const [i, step] of steps.entries()) record(ctx, tag, i + 1, await take(ctx, tag, step));
      return {};
    },
  });

const worker = await hatchet.worker(settings.name, { workflows: [child, ...settings.workflows.map(declare)] });
await worker.start();
