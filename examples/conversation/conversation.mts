import { openai } from '@ai-sdk/openai';
import { isStepCount, tool } from 'ai';
import { App, currentCall } from 'limpet';
import { atMostOnce, Chat, chatMethods, withoutStep } from 'limpet/ai';
import { z } from 'zod';

const bankUrl = process.env.BANK_URL ?? 'http://127.0.0.1:8200';

const refund = tool({
  description: 'Pays money back to the customer.',
  inputSchema: z.object({ dollars: z.int().positive() }),
  async execute({ dollars }, { stepId }) {
    const response = await fetch(bankUrl, { method: 'POST', body: JSON.stringify({ dollars, reference: stepId }) });
    if (!response.ok) throw new Error(`The bank has answered with status ${response.status}.`);
    return `Refunded $${dollars}.`;
  },
});

class Conversation extends Chat<object> {
  #setReminder = tool({
    description: 'Shows the text to the customer after some seconds.',
    inputSchema: z.object({ seconds: z.int().positive(), text: z.string() }),
    execute: async ({ seconds, text }, { toolCallId }) => {
      const due = await currentCall().step(`due ${toolCallId}`, () => Date.now() + seconds * 1000);
      this.timer(toolCallId, { at: new Date(due) }).remind(text);
      return 'The reminder is set.';
    },
  });

  agent = {
    model: openai.chat('gpt-4o'),
    // A step can't set a timer, because later attempts skip its function.
    tools: { refund: atMostOnce(refund), set_reminder: withoutStep(this.#setReminder) },
    toolApproval: { refund: 'user-approval' as const },
    stopWhen: isStepCount(5),
  };

  async remind(text: string) {
    await this.history.add([{ role: 'assistant', content: `Reminder: ${text}` }]);
    this.publish('reminder'); // After any event, the open tabs load the new turns.
  }
}

export const app = new App();
export const conversations = app.stateful(Conversation, {
  state: {},
  methods: { ...chatMethods, remind: { timerOnly: true } },
});
