/** Channel passes items to one reader. The writer never waits, so a reader that leaves can't hold up a step. */
export class Channel<T> {
  #items: T[] = [];
  #hasEnded = false;
  #wake = () => {};

  push(item: T): void {
    this.#items.push(item);
    this.#wake();
  }

  /** read yields the items until `writing` has settled, and then throws its error, if there is one. */
  read(writing: Promise<unknown>): AsyncGenerator<T> {
    const end = () => {
      this.#hasEnded = true;
      this.#wake();
    };
    writing.then(end, end);
    return this.#read(writing);
  }

  async *#read(writing: Promise<unknown>): AsyncGenerator<T> {
    while (this.#items.length > 0 || !this.#hasEnded) {
      if (this.#items.length > 0) yield* this.#items.splice(0);
      else await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    await writing;
  }
}

/** streamOf returns a stream that takes each item only when it is read, so that an error discards no items before it. */
export function streamOf<T>(items: AsyncIterator<T> | Iterator<T>): ReadableStream<T> {
  return new ReadableStream<T>(
    {
      async pull(controller) {
        const next = await items.next();
        if (next.done) controller.close();
        else controller.enqueue(next.value);
      },
    },
    { highWaterMark: 0 },
  );
}
