import { App, Stored } from 'limpet';
import { z } from 'zod';

class Thread extends Stored<{ title: string }> {
  say(text: string) {
    this.state.title ||= [...text].slice(0, 40).join('');
    return this.state.title;
  }
}

export const app = new App();
export const threads = app.stateful(Thread, { state: { title: '' }, methods: { say: { input: z.string() } } });

export async function listThreads(user: string, after = '') {
  const keys = await threads.listKeys({ prefix: `${user}:`, after, limit: 20 });
  return Promise.all(keys.map(async (key) => ({ key, title: (await threads.readState(key))?.title ?? '' })));
}
