import { untilAborted } from '../base/waiting.js';
import { NonRetryableError } from '../errors.js';
import type { FencedKey, LockedFolder } from '../scope.js';
import { type Answer, type Line, type Notice, nextId } from './companion-thread.js';

interface OpenFolder {
  /** Ends the wait for the latest request. */
  answer(answer: Answer): void;
  lose(): void;
}

/**
 * Folders is the main thread's side of the companion's lines about folders. The companion has the locks and all rules. If it
 * dies, the thread that restarts it repeats the lines, so that a blocked event loop doesn't delay the new locks.
 */
export class Folders {
  readonly #open = new Map<number, OpenFolder>();
  #onAllClosed: (() => void) | undefined;

  constructor(private readonly send: (line: Line) => void) {}

  /** open waits for the lock of a key's folder. It returns undefined if the worker no longer holds the key. */
  async open(
    space: string,
    { key, fence }: FencedKey,
    signal: AbortSignal,
    onLost: () => void,
  ): Promise<LockedFolder | undefined> {
    const id = nextId();
    let isLost = false;
    const open: OpenFolder = {
      answer() {},
      lose() {
        isLost = true;
        open.answer({ id, error: 'another process has locked the folder' });
        onLost();
      },
    };
    const ask = async (line: Line) => {
      const answer = await new Promise<Answer>((resolve) => {
        open.answer = resolve;
        this.send(line);
      });
      if (answer.error) throw new (answer.is_final ? NonRetryableError : Error)(answer.error);
      return answer;
    };
    this.#open.set(id, open);
    let answer: Answer | undefined;
    try {
      answer = await untilAborted(ask({ open: { id, space, key, fence } }), [signal]);
    } finally {
      if (!answer?.path) this.#close(id);
    }
    if (!answer.path) return undefined;
    return {
      id,
      path: answer.path,
      isNew: !!answer.is_new,
      get isLost() {
        return isLost;
      },
      markLoaded: async () => !(await ask({ loaded: id })).is_stale,
      close: () => this.#close(id),
    };
  }

  receive({ answer, lost }: Notice): void {
    if (answer) this.#open.get(answer.id)?.answer(answer);
    if (lost) this.#open.get(lost)?.lose();
  }

  /** deferUntilClosed calls a function when the last folder is closed. If none is open, it only returns false. */
  deferUntilClosed(callback: () => void): boolean {
    this.#onAllClosed = this.#open.size > 0 ? callback : undefined;
    return this.#open.size > 0;
  }

  #close(id: number): void {
    if (!this.#open.delete(id)) return;
    this.send({ close: id });
    if (this.#open.size === 0) this.#onAllClosed?.();
  }
}
