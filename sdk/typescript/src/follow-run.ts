import { setTimeout as sleep } from 'node:timers/promises';
import { type Api, ClusterError } from './api.js';
import { CallError, type Chunk } from './caller.js';

// Callers wait over HTTP. The SDK's own listener for results never ends, so a process that used it could not exit, and
// the SDK's streams don't mark new attempts.

/** Each request waits this long at most, so that a connection to a dead machine is noticed. */
const waitSeconds = 20;
const timeoutMs = (waitSeconds + 10) * 1000;

/** A caller gives up if no node has answered for this time. */
const giveUpMs = 120_000;

interface Answer {
  status: 'QUEUED' | 'RUNNING' | 'COMPLETED' | 'FAILED' | 'CANCELLED';
  output?: unknown;
  error?: string;
}

/** RunFollower reads the result and the streamed text of a run. It continues at another node if a node fails. */
export class RunFollower {
  readonly #path: string;
  #failingSince: number | undefined;

  constructor(
    private readonly api: Api,
    private readonly runId: string,
    private readonly signal: AbortSignal | undefined,
  ) {
    this.#path = `/api/v1/calls/${runId}?wait=${waitSeconds}s`;
  }

  async result(): Promise<unknown> {
    for (;;) {
      try {
        const answer = await this.api.json<Answer>({ path: this.#path, timeoutMs, signal: this.signal });
        this.#failingSince = undefined;
        if (this.#hasCompleted(answer)) return answer.output ?? null;
      } catch (error) {
        await this.#pauseAfter(error);
      }
    }
  }

  async *chunks(): AsyncGenerator<Chunk> {
    const headers: Record<string, string> = { Accept: 'text/event-stream' };
    let hasCompleted = false;
    for (;;) {
      try {
        const body = this.api.read({ path: this.#path, headers, timeoutMs, signal: this.signal });
        for await (const { id, event, data } of parseEvents(body)) {
          this.#failingSince = undefined;
          if (id) headers['Last-Event-ID'] = id;
          if (event === 'chunk') yield { text: JSON.parse(data).text, restart: false };
          if (event === 'attempt') yield { text: '', restart: true };
          // The body ends after this event. Leaving it earlier would close the connection, which the next call can use.
          if (event === 'result') hasCompleted = this.#hasCompleted(JSON.parse(data));
        }
        if (hasCompleted) return;
        await sleep(100); // a node that is stopping ends its streams at once
      } catch (error) {
        if (hasCompleted) return;
        await this.#pauseAfter(error);
      }
    }
  }

  /** hasCompleted throws if the run has failed or was cancelled. */
  #hasCompleted({ status, error }: Answer): boolean {
    if (status !== 'FAILED' && status !== 'CANCELLED') return status === 'COMPLETED';
    throw new CallError(this.runId, status, error ?? '');
  }

  /** pauseAfter waits before the next request, or throws if another request is pointless. */
  async #pauseAfter(error: unknown): Promise<void> {
    if (!(error instanceof ClusterError)) throw error;
    // A node that has too many waiting callers is alive, so the caller keeps trying.
    if (this.#failingSince === undefined || error.status === 429) this.#failingSince = Date.now();
    const elapsed = Date.now() - this.#failingSince;
    if (!error.isTemporary || elapsed > giveUpMs) {
      throw new ClusterError(
        `can't wait for the run ${this.runId}, which may continue: ${error.message}`,
        error.status,
      );
    }
    await sleep(error.status === 429 ? 1000 : Math.min(100 + elapsed, 1000));
  }
}

/** parseEvents yields the complete server-sent events of a body. Nodes send the data of an event in one line. */
async function* parseEvents(body: AsyncIterable<string>): AsyncGenerator<{ id: string; event: string; data: string }> {
  let rest = '';
  for await (const piece of body) {
    const blocks = (rest + piece).split('\n\n');
    rest = blocks.pop() ?? '';
    for (const block of blocks) {
      const lines = block.split('\n');
      const field = (name: string) => lines.find((line) => line.startsWith(`${name}:`))?.replace(/^\w+: ?/, '') ?? '';
      yield { id: field('id'), event: field('event'), data: field('data') };
    }
  }
}
