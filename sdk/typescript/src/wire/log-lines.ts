import { type Log, warnOnce } from '../base/log.js';
import { messageOf } from '../errors.js';
import { type Request, RpcError } from './connection.js';

const maxUnsentLines = 1000;
/** Nodes cut off a line at this number of bytes. */
const maxLineLength = 16 << 10;

/** LogLines sends the log lines of each task run in order. */
export class LogLines {
  /** The last unsent line of each task run. */
  readonly #latest = new Map<string, Promise<void>>();
  #unsent = 0;

  constructor(
    private readonly put: (line: Request<'PutLog'>) => Promise<unknown>,
    private readonly log: Log,
  ) {}

  /** unsentOf returns a promise for the lines of a task run, or undefined if all have been sent. */
  unsentOf(taskRunId: string): Promise<void> | undefined {
    return this.#latest.get(taskRunId);
  }

  /** send resolves when the line is stored or lost. It never rejects. */
  async send(taskRunExternalId: string, taskRetryCount: number, level: string, text: string): Promise<void> {
    if (this.#unsent >= maxUnsentLines) {
      return warnOnce(
        this.log,
        'the program logs faster than the cluster stores the lines; runs will lack some of them',
      );
    }
    const now = Date.now();
    const createdAt = { seconds: Math.floor(now / 1000), nanos: (now % 1000) * 1e6 };
    const line = { taskRunExternalId, taskRetryCount, level, message: text.slice(0, maxLineLength), createdAt };
    const sending = this.#sendAfter(this.unsentOf(taskRunExternalId), line);
    this.#latest.set(taskRunExternalId, sending);
    this.#unsent++;
    await sending;
    this.#unsent--;
    if (this.unsentOf(taskRunExternalId) === sending) this.#latest.delete(taskRunExternalId);
  }

  async #sendAfter(previous: Promise<void> | undefined, line: Request<'PutLog'>): Promise<void> {
    await previous;
    try {
      await this.put(line);
    } catch (error) {
      warnOnce(
        this.log,
        `can't store log lines in the cluster: ${error instanceof RpcError ? error.code : messageOf(error)}`,
      );
    }
  }
}
