import { setImmediate, setTimeout as sleep } from 'node:timers/promises';
import type { Chunk, Update, Updates } from 'limpet';

/** Gate lets a test decide when a method continues. */
export class Gate {
  open!: () => void;
  readonly opened = new Promise<void>((resolve) => {
    this.open = resolve;
  });
}

/** settle lets a fake cluster do all work that waits for no timer and no gate. A step needs up to two turns of the event loop. */
export async function settle(): Promise<void> {
  for (let turn = 0; turn < 50; turn++) await setImmediate();
}

/** waitFor polls until a condition holds. The time limit only ends a test that would hang. */
export async function waitFor(what: string, condition: () => unknown): Promise<void> {
  for (const end = Date.now() + 90_000; !(await condition()); await sleep(20)) {
    if (Date.now() > end) throw new Error(`gave up waiting for ${what}`);
  }
}

/** textsOf returns the text of each chunk, and '<restart>' for the mark of a new attempt. */
export async function textsOf(chunks: AsyncIterable<Chunk>): Promise<string[]> {
  const texts = [];
  for await (const { text, restart } of chunks) texts.push(restart ? '<restart>' : text);
  return texts;
}

/** take returns the next updates of a watcher, and leaves its stream open. */
export async function take(updates: Updates, count: number): Promise<Update[]> {
  const taken: Update[] = [];
  while (taken.length < count) {
    const next = await updates.next();
    if (next.done) throw new Error(`the updates have ended after ${JSON.stringify(taken)}`);
    taken.push(next.value);
  }
  return taken;
}

/** takeValues is like take. It returns the value of each event, and the kind of each other update, such as '<reset>'. */
export async function takeValues(updates: Updates, count: number): Promise<unknown[]> {
  return (await take(updates, count)).map((update) => (update.kind === 'event' ? update.value : `<${update.kind}>`));
}
