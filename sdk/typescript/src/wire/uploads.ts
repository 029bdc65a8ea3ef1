import type { Writable } from 'node:stream';
import { setImmediate } from 'node:timers/promises';
import { pause } from '../base/waiting.js';

/** Smaller requests, such as heartbeats, never wait. */
const smallBytes = 1024;
const pieceBytes = 64 << 10;
const bytesPerReceipt = 256 << 10;
const maxOpenReceipts = 3;
const slowWriteMs = 20;
const readPauseMs = 2;

/**
 * Uploads writes the requests of a connection in pieces, so that small calls and pings don't wait behind them.
 *
 * node:http2 reads nothing while a write waits for the network, which takes many seconds if the system's buffer is large.
 * So Uploads limits the data on its way with receipts: small calls whose answers show that the earlier data has arrived.
 */
export class Uploads {
  readonly #openReceipts = new Set<Promise<unknown>>();
  /** No piece is written while this is set. */
  #gate: Promise<void> | undefined;
  #bytesSinceReceipt = 0;

  /**
   * askForReceipt resolves after any answer, and calls onWritten when the system has accepted the request. onAdvance gets
   * the age of a request before each of its pieces. onWait is called whenever a request waits for the link.
   */
  constructor(
    private readonly askForReceipt: (onWritten: () => void) => Promise<unknown>,
    private readonly onWait: () => void,
    private readonly onAdvance: (ageMs: number) => void,
  ) {}

  /** send writes the data, and ends the stream. It gives up if the stream is closed. */
  async send(stream: Writable, data: Buffer, onWritten?: () => void): Promise<void> {
    if (data.length <= smallBytes) return void stream.end(data, onWritten);
    const began = performance.now();
    for (let rest = data; ; rest = rest.subarray(pieceBytes)) {
      while (this.#gate) {
        this.onWait();
        await this.#gate;
      }
      if (!stream.writable) return;
      this.onAdvance(performance.now() - began);
      this.#bytesSinceReceipt += Math.min(rest.length, pieceBytes);
      if (this.#bytesSinceReceipt >= bytesPerReceipt) this.#gate = this.#waitForRoom();
      if (rest.length <= pieceBytes) return void stream.end(rest, onWritten);
      this.onWait();
      await new Promise((resolve) => stream.write(rest.subarray(0, pieceBytes), resolve));
    }
  }

  async #waitForRoom(): Promise<void> {
    const began = performance.now();
    await setImmediate(); // the receipt must follow the pieces
    await new Promise<void>((onWritten) => {
      const receipt: Promise<unknown> = this.askForReceipt(onWritten).then(() => {
        this.#openReceipts.delete(receipt);
        onWritten();
      });
      this.#openReceipts.add(receipt);
    });
    if (performance.now() - began > slowWriteMs) await pause(readPauseMs);
    if (this.#openReceipts.size >= maxOpenReceipts) await Promise.race(this.#openReceipts);
    [this.#gate, this.#bytesSinceReceipt] = [undefined, 0];
  }
}
