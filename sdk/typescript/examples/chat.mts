import { App, Stored } from 'limpet';
import { z } from 'zod';

const Message = z.object({ text: z.string() });

class Chat extends Stored<{ lines: string[] }> {
  async say(message: z.infer<typeof Message>) {
    this.state.lines.push(message.text);
    this.timer('nudge', { after: '10m' }).remind('Still there?');
    for (const line of this.state.lines) await this.stream(`${line} `);
    return { lines: this.state.lines.length };
  }

  remind(text: string) {
    this.state.lines.push(text);
  }
}

export const app = new App();
export const chats = app.stateful(Chat, {
  state: { lines: [] },
  keep: '90d',
  methods: { say: { input: Message } },
});
