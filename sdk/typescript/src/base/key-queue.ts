/** KeyQueue runs the functions of a key one at a time, in order. It keeps nothing for idle keys. */
export class KeyQueue {
  readonly #tails = new Map<string, Promise<unknown>>();

  /** onIdle is called when the last function of a key has ended. */
  constructor(private readonly onIdle?: (key: string) => void) {}

  isBusy(key: string): boolean {
    return this.#tails.has(key);
  }

  /** whenIdle waits until no key has a running or a waiting function. */
  async whenIdle(): Promise<void> {
    while (this.#tails.size > 0) await Promise.all(this.#tails.values());
  }

  /** run tells fn whether it is the last function that waits for the key. */
  async run<T>(key: string, fn: (isLast: boolean) => Promise<T>): Promise<T> {
    const result = Promise.resolve(this.#tails.get(key)).then(() => fn(this.#tails.get(key) === tail));
    const tail: Promise<unknown> = result.catch(() => {});
    this.#tails.set(key, tail);
    try {
      return await result;
    } finally {
      if (this.#tails.get(key) === tail) {
        this.#tails.delete(key);
        this.onIdle?.(key);
      }
    }
  }
}

/** Slots limits how many functions run at once. The others wait, in order. */
export class Slots {
  readonly #waiting: (() => void)[] = [];

  constructor(private free: number) {}

  async run<T>(fn: () => Promise<T>): Promise<T> {
    if (this.free-- <= 0) await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await fn();
    } finally {
      this.free++;
      this.#waiting.shift()?.();
    }
  }
}
