// Declares the workflows that test the promises. The driver and the workers use the same declarations. The tasks record
// their execution in the worker's evidence file.
import {
  ConcurrencyLimitStrategy, type Context, type CreateWorkflowOpts, type CreateWorkflowTaskOpts, type HatchetClient, type JsonObject, RateLimitDuration,
  StickyStrategy,
} from '@hatchet-dev/typescript-sdk';

import type { Recorder } from '../../sdk/typescript/src/evidence.js';
import { message, sleep } from '../../sdk/typescript/src/wait.js';
import { declareSnippet } from './snippet.js';

export type Where = { worker: string };
export type Way = 'run' | 'runchild' | 'runmany';
export const ways: readonly Way[] = ['run', 'runchild', 'runmany'];
/** Errors for a child that the server must refuse, by the call that was used. An error is empty if the child was not refused. */
export type Refusals = Record<Way, string>;
type Strategy = (typeof StickyStrategy)[keyof typeof StickyStrategy];
type Nothing = Record<string, never>;
type Settings = Pick<Partial<CreateWorkflowOpts>, 'concurrency' | 'idempotency' | 'onEvents'>;
type RateLimits = NonNullable<CreateWorkflowTaskOpts['rateLimits']>;

/** Number of runs with the same key that a rate limit allows in a second. */
export const units = 4;

/** Key of events that start runs if they pass a filter. */
export const measured = 'conform-typescript:measured';

/** Key of events from the webhook. */
export const called = 'conform-typescript:called';

/** Maximum number of runs in a batch. */
export const batch = 4;

/** Number of failing attempts of a flaky task before it succeeds. */
export const failures = 2;

export function declareAll(hatchet: HatchetClient, recorder?: Recorder) {
  const write = (event: 'begin' | 'end', task: string, ctx: Context<any>) => {
    const worker = ctx.worker.id() ?? '';
    recorder?.write(event, {
      worker,
      task,
      taskRun: ctx.taskRunExternalId(),
      run: ctx.workflowRunId(),
      workflow: ctx.workflowNameV1(),
      attempt: ctx.retryCount(),
    });
    return { worker };
  };
  /** Returns a task function that records its execution and sleeps. */
  const body = (task: string, ms: number) => async (_: object, ctx: Context<any>): Promise<Where> => {
    write('begin', task, ctx);
    await sleep(ms);
    return write('end', task, ctx);
  };
  /** Declares a workflow with consecutive tasks. */
  const chain = (name: string, sticky: Strategy, scheduleTimeout: `${number}s`, bodies: Record<string, number>) => {
    const workflow = hatchet.workflow<Nothing, Record<string, Where>>({ name, sticky });
    let before: ReturnType<typeof workflow.task>[] = [];
    for (const [task, ms] of Object.entries(bodies)) {
      before = [workflow.task({ name: task, parents: before, scheduleTimeout, fn: body(task, ms) })];
    }
    return workflow;
  };
  /** Declares a workflow with two parallel tasks and a third task that needs both. */
  const dag = (name: string, sticky: Strategy) => {
    const workflow = hatchet.workflow<Nothing, Record<string, Where>>({ name, sticky });
    const left = workflow.task({ name: 'left', fn: body('left', 150) });
    const right = workflow.task({ name: 'right', fn: body('right', 150) });
    workflow.task({ name: 'join', parents: [left, right], fn: body('join', 20) });
    return workflow;
  };
  /** Declares a workflow with the given settings and two consecutive tasks. The rate limits apply to the first task. */
  const line = <I extends JsonObject>(name: string, sticky: Strategy, ms: number, settings: Settings = {}, rateLimits: RateLimits = []) => {
    const workflow = hatchet.workflow<I, Record<string, Where>>({ name, sticky, ...settings });
    const first = workflow.task({ name: 'first', rateLimits, fn: body('first', ms) });
    workflow.task({ name: 'second', parents: [first], fn: body('second', 20) });
    return workflow;
  };
  /** Declares a workflow with a batch task and a task after it. In this SDK, batch tasks can't have parents. */
  const batched = () => {
    const workflow = hatchet.workflow<Nothing, { together: Where & { runs: number }; second: Where }>({ name: 'conform-batched', sticky: StickyStrategy.HARD });
    const together = workflow.batchTask({
      name: 'together',
      batch: { maxSize: batch, maxInterval: 300 },
      fn: (runs: Record<string, Nothing>, ctx) => {
        const answer = { worker: ctx.worker.id() ?? '', runs: Object.keys(runs).length };
        return Object.fromEntries(Object.keys(runs).map((run) => [run, answer]));
      },
    });
    workflow.task({ name: 'second', parents: [together], fn: body('second', 20) });
    return workflow;
  };
  /** Declares a workflow with a concurrency limit of one run for each key. */
  const limited = (name: string, sticky: Strategy, limitStrategy: ConcurrencyLimitStrategy, ms: number) =>
    line<{ key: string }>(name, sticky, ms, { concurrency: { expression: 'input.key', maxRuns: 1, limitStrategy } });
  /** Declares a workflow whose concurrency limit is shared with other workflows. */
  const sharing = (name: string) => line<{ key: string }>(name, StickyStrategy.HARD, 150, {
    concurrency: { name: 'conform-shared', isTenantScoped: true, expression: 'input.key', maxRuns: 1, limitStrategy: ConcurrencyLimitStrategy.GROUP_ROUND_ROBIN },
  });
  /** Declares a workflow with a task that pins the run and a task whose first attempts fail. */
  const flaky = (name: string, sticky: Strategy) => {
    const workflow = hatchet.workflow<Nothing, Record<string, Where>>({ name, sticky });
    const left = workflow.task({ name: 'left', fn: body('left', 20) });
    // If a node dies, a task run may be assigned again. So the attempt number doesn't count the failures.
    const failed = new Map<string, number>();
    workflow.task({
      name: 'flaky',
      parents: [left],
      retries: failures + 1,
      fn: async (_, ctx) => {
        const place = write('begin', 'flaky', ctx);
        const before = failed.get(ctx.taskRunExternalId()) ?? 0;
        if (before < failures) {
          failed.set(ctx.taskRunExternalId(), before + 1);
          throw new Error(`attempt ${ctx.retryCount()} fails on purpose`);
        }
        return place;
      },
    });
    return workflow;
  };
  const leaf = (name: string, sticky?: Strategy) =>
    hatchet.task({ name, ...(sticky === undefined ? {} : { sticky }), fn: body(name, 10) });

  const child = leaf('conform-child', StickyStrategy.SOFT);
  const plain = leaf('conform-plain');
  const plainRun = leaf('conform-plain-run');
  const absent = leaf('conform-absent', StickyStrategy.SOFT);
  const absentRun = leaf('conform-absent-run', StickyStrategy.SOFT);
  const slotSoft = leaf('conform-slot-soft-child', StickyStrategy.SOFT);
  const slotHard = leaf('conform-slot-hard-child', StickyStrategy.HARD);

  const spawn = async (ctx: Context<any>, of: typeof child, way: Way, count: number): Promise<Where[]> => {
    const each = Array.from({ length: count }, () => ({}) as Nothing);
    if (way === 'runmany') return of.runMany(each.map((input) => ({ input, opts: { sticky: true } })));
    if (way === 'run') return Promise.all(each.map((input) => of.run(input, { sticky: true })));
    return Promise.all(each.map((input) => ctx.runChild<Nothing, Where>(of, input, { sticky: true })));
  };
  const parent = hatchet.task({
    name: 'conform-parent',
    sticky: StickyStrategy.SOFT,
    executionTimeout: '40s',
    fn: async (input: { way: Way; count: number }, ctx): Promise<Where & { children: string[] }> => {
      const place = write('begin', 'parent', ctx);
      const places = await spawn(ctx, child, input.way, input.count);
      return { ...place, children: places.map((p) => p.worker) };
    },
  });
  const refused = hatchet.task({
    name: 'conform-refused',
    sticky: StickyStrategy.SOFT,
    executionTimeout: '80s', // the SDK repeats each refused call for about 20 seconds
    // Two calls must not get the same child. They share an index of children, so the refused calls come first, one
    // after the other.
    fn: async ({ kind }: { kind: 'plain' | 'absent' }, ctx): Promise<Where & { refusals: Refusals }> => {
      const text = (spawned: Promise<unknown>) => spawned.then(() => '', (err: unknown) => message(err) || 'an error without a text');
      const place = write('begin', 'refused', ctx);
      const [by, byRun] = kind === 'plain' ? [plain, plainRun] : [absent, absentRun];
      const runchild = await text(ctx.runChild(by, {}, { sticky: true }));
      const runmany = await text(by.runManyNoWait([{ input: {}, opts: { sticky: true } }]));
      const run = await text(byRun.runNoWait({}, { sticky: true }));
      return { ...place, refusals: { run, runchild, runmany } };
    },
  });
  const slotParent = hatchet.task({
    name: 'conform-slot-parent',
    sticky: StickyStrategy.SOFT,
    executionTimeout: '12s',
    fn: async (input: { hard: boolean }, ctx): Promise<Where & { child: string; refused: string }> => {
      const place = write('begin', 'slot-parent', ctx);
      try {
        const spawned = await ctx.runNoWaitChild<Nothing, Where>(input.hard ? slotHard : slotSoft, {}, { sticky: true });
        return { ...place, child: (await spawned.output).worker, refused: '' };
      } catch (err) {
        return { ...place, child: '', refused: message(err) };
      }
    },
  });
  const { SOFT, HARD } = StickyStrategy;
  return {
    main: {
      soft: dag('conform-soft', SOFT),
      hard: dag('conform-hard', HARD),
      limited: limited('conform-limited', HARD, ConcurrencyLimitStrategy.GROUP_ROUND_ROBIN, 150),
      sharedA: sharing('conform-shared-a'),
      sharedB: sharing('conform-shared-b'),
      latest: limited('conform-latest', SOFT, ConcurrencyLimitStrategy.CANCEL_IN_PROGRESS, 3000),
      rateLimited: line<{ key: string }>('conform-rate-limited', HARD, 20, {}, [
        { staticKey: 'conform-typescript', units: 1 },
        { dynamicKey: 'input.key', units: 1, limit: units, duration: RateLimitDuration.SECOND },
      ]),
      filtered: line<{ size: number }>('conform-filtered', HARD, 20, { onEvents: [measured] }),
      called: line<Nothing>('conform-called', HARD, 20, { onEvents: [called] }),
      timed: line<Nothing>('conform-timed', HARD, 20),
      batched: batched(),
      once: line<{ key: string }>('conform-once', HARD, 500, {
        idempotency: { strategy: 'ttl', expression: "'conform-typescript:' + input.key", ttlMs: 600_000 },
      }),
      flakySoft: flaky('conform-flaky-soft', SOFT),
      flakyHard: flaky('conform-flaky-hard', HARD),
      ...{ child, plain, plainRun, parent, refused },
      ...(({ child: snippetChild, sticky }) => ({ snippetChild, sticky }))(declareSnippet(hatchet)),
    },
    /** For workers with one slot. Only they register the workflows `absent` and `absentRun`. */
    oneSlot: { slotParent, slotSoft, slotHard, absent, absentRun },
    /** For workers that are paused, frozen and killed. */
    faulty: {
      hold: chain('conform-hold', HARD, '60s', { first: 4000, second: 20 }),
      move: chain('conform-move', SOFT, '60s', { first: 500, second: 1000, third: 20 }),
      strand: chain('conform-strand', HARD, '4s', { first: 1500, second: 20 }),
    },
  };
}

export type Workflows = ReturnType<typeof declareAll>;
export type Group = keyof Workflows;
