import type { Writable } from 'node:stream';
import { pause } from './waiting.js';

export const pieceBytes = 64 << 10;
const piecesPerReceipt = 4;
const maxOpenReceipts = 3;
const slowWriteMs = 20;
const readPauseMs = 2;

/**
 * Uploads writes the large messages of a connection in pieces, so that small calls and pings don't wait behind them.
 *
 * node:http2 reads nothing while a write waits for the network, which takes many seconds if the system's buffer is large.
 * So Uploads limits the data on its way with receipts: small calls whose answers show that the earlier data has arrived.
 */
export class Uploads {
  readonly #openReceipts = new Set<Promise<unknown>>();
  #pieces = 0;

  constructor(
    private readonly askForReceipt: () => Promise<unknown>,
    private readonly onProgress: () => void,
  ) {}

  /** send writes the data, and ends the stream. It gives up if the stream is closed. */
  async send(stream: Writable, data: Buffer): Promise<void> {
    for (let rest = data; ; rest = rest.subarray(pieceBytes)) {
      while (this.#openReceipts.size >= maxOpenReceipts) await Promise.race(this.#openReceipts);
      if (!stream.writable) return;
      this.onProgress();
      if (rest.length <= pieceBytes) return void stream.end(rest);
      const began = performance.now();
      await new Promise((resolve) => stream.write(rest.subarray(0, pieceBytes), resolve));
      if (performance.now() - began > slowWriteMs) await pause(readPauseMs);
      if (++this.#pieces % piecesPerReceipt === 0) {
        const receipt: Promise<unknown> = this.askForReceipt().then(() => this.#openReceipts.delete(receipt));
        this.#openReceipts.add(receipt);
      }
    }
  }
}
