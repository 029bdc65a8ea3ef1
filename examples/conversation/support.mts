import { openai } from '@ai-sdk/openai';
import { isStepCount, tool } from 'ai';
import { App, Stored } from 'limpet';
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

const agent = { model: openai.chat('gpt-4o'), tools: { refund: atMostOnce(refund) }, stopWhen: isStepCount(5) };

class Support extends Stored<object> {
  history = new History();

  async say(text: string) {
    return (await this.history.run(agent, text)).text;
  }
}

export const app = new App();
export const supports = app.stateful(Support, {
  state: {},
  methods: { say: { input: z.string(), timeout: '10m', retries: 2 } },
});
