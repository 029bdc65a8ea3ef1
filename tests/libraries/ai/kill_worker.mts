/** The TypeScript worker of kill_trial.py. kill_worker.py has the same tools and methods. */
import { randomUUID } from 'node:crypto';
import { setTimeout } from 'node:timers/promises';
import { createAnthropic } from '@ai-sdk/anthropic';
import { createGoogle } from '@ai-sdk/google';
import { createOpenAI } from '@ai-sdk/openai';
import { generateText, isStepCount, type ModelMessage, streamText, ToolLoopAgent, tool } from 'ai';
import { App, currentCall, StepInterrupted } from 'limpet';
import { atMostOnce, Chat, chatMethods, durable, withoutStep } from 'limpet/ai';
import { z } from 'zod';

const omit = process.env.TRIAL_OMIT;
const once: typeof atMostOnce = omit === 'at-most-once' ? (unmarked) => unmarked : atMostOnce;
const inputSchema = z.object({ order: z.string() });

/** A key begins with the name of its provider. */
function modelOf(key: string) {
  const settings = { baseURL: z.url().parse(process.env.OPENAI_BASE_URL), apiKey: 'fake' };
  if (key.startsWith('responses')) return createOpenAI(settings).responses('gpt-5');
  if (key.startsWith('anthropic')) return createAnthropic(settings)('claude-sonnet-4-5');
  if (key.startsWith('gemini')) return createGoogle(settings)('gemini-3-pro-preview');
  return createOpenAI(settings).chat('fake');
}

async function send(path: string, order: string, stepId: string | undefined) {
  const body = JSON.stringify({ order, reference: omit === 'adapter' ? randomUUID() : stepId });
  return (await fetch(`${process.env.BANK_URL}/${path}`, { method: 'POST', body })).text();
}

/** Pays in an inner step, and then leaves time for a kill. */
async function book(order: string) {
  try {
    const receipt = await currentCall().step('charge', ({ id }) => send('pay', order, id), { atMostOnce: true });
    return await setTimeout(200, receipt);
  } catch (error) {
    if (error instanceof StepInterrupted) return `unknown ${error.stepId}`;
    throw error;
  }
}

type Input = { way: string; prompt?: string; approvals?: Record<string, boolean> };

class Support extends Chat<{ counter: number }> {
  agent = {
    model: modelOf(this.key),
    tools: {
      pay: once(tool({ inputSchema, execute: ({ order }, { stepId }) => send('pay', order, stepId) })),
      transfer: tool({ inputSchema, execute: ({ order }, { stepId }) => send('transfer', order, stepId) }),
      book: tool({ inputSchema, execute: ({ order }) => book(order) }),
      count: withoutStep(tool({ inputSchema, execute: () => `count ${++this.state.counter}` })),
      refund: once(tool({ inputSchema, execute: ({ order }, { stepId }) => send('pay', order, stepId) })),
    },
    toolApproval: { refund: 'user-approval' as const },
    stopWhen: isStepCount(5),
  };

  /** Returns the final text, or the IDs of the approvals that the turn waits for. */
  async say({ way, prompt, approvals = {} }: Input) {
    const decisions = Object.entries(approvals).map(([approvalId, approved]) => ({
      type: 'tool-approval-response' as const,
      approvalId,
      approved,
    }));
    const message: ModelMessage = prompt ? { role: 'user', content: prompt } : { role: 'tool', content: decisions };
    const result =
      way === 'History.run' ? await this.history.run(this.agent, [message]) : await this.#run(way, message);
    const step = await result.finalStep;
    const ids = step.content.flatMap((part) => (part.type === 'tool-approval-request' ? [part.approvalId] : []));
    return ids.length > 0 ? { approvals: ids } : { text: step.text };
  }

  async #run(way: string, message: ModelMessage) {
    const settings = omit === 'adapter' ? this.agent : durable(this.agent);
    const messages = [...(await this.history.messages()), message];
    const read = async (result: ReturnType<typeof streamText<typeof settings.tools>>) => {
      for await (const text of result.textStream) await this.stream(text);
      return result;
    };
    const ways = {
      generateText: () => generateText({ ...settings, messages }),
      streamText: () => read(streamText({ ...settings, messages })),
      'agent.generate': () => new ToolLoopAgent(settings).generate({ messages }),
      'agent.stream': async () => read(await new ToolLoopAgent(settings).stream({ messages })),
      toUIMessageStream: async () => {
        const result = streamText({ ...settings, messages });
        for await (const chunk of result.toUIMessageStream()) {
          if (chunk.type === 'text-delta') await this.stream(chunk.delta);
        }
        return result;
      },
    };
    const result = await ways[way as keyof typeof ways]();
    await this.history.add(message, result);
    return result;
  }
}

const app = new App();
app.stateful(Support, { state: { counter: 0 }, methods: { ...chatMethods, say: { timeout: '10m' } } });
if (!process.argv.includes('--only-load')) await app.worker('support').start();
