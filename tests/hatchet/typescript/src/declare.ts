// Declares the workflows in TEST_SETTINGS, which tests/hatchet/driver/specs.py describes, and the documented example.
import { appendFileSync, existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import {
  ConcurrencyLimitStrategy,
  type Context,
  HatchetClient,
  type JsonObject,
  RateLimitDuration,
  StickyStrategy,
  type TaskWorkflowDeclaration,
  type WorkflowDeclaration,
} from '@hatchet-dev/typescript-sdk';

import { declareSnippet } from './snippet.js';

type Task = {
  name: string;
  kind: 'sleep' | 'gate' | 'flaky' | 'spawn' | 'batch';
  seconds: number;
  parents: string[];
  retries: number;
  timeout: number;
  schedule_timeout: number;
  rate: number;
  count: number;
};
type Spec = {
  name: string;
  sticky: 'SOFT' | 'HARD' | '';
  tasks: Task[];
  events: string[];
  limit: 'GROUP_ROUND_ROBIN' | 'CANCEL_IN_PROGRESS' | '';
  limit_name: string;
  is_idempotent: boolean;
};
type Settings = { workflows: Spec[]; evidence: string; name: string; slots: number; offers: string[] };
type Step = { workflow: string; ways: string[]; wait: boolean };
type Input = { gate?: string; steps?: Step[] };
type Where = { worker: string };

export const settings = JSON.parse(process.env.TEST_SETTINGS ?? '') as Settings;
export const hatchet = HatchetClient.init();
/** The workflows with one task, whose result is the output of this task. */
export const standalone = new Map<string, TaskWorkflowDeclaration<any, any>>();
export const workflows = new Map<string, WorkflowDeclaration<any, any>>();
/** The number of attempts of each task run that this process has executed. */
const attempts = new Map<string, number>();

/** Returns the message of a thrown value. Some promises of the SDK reject with an array of texts. */
export function message(err: unknown): string {
  if (Array.isArray(err)) return err.map(message).join('; ');
  return (err instanceof Error ? err.message : String(err)) || 'an error without a text';
}

/** Writes a line in the format of tests/hatchet/python/evidence.py. */
function record(event: 'begin' | 'end', workflow: string, task: string, ctx: Context<any>): void {
  const ids = { worker: ctx.worker.id() ?? '', task_run: ctx.taskRunExternalId(), run: ctx.workflowRunId() };
  const line = { event, at: Date.now() / 1000, pid: process.pid, name: settings.name, ...ids, task, workflow, attempt: ctx.retryCount() };
  appendFileSync(join(settings.evidence, `${settings.name}-${process.pid}.jsonl`), JSON.stringify(line) + '\n');
}

async function startChildren({ workflow, ways, wait }: Step, ctx: Context<any>): Promise<Where[]> {
  const child = standalone.get(workflow)!;
  const opts = { sticky: true };
  if (ways[0] === 'runmany') {
    const runs = ways.map(() => ({ input: {}, opts }));
    return wait ? child.runMany(runs) : Promise.all((await child.runManyNoWait(runs)).map((ref) => ref.output));
  }
  // runChild sends the worker's id to the server, and run doesn't.
  const start = async (way: string): Promise<Where> => {
    if (way === 'run') return wait ? child.run({}, opts) : (await child.runNoWait({}, opts)).output;
    return wait ? ctx.runChild<{}, Where>(child, {}, opts) : (await ctx.runNoWaitChild<{}, Where>(child, {}, opts)).output;
  };
  return Promise.all(ways.map(start));
}

async function execute(task: Task, input: Input, ctx: Context<any>): Promise<JsonObject> {
  switch (task.kind) {
    case 'gate':
      while (!existsSync(input.gate!)) await sleep(100);
      return {};
    case 'flaky': {
      const earlier = attempts.get(ctx.taskRunExternalId()) ?? 0;
      attempts.set(ctx.taskRunExternalId(), earlier + 1);
      if (Math.min(earlier, ctx.retryCount()) < task.count) throw new Error(`attempt ${ctx.retryCount()} fails on purpose`);
      return {};
    }
    case 'spawn': {
      const steps = [];
      for (const step of input.steps!) {
        try {
          steps.push({ workers: (await startChildren(step, ctx)).map((child) => child.worker), error: '' });
        } catch (err) {
          steps.push({ workers: [], error: message(err) });
        }
      }
      return { steps };
    }
    default:
      await sleep(1000 * task.seconds);
      return {};
  }
}

function taskOptions(workflow: string, task: Task) {
  const rateLimits = [
    { staticKey: 'shared', units: 1 },
    { dynamicKey: 'input.key', units: 1, limit: task.rate, duration: RateLimitDuration.SECOND },
  ];
  return {
    name: task.name,
    retries: task.retries,
    ...(task.timeout ? { executionTimeout: `${task.timeout}s` as const } : {}),
    ...(task.schedule_timeout ? { scheduleTimeout: `${task.schedule_timeout}s` as const } : {}),
    ...(task.rate ? { rateLimits } : {}),
    fn: async (input: Input, ctx: Context<any>): Promise<Where> => {
      record('begin', workflow, task.name, ctx);
      const output = await execute(task, input, ctx);
      record('end', workflow, task.name, ctx);
      return { ...output, worker: ctx.worker.id() ?? '' };
    },
  };
}

function declare(spec: Spec): void {
  const sticky = spec.sticky ? { sticky: StickyStrategy[spec.sticky] } : {};
  if (spec.tasks.length === 1) {
    standalone.set(spec.name, hatchet.task({ ...taskOptions(spec.name, spec.tasks[0]!), ...sticky }));
    return;
  }
  const shared = spec.limit_name ? { name: spec.limit_name, isTenantScoped: true } : {};
  const workflow = hatchet.workflow<any, any>({
    name: spec.name,
    onEvents: spec.events,
    ...sticky,
    ...(spec.limit ? { concurrency: { expression: 'input.key', maxRuns: 1, limitStrategy: ConcurrencyLimitStrategy[spec.limit], ...shared } } : {}),
    ...(spec.is_idempotent ? { idempotency: { strategy: 'ttl', expression: "'once:' + input.key", ttlMs: 600_000 } } : {}),
  });
  const batch = (runs: Record<string, unknown>, ctx: Context<any>) => {
    const ids = Object.keys(runs);
    return Object.fromEntries(ids.map((run) => [run, { worker: ctx.worker.id() ?? '', runs: ids.length }]));
  };
  const declared = new Map<string, any>();
  for (const task of spec.tasks) {
    declared.set(
      task.name,
      task.kind === 'batch'
        ? workflow.batchTask({ name: task.name, batch: { maxSize: task.count, maxInterval: 1000 * task.seconds }, fn: batch })
        : workflow.task({ ...taskOptions(spec.name, task), parents: task.parents.map((parent) => declared.get(parent)) }),
    );
  }
  workflows.set(spec.name, workflow);
}

for (const task of Object.values(declareSnippet(hatchet))) standalone.set(task.name, task);
settings.workflows.forEach(declare);
