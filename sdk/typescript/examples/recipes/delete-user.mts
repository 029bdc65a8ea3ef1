import { App, Stored, StoredList } from 'limpet';
import { z } from 'zod';

class Diary extends Stored<object> {
  entries = new StoredList<string>();

  write(text: string) {
    this.entries.append(text);
    return this.entries.length;
  }

  forget() {
    this.destroy();
  }
}

export const app = new App();
export const diaries = app.stateful(Diary, { state: {}, record: false, methods: { write: { input: z.string() } } });

export async function deleteUser(user: string) {
  for (;;) {
    const keys = await diaries.listKeys({ prefix: `${user}:` });
    if (keys.length === 0) return new Date(Date.now() + 8 * 24 * 3600 * 1000); // with the default settings
    for (const key of keys) await diaries.key(key).forget();
  }
}
