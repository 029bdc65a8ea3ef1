// Executes the programs of programs/program.py with the TypeScript SDK, and writes the journal that programs/oracle.py reads.
import { appendFileSync, existsSync, writeFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

import { HatchetClient, NonRetryableError, Or, type DurableContext } from '@hatchet-dev/typescript-sdk';

type Node = {
  kind: string;
  id: number;
  parts: Node[];
  then: Node[];
  seconds: number;
  millis: number[];
  delays: number[];
  looks_back: boolean;
  count: number;
  fails: boolean;
  has_child_key: boolean;
};
type ProgramInput = { tag: string; root: Node };
type ChildInput = { tag: string; node: number; label: string; millis: number; fails: boolean };
type ChildOutput = { label: string; run: string };
type Spec = { name: string; retries: number; timeout: number; ttl: number };
type Result = [value: string, detail?: string];

const plannedFailure = 'planned failure';
const unknownWorkflow = 'never-deployed';
const settings = JSON.parse(process.env.DURABLE_SETTINGS ?? '') as { name: string; records: string; workflows: Spec[] };
const hatchet = HatchetClient.init();

function record(tag: string, event: string, node: number, attempt: number, value = '', detail = ''): void {
  appendFileSync(settings.records, JSON.stringify({ tag, event, node, attempt, value, detail, time: Date.now() / 1000 }) + '\n');
}

const declareChild = (name: string, keyExpression?: string) =>
  hatchet.task<ChildInput, ChildOutput>({
    name,
    retries: 20,
    executionTimeout: '15s',
    ...(keyExpression ? { idempotency: { strategy: 'ttl', expression: keyExpression, ttlMs: 3_600_000 } } : {}),
    fn: async (input, ctx) => {
      record(input.tag, 'child', input.node, 0, input.label, ctx.workflowRunId());
      await pause(input.millis);
      if (input.fails) throw new NonRetryableError(plannedFailure);
      return { label: input.label, run: ctx.workflowRunId() };
    },
  });

const child = declareChild(`${settings.name}-child`);
const keyed = declareChild(`${settings.name}-keyed`, "input.tag + '/' + input.label");
const missing = declareChild(unknownWorkflow);

class Attempt {
  private hasEnded = false;
  private fail: (err: unknown) => void = () => {};

  constructor(
    private readonly ctx: DurableContext<ProgramInput>,
    private readonly tag: string,
  ) {}

  // Returns the result of the program. An error in any branch fails the attempt, also in the loser of a race.
  async run(root: Node): Promise<string> {
    try {
      return await new Promise<string>((resolve, reject) => {
        this.fail = reject;
        this.execute(root).then(resolve, reject);
      });
    } catch (err) {
      if (!this.ctx.cancelled) this.record('error', root, String(err));
      throw err;
    } finally {
      this.hasEnded = true;
    }
  }

  private record(event: string, node: Node, value?: string, detail?: string): void {
    record(this.tag, event, node.id, this.ctx.invocationCount, value, detail);
  }

  private branch(node: Node): Promise<string> {
    const result = this.execute(node);
    result.catch(this.fail);
    return result;
  }

  private async execute(node: Node): Promise<string> {
    if (this.hasEnded || this.ctx.cancelled) throw new Error('the attempt has ended'); // promises can't be cancelled
    this.record('begin', node);
    const [value, detail] = await this.evaluate(node);
    this.record('end', node, value, detail);
    return value;
  }

  private async evaluate(node: Node): Promise<Result> {
    const key = `${this.tag}-${node.id}-event`;
    const values: string[] = [];
    switch (node.kind) {
      case 'sleep':
        await this.ctx.sleepFor(`${node.seconds}s`);
        return ['slept'];
      case 'event':
        return [await this.receive(node, key)];
      case 'messages':
        while (values.length < node.delays.length) values.push(await this.receive(node, key));
        return [values.join('+')];
      case 'either': {
        const result = await this.ctx.waitFor(Or({ sleepFor: `${node.seconds}s` }, { eventKey: key }));
        const matches = Object.entries<{ value: string }[]>(result.CREATE ?? {});
        return [matches.map(([name, found]) => (name === key ? found[0]?.value : 'slept')).join('+')];
      }
      case 'memo':
        return ['time', (await this.ctx.now()).toISOString()];
      case 'child':
      case 'keyed':
      case 'bulk':
      case 'missing':
        return this.awaitChildren(node);
      case 'detached': {
        const started = await child.runNoWait(this.childInput(node), node.has_child_key ? { childKey: `${node.id}` } : {});
        return ['started', await started.getWorkflowRunId()];
      }
      case 'work':
        await pause(node.millis[(this.ctx.invocationCount - 1) % node.millis.length]);
        return ['worked'];
      case 'throw': {
        const marker = `${settings.records}.${this.tag}-${node.id}.thrown`;
        if (existsSync(marker)) return ['passed'];
        writeFileSync(marker, '');
        throw new Error('planned retry');
      }
      case 'sequence':
        for (const part of node.parts) values.push(await this.execute(part));
        return [`(${values.join(' ')})`];
      case 'parallel':
        return [`[${(await Promise.all(node.parts.map((part) => this.branch(part)))).join(' ')}]`];
      case 'race': {
        const [winner, value] = await Promise.race(node.parts.map(async (part, i) => [i, await this.branch(part)] as const));
        this.record('won', node, `${winner}`);
        return [`<${winner} ${value} ${await this.execute(node.then[winner]!)}>`];
      }
      default:
        throw new Error(`unknown kind ${node.kind}`);
    }
  }

  private async receive(node: Node, key: string): Promise<string> {
    const event = await (node.looks_back ? this.ctx.waitForEvent(key, undefined, undefined, this.tag, '1h') : this.ctx.waitForEvent(key));
    return event.value ?? '';
  }

  private childInput(node: Node, suffix = '', canFail = true): ChildInput {
    return { tag: this.tag, node: node.id, label: `${node.id}${suffix}`, millis: node.millis[0] ?? 0, fails: node.fails && canFail };
  }

  private async awaitChildren(node: Node): Promise<Result> {
    const workflow = { keyed, missing }[node.kind] ?? child;
    const inputs = Array.from({ length: node.count }, (_, i) => this.childInput(node, `.${i}`, i === node.count - 1));
    try {
      const results = node.kind === 'bulk' ? await workflow.run(inputs) : [await workflow.run(this.childInput(node))];
      return [results.map((result) => result.label).join('+'), results.map((result) => result.run).join(' ')];
    } catch (err) {
      // The SDK has no types for these errors.
      if (String(err).includes(plannedFailure)) return ['failed'];
      if (node.kind === 'missing' && String(err).includes(unknownWorkflow)) return ['refused'];
      throw err;
    }
  }
}

const declare = (spec: Spec) =>
  hatchet.durableTask({
    name: spec.name,
    retries: spec.retries,
    executionTimeout: `${spec.timeout}s`,
    evictionPolicy: { ttl: `${spec.ttl}s`, allowCapacityEviction: true },
    fn: async ({ tag, root }: ProgramInput, ctx) => ({ value: await new Attempt(ctx, tag).run(root) }),
  });

const worker = await hatchet.worker(settings.name, { workflows: [child, keyed, ...settings.workflows.map(declare)] });
record('worker', 'begin', 0, 0);
await worker.start();
