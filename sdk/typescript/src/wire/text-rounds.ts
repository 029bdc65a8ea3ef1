import type { PutTextRequest } from './generated.js';
import type { Init } from './protobuf.js';

/** The pause after a round grows by 1 ms for each of its attempts, because the nodes' work grows with them. */
const minPauseMs = 40;
const maxPauseMs = 80;
/** Every node accepts these sizes in one request. */
const maxChunks = 1000;
const maxBytes = 60_000;
const textBytes = 48; // without the chunks

/** Text is the oldest unsent text of an attempt. `bytes` is the encoded size of its chunks. */
export interface Text {
  readonly request: Init<PutTextRequest>;
  readonly count: number;
  readonly bytes: number;
}

export interface TextSource {
  nextText(): Text;
}

/** Done gets the number of chunks that a round has stored. With 0, the attempt must send its text itself. */
type Done = (count: number) => void;

/**
 * TextRounds sends the text of all attempts of a worker together, in rounds, because a request costs the nodes far more
 * than a word. It is only an optimisation: after any error, each attempt repeats its own text, and so learns whether its
 * own text was refused.
 */
export class TextRounds {
  #waiting = new Map<TextSource, Done>();
  /** True until a round has found no text. */
  #isRunning = false;

  constructor(private readonly put: (texts: Init<PutTextRequest>[]) => Promise<unknown>) {}

  /** join waits for the next round. If the worker has been quiet, it returns undefined, and the caller sends its text at once. */
  join(source: TextSource): Promise<number> | undefined {
    if (this.#isRunning) return new Promise((resolve) => this.#waiting.set(source, resolve));
    this.#planRound(0);
    return undefined;
  }

  has(source: TextSource): boolean {
    return this.#waiting.has(source);
  }

  /** leave ends the wait of an attempt, unless its text is on its way. */
  leave(source: TextSource): void {
    this.#waiting.get(source)?.(0);
    this.#waiting.delete(source);
  }

  #planRound(attempts: number): void {
    this.#isRunning = true;
    setTimeout(() => this.#sendRound(), Math.min(minPauseMs + attempts, maxPauseMs)).unref();
  }

  #sendRound(): void {
    const waiting = this.#waiting;
    this.#isRunning = false;
    if (waiting.size === 0) return;
    this.#planRound(waiting.size);
    this.#waiting = new Map();
    let group: [Text, Done][] = [];
    let [count, bytes] = [0, 0];
    for (const [source, done] of waiting) {
      const text = source.nextText();
      if (count + text.count > maxChunks || bytes + text.bytes + textBytes > maxBytes) {
        void this.#send(group);
        [group, count, bytes] = [[], 0, 0];
      }
      group.push([text, done]);
      count += text.count;
      bytes += text.bytes + textBytes;
    }
    void this.#send(group);
  }

  async #send(group: readonly [Text, Done][]): Promise<void> {
    let isStored = false;
    if (group.length > 1) {
      try {
        await this.put(group.map(([text]) => text.request));
        isStored = true;
      } catch {
        // Each attempt repeats its own text.
      }
    }
    for (const [text, done] of group) done(isStored ? text.count : 0);
  }
}
