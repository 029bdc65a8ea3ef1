import { type Connection, RpcError, type Stream, StreamEndedError } from './connection.js';
import type { Status, StreamedAnswer, StreamedCall } from './generated.js';
import { decode, type Init } from './protobuf.js';

export const kinds = { trigger: 1, triggerAndWait: 2, report: 3, text: 5, commit: 6, step: 7 } as const;
export type Kind = (typeof kinds)[keyof typeof kinds];

// The limits of a node.
const maxOpenCalls = 4096;
const maxRequestBytes = 16_000;
const maxFrameBytes = 60_000;
const envelopeBytes = 64;
/** A node lets one stream send only 64 KiB for each round trip, so further calls are faster if they are separate. */
const maxUnsentBytes = 128 << 10;

/**
 * CallStream carries the small triggers, reports and chunks of one connection, because a separate gRPC call costs far
 * more. It is only an optimisation: agents refuse it, and no call waits until it is open.
 */
export class CallStream {
  /** Set while the node has confirmed a stream. */
  #stream: Stream<'StreamCalls'> | undefined;
  /** The earliest time for the next stream. */
  #openAt = 0;
  #lastId = 0;
  readonly #answers = new Map<number, (answer: StreamedAnswer | RpcError) => void>();
  #frame: Init<StreamedCall>[] = [];
  #frameBytes = 0;

  constructor(private readonly connection: Connection) {}

  accepts(request: Buffer): boolean {
    if (!this.#stream) {
      if (performance.now() >= this.#openAt) this.#open();
      return false;
    }
    return (
      request.length <= maxRequestBytes &&
      this.#answers.size < maxOpenCalls &&
      this.#stream.unsentBytes() < maxUnsentBytes
    );
  }

  /** call makes a call that the stream accepts. */
  async call(kind: Kind, request: Buffer, callTimes = ''): Promise<StreamedAnswer> {
    if (this.#frameBytes + request.length > maxFrameBytes) this.#sendFrame();
    if (this.#frameBytes === 0) setImmediate(() => this.#sendFrame());
    const id = ++this.#lastId;
    this.#frame.push({ id, kind, request, callTimes });
    this.#frameBytes += request.length + callTimes.length + envelopeBytes;
    const answer = await new Promise<StreamedAnswer | RpcError>((resolve) => this.#answers.set(id, resolve));
    if (answer instanceof RpcError) throw answer;
    if (answer.status.length === 0) return answer;
    const { code, message } = decode<Status>('Status', answer.status);
    throw new RpcError(code, message);
  }

  #sendFrame(): void {
    if (this.#frame.length > 0) this.#stream?.send({ calls: this.#frame });
    this.#frame = [];
    this.#frameBytes = 0;
  }

  #open(): void {
    this.#openAt = Number.POSITIVE_INFINITY;
    const stream: Stream<'StreamCalls'> = this.connection.start('StreamCalls', {
      onMessage: ({ answers }) => {
        this.#stream = stream;
        for (const answer of answers) {
          this.#answers.get(answer.id)?.(answer);
          this.#answers.delete(answer.id);
        }
      },
    });
    void stream.ended.then(({ code, detail }) => {
      this.#openAt = performance.now() + (code === 'UNIMPLEMENTED' ? 60_000 : 1000);
      this.#stream = undefined;
      this.#sendFrame(); // drops it
      // The outcome is unknown, whatever has ended the stream.
      const error = new StreamEndedError(`the stream for calls has ended: ${detail}`);
      for (const answer of this.#answers.values()) answer(error);
      this.#answers.clear();
    });
  }
}
