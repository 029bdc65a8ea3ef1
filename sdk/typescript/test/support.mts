import { setTimeout as sleep } from 'node:timers/promises';
import type { Chunk } from 'limpet';

/** Gate lets a test decide when a method continues. */
export class Gate {
  open!: () => void;
  readonly opened = new Promise<void>((resolve) => {
    this.open = resolve;
  });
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
