import { codes, StateError } from '../errors.js';

const maxEvents = 250;
const maxBytes = 256 << 10;

/** CallEvents collects the events of the running method of one key, and computes the method's cursor. */
export class CallEvents {
  #events: string[] = [];
  #bytes = 0;
  /** The cursor before these events: a prefix, a dot, and the number of earlier events. */
  #base = '';

  get cursor(): string {
    return this.#base.replace(/\d+$/, (count) => String(Number(count) + this.#events.length));
  }

  /** begin discards the collected events, and continues after a cursor that the cluster has named. */
  begin(cursor: string): void {
    this.#events = [];
    this.#bytes = 0;
    this.#base = cursor;
  }

  /** add accepts the JSON of an event. At a limit, it throws a StateError and adds nothing. */
  add(json: string): void {
    const bytes = this.#bytes + Buffer.byteLength(json);
    for (const [count, limit, unit] of [
      [this.#events.length + 1, maxEvents, 'events'],
      [bytes, maxBytes, 'bytes of events'],
    ] as const) {
      if (count <= limit) continue;
      throw new StateError(`the call would publish ${count} ${unit}, but the limit is ${limit}`, codes.stateLimit);
    }
    this.#events.push(json);
    this.#bytes = bytes;
  }

  /** take returns the events for a commit. An idle instance must not keep them in memory. */
  take(): string[] {
    const events = this.#events;
    this.#events = [];
    return events;
  }
}
