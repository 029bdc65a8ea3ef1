import { openai } from '@ai-sdk/openai';
import { generateText, type ModelMessage, stepCountIs, type ToolApprovalResponse, tool } from 'ai';
import { App, AppError, type CurrentCall, currentCall, log, Stored, StoredList } from 'limpet';
import { z } from 'zod';

const bankUrl = z.url().parse(process.env.BANK_URL);

async function pay(dollars: number, reference: string) {
  const response = await fetch(bankUrl, { method: 'POST', body: JSON.stringify({ dollars, reference }) });
  if (!response.ok) throw new Error(response.statusText);
}

const refund = tool({
  inputSchema: z.object({ dollars: z.int().positive() }),
  needsApproval: true,
  async execute({ dollars }, { toolCallId, experimental_context }) {
    const call = experimental_context as CurrentCall;
    try {
      await call.step(`pay:${toolCallId}`, ({ id }) => pay(dollars, id), { atMostOnce: true });
      return `Refunded $${dollars}.`;
    } catch (error) {
      log.error(`ask the bank about this refund: ${error}`);
      return "The outcome is unknown. Don't repeat the refund.";
    }
  },
});

const agent = { model: openai.chat('gpt-4o'), tools: { refund }, stopWhen: stepCountIs(5) };
const Decision = z.object({ id: z.string(), approved: z.boolean() });
type Turn = { messages: ModelMessage[]; questions: Record<string, unknown>; answers: ToolApprovalResponse[] };
const newTurn = (): Turn => ({ messages: [], questions: {}, answers: [] });

class Support extends Stored<{ turn: Turn }> {
  turns = new StoredList<ModelMessage[]>();

  say(text: string) {
    if (this.state.turn.messages.length > 0) throw new AppError('waiting', "The previous turn isn't finished.");
    return this.#run({ role: 'user', content: text });
  }

  decide({ id, approved }: z.output<typeof Decision>) {
    if (!Object.hasOwn(this.state.turn.questions, id)) return;
    delete this.state.turn.questions[id];
    this.state.turn.answers.push({ type: 'tool-approval-response', approvalId: id, approved });
    this.timer('resume').resume();
  }

  async resume() {
    if (this.state.turn.answers.length === 0 || Object.keys(this.state.turn.questions).length > 0) return;
    this.publish(await this.#run({ role: 'tool', content: this.state.turn.answers }));
  }

  abandon() {
    this.state.turn = newTurn();
  }

  async #run(next: ModelMessage) {
    const messages = [...this.state.turn.messages, next];
    const recent = (await this.turns.last(20)).flat();
    const options = { abortSignal: this.signal, experimental_context: currentCall() };
    const run = await generateText({ ...agent, ...options, messages: [...recent, ...messages] });
    messages.push(...run.response.messages);
    const requests = run.content.filter((part) => part.type === 'tool-approval-request');
    if (requests.length === 0) {
      this.turns.append(messages);
      this.state.turn = newTurn();
      return { text: run.text };
    }
    const questions = Object.fromEntries(requests.map((request) => [request.approvalId, request.toolCall.input]));
    this.state.turn = { messages, questions, answers: [] };
    return { questions };
  }
}

export const app = new App();
export const supports = app.stateful(Support, {
  state: { turn: newTurn() },
  methods: { say: { input: z.string().max(10_000) }, decide: { input: Decision }, resume: { timerOnly: true } },
});
