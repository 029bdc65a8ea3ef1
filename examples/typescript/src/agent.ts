// An agent that plans a refund, and pays it when a person has approved the plan.
// "agent.ts worker NAME" starts a worker, and "agent.ts" asks the agent.
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import { HatchetClient, StickyStrategy } from '@hatchet-dev/typescript-sdk';

type Question = { question: string };
const PROMPT = ': approve? [y/n] ';

/** A fake language model. Like a real one, it loads slowly and remembers what it has read. */
class Model {
  constructor(private question: string) {}
  write = (text: string) => `You asked: "${this.question}" ${text}`;
}

const hatchet = HatchetClient.init();
const models = new Map<string, Model>(); // in the memory of this worker, by chat

/** Returns the model of a chat. If the chat was on another worker, it loads the model again. */
async function load(chat: string, question: string): Promise<Model> {
  let model = models.get(chat);
  if (!model) {
    await setTimeout(2000);
    model = new Model(question);
    models.set(chat, model);
  }
  return model;
}

const findOrder = hatchet.task({
  name: 'find-order',
  retries: 5,
  backoff: { factor: 2, maxSeconds: 30 },
  fn: async (_: Question, ctx) => {
    if (ctx.retryCount() === 0) throw new Error('the shop does not answer');
    console.log('find-order: found a lamp');
    return { order: 'a lamp for 40 euros' };
  },
});

const agent = hatchet.workflow<Question, { refund: { mail: string } }>({ name: 'agent', sticky: StickyStrategy.SOFT });

const plan = agent.task({
  name: 'plan',
  executionTimeout: '10m',
  fn: async ({ question }, ctx) => {
    const model = await load(ctx.workflowRunId(), question);
    const { order } = await findOrder.run({ question });
    for (const word of model.write(`I would refund ${order}.`).split(' ')) {
      await ctx.putStream(word + ' ');
      await setTimeout(300);
    }
    return { plan: `refund ${order}` };
  },
});

agent.durableTask({
  name: 'refund',
  parents: [plan],
  executionTimeout: '1h',
  fn: async ({ question }, ctx) => {
    const chat = ctx.workflowRunId();
    await ctx.putStream('\n' + (await ctx.parentOutput(plan)).plan + PROMPT);
    const decision = await ctx.waitForEvent('plan:decided', undefined, undefined, chat, '10m');
    const model = await load(chat, question);
    models.delete(chat);
    return { mail: model.write(decision.ok ? 'We have refunded your order.' : "We can't refund your order.") };
  },
});

if (process.argv[2] === 'worker') {
  const worker = await hatchet.worker(process.argv[3] ?? 'agent', { workflows: [findOrder, agent] });
  await worker.start();
} else {
  const run = await agent.runNoWait({ question: 'Can I return my lamp?' });
  const chat = await run.getWorkflowRunId();
  for await (const text of hatchet.runs.subscribeToStream(chat)) {
    process.stdout.write(text);
    if (text.endsWith(PROMPT)) break;
  }
  const [answer] = await once(createInterface(process.stdin), 'line');
  await hatchet.events.push('plan:decided', { ok: answer === 'y' }, { scope: chat });
  console.log('mail:', (await run.output).refund.mail);
  process.exit();
}
