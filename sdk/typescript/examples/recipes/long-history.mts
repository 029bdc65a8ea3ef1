import { App, currentCall, Stored, StoredList } from 'limpet';
import { z } from 'zod';

type Message = { role: string; text: string };

async function askModel(recent: Message[]) {
  return `You said ${recent.at(-1)?.text}`; // call your model here
}

class Assistant extends Stored<object> {
  messages = new StoredList<Message>();

  async say(text: string) {
    this.messages.append({ role: 'user', text });
    const recent = await this.messages.last(20);
    const answer = await currentCall().step('model', () => askModel(recent));
    this.messages.append({ role: 'assistant', text: answer });
    return answer;
  }

  page(start: number) {
    return this.messages.read(start, 50);
  }
}

export const app = new App();
export const assistants = app.stateful(Assistant, {
  state: {},
  methods: { say: { input: z.string().max(10_000) }, page: { input: z.uint32(), shared: true } },
});
