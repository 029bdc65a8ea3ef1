import { AppError, codes, StateError } from '../errors.js';
import { encodeExactly } from '../state/json.js';
import { maxCallItemBytes } from '../state/limits.js';
import { pack } from './packing.mjs';

// A turn is stored after its tools have run, and then it must fit. So its size is counted while it grows.

/** The rest of a call's items is for the turn's end, and for the interrupted turns that the call stores too. */
const maxTurnBytes = maxCallItemBytes - (256 << 10);
/** The prompt of a new turn leaves room for an answer. */
const maxPromptBytes = maxTurnBytes - (256 << 10);
/** The error, the run ID and the ends of open parts are added to a turn without being counted. */
const closingBytes = 16 << 10;

export const resultTooLargeText = 'The tool has run, but its result is too large to store. Do not repeat this call.';

export function answerTooLarge(): AppError {
  return new AppError('too_large', 'The answer is too large to store.');
}

/** checkMessageSize throws an AppError with the code too_large. */
export function checkMessageSize(bytes: number, limit: number): void {
  if (bytes <= limit) return;
  const problem = `the message needs ${bytes} bytes in its turn, but the limit is ${limit}`;
  throw new AppError('too_large', `${problem}; send a shorter text or smaller files`);
}

/** storedSize returns the number of bytes that a value has in a turn. */
export function storedSize(value: unknown): number {
  return Buffer.byteLength(encodeExactly('the turn', pack(value)));
}

/** Room counts the bytes of one turn. */
export class Room {
  #bytes: number;

  /**
   * It throws if the turn is already too large. checkCall throws a StateError unless the call can add this many bytes to
   * its lists.
   */
  constructor(
    turn: object,
    isContinued: boolean,
    private readonly checkCall: (bytes: number) => void,
  ) {
    this.#bytes = storedSize(turn);
    checkMessageSize(this.#bytes, isContinued ? maxTurnBytes : maxPromptBytes);
    checkCall(this.#bytes + closingBytes);
  }

  fits(bytes: number): boolean {
    try {
      this.checkCall(this.#bytes + bytes + closingBytes);
    } catch (error) {
      if (error instanceof StateError && error.code === codes.stateLimit) return false;
      throw error;
    }
    return this.#bytes + bytes <= maxTurnBytes;
  }

  take(bytes: number): void {
    this.#bytes += bytes;
  }
}

/** ResponseSize estimates the bytes that the parts of one response add to a turn. It errs on the high side. */
export class ResponseSize {
  bytes = 0;
  /** The size of the metadata of each streamed part. A delta's metadata replaces the earlier one. */
  readonly #metadata = new Map<string, number>();

  /** add counts most parts twice: the turn has them for the model, and for the page. */
  add(part: { type: string; id?: string; delta?: string; providerMetadata?: unknown }): void {
    if (part.delta === undefined) {
      // A tool call can get an approval, and an error as its result.
      const reserve = part.type === 'tool-call' ? 2048 : 64;
      this.bytes += 2 * storedSize(part) + reserve;
      return;
    }
    const textBytes = Buffer.byteLength(JSON.stringify(part.delta)) - 2;
    this.bytes += part.type === 'tool-input-delta' ? textBytes : 2 * textBytes;
    if (!part.providerMetadata) return;
    const [name, size] = [`${part.type} ${part.id}`, 2 * storedSize(part.providerMetadata)];
    this.bytes += size - (this.#metadata.get(name) ?? 0);
    this.#metadata.set(name, size);
  }
}
