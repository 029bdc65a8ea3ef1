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

/** keyOf returns a key of a user. Without a name, it returns the prefix of all the user's keys. */
export function keyOf(user: string, name = '') {
  // The prefix of "acme" would match the keys of "acme:7".
  if (user.includes(':')) throw new Error(`the user's ID "${user}" must not contain a colon`);
  return `${user}:${name}`;
}

export async function listThreads(user: string, after = '') {
  const keys = await threads.listKeys({ prefix: keyOf(user), after, limit: 20 });
  return Promise.all(keys.map(async (key) => ({ key, title: (await threads.readState(key))?.title ?? '' })));
}
