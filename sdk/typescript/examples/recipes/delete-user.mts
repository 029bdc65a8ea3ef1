import { App, Stored, StoredList } from 'limpet';
import { z } from 'zod';

class Diary extends Stored<object> {
  entries = new StoredList<string>();

  write(text: string) {
    this.entries.append(text);
    return this.entries.length;
  }
}

export const app = new App();
export const diaries = app.stateful(Diary, { state: {}, record: false, methods: { write: { input: z.string() } } });

/** keyOf returns a key of a user. Without a name, it returns the prefix of all the user's keys. */
export function keyOf(user: string, name = '') {
  // The prefix of "acme" would match the keys of "acme:7".
  if (user.includes(':')) throw new Error(`the user's ID "${user}" must not contain a colon`);
  return `${user}:${name}`;
}

export async function deleteUser(user: string) {
  for (;;) {
    const keys = await diaries.listKeys({ prefix: keyOf(user) });
    if (keys.length === 0) return new Date(Date.now() + 8 * 24 * 3600 * 1000); // with the default settings
    for (const key of keys) await diaries.deleteKey(key);
  }
}
