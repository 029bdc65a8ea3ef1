import { openai } from '@ai-sdk/openai';
import { isStepCount, type ModelMessage, tool } from 'ai';
import { App, AppError, log, Stored } from 'limpet';
import { atMostOnce, History } from 'limpet/ai';
import { z } from 'zod';

const bankUrl = z.url().parse(process.env.BANK_URL);

const refund = tool({
  inputSchema: z.object({ dollars: z.int().positive() }),
  async execute({ dollars }, { stepId }) {
    const response = await fetch(bankUrl, { method: 'POST', body: JSON.stringify({ dollars, reference: stepId }) });
    if (!response.ok) throw new Error(`The bank has answered with status ${response.status}.`);
    return `Refunded $${dollars}.`;
  },
});

const agent = {
  model: openai.chat('gpt-4o'),
  tools: { refund: atMostOnce(refund) },
  toolApproval: { refund: 'user-approval' as const },
  stopWhen: isStepCount(5),
};

class Support extends Stored<object> {
  history = new History();

  say(text: string) {
    return this.#run(text);
  }

  async decide(approvals: Record<string, boolean>) {
    const type = 'tool-approval-response' as const;
    const content = Object.entries(approvals).map(([approvalId, approved]) => ({ type, approvalId, approved }));
    try {
      return await this.#run({ role: 'tool', content });
    } catch (error) {
      if (error instanceof AppError && error.code === 'not_waiting') throw error;
      log.error(`the turn has failed: ${error}`); // A failed call would lose the answer so far, and its state.
      return { error: 'The answer is incomplete.' };
    }
  }

  async #run(prompt: string | ModelMessage) {
    const run = await this.history.run(agent, prompt);
    const requests = (await run.content).filter((part) => part.type === 'tool-approval-request');
    if (requests.length === 0) return { text: await run.text };
    return { questions: Object.fromEntries(requests.map(({ approvalId, toolCall }) => [approvalId, toolCall.input])) };
  }
}

export const app = new App();
export const supports = app.stateful(Support, {
  state: {},
  methods: {
    say: { input: z.string(), timeout: '10m' },
    decide: { input: z.record(z.string(), z.boolean()), timeout: '10m' },
  },
});
