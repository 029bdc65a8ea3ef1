import { mkdir, readFile, rename, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { App, Stateful } from 'limpet';
import { z } from 'zod';

const Message = z.object({ text: z.string() });
const folder = process.env.CHATS ?? 'chats';

class Chat extends Stateful {
  lines: string[] = [];
  file = join(folder, `${encodeURIComponent(this.key)}.json`);

  override async load() {
    await mkdir(folder, { recursive: true });
    const stored = await readFile(this.file, { encoding: 'utf8', flag: 'a+' }); // a+ creates the file
    if (stored) ({ lines: this.lines, lastCall: this.lastCall } = JSON.parse(stored));
  }

  override async save() {
    await writeFile(`${this.file}.new`, JSON.stringify({ lines: this.lines, lastCall: this.lastCall }));
    await rename(`${this.file}.new`, this.file);
  }

  async say(message: z.infer<typeof Message>) {
    this.lines.push(message.text);
    for (const line of this.lines) await this.stream(`${line} `);
    return { lines: this.lines.length };
  }
}

export const app = new App();
export const chats = app.stateful(Chat, {
  maxKeys: 100,
  idle: '30m',
  methods: { say: { input: Message, save: true } },
});
