import { pause, untilAborted } from '../base/waiting.js';
import { ClusterError } from '../errors.js';
import type { ItemSink } from '../watch.js';
import { type Connection, hasCode, RpcError } from './connection.js';
import type { WatchKeyRequest, WatchKeyResponse } from './generated.js';
import type { Nodes } from './nodes.js';
import { patienceMs } from './results.js';

/** A node sends a response at least every 15 s. */
const silenceMs = 45_000;
const firstPauseMs = 100;
const maxPauseMs = 5000;

/** KeyReader reads the items of a key. After each transient error, it continues with the last cursor at any node. */
export class KeyReader {
  /** The latest time at which a node has answered, or at which the reader was waiting for the program. */
  #workedAt = performance.now();
  #after: string;
  #hasStarted = false;

  constructor(
    private readonly request: WatchKeyRequest,
    private readonly sink: ItemSink,
  ) {
    this.#after = request.after;
  }

  /** read rejects after a refusal, after a long outage, and when the sink's signal aborts. */
  async read(nodes: Nodes): Promise<never> {
    const { signal } = this.sink;
    for (let pauseMs = firstPauseMs; ; pauseMs = Math.min(2 * pauseMs, maxPauseMs)) {
      const began = performance.now();
      try {
        return await nodes.retry((connection) => this.#readFrom(connection), { patienceMs, signal });
      } catch (error) {
        // Nodes counts short streams as an outage, even if they have delivered items.
        // A limit refuses only a new watcher, because a node may still count a broken stream.
        const isFullAfterStart = this.#hasStarted && hasCode(error, 'RESOURCE_EXHAUSTED');
        const isTransient = isFullAfterStart || hasCode(error, 'UNAVAILABLE');
        if (!isTransient || this.#hasLostPatience) throw error;
      }
      if (performance.now() - began > maxPauseMs) pauseMs = firstPauseMs;
      await untilAborted(pause((pauseMs * (1 + Math.random())) / 2), [signal]);
    }
  }

  get #hasLostPatience(): boolean {
    return !this.sink.room && performance.now() - this.#workedAt >= patienceMs;
  }

  async #readFrom(connection: Connection): Promise<never> {
    const { sink } = this;
    if (sink.room) await untilAborted(sink.room, [sink.signal]);
    let timer: NodeJS.Timeout | undefined;
    const silence = new Promise<Error>((resolve) => {
      const check = () => {
        const detail = `the node has sent nothing for ${silenceMs / 1000} s`;
        if (sink.room || connection.isTransferring) timer?.refresh();
        // Nodes would never give up, because the connection still answers pings.
        else resolve(this.#hasLostPatience ? new ClusterError(detail) : new RpcError('UNAVAILABLE', detail));
      };
      timer = setTimeout(check, silenceMs).unref();
    });
    const noteProgress = () => {
      this.#workedAt = performance.now();
      timer?.refresh();
    };
    try {
      const onMessage = ({ items }: WatchKeyResponse) => {
        noteProgress();
        this.#hasStarted = true;
        for (const { cursor } of items) this.#after = cursor || this.#after;
        sink.add(items);
        if (sink.room) stream.pauseUntil(sink.room.then(noteProgress));
      };
      const stream = connection.start('WatchKey', { onMessage });
      stream.sendLast({ ...this.request, after: this.#after });
      throw await untilAborted(Promise.race([stream.ended, silence]), [sink.signal]).finally(stream.close);
    } finally {
      clearTimeout(timer);
      timer = undefined;
    }
  }
}
