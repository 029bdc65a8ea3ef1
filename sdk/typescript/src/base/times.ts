/** Part is a field of the message CallTimes in api/limpet/v1/stored.proto, which defines the parts. */
export type Part = 'load' | 'method' | 'save';

/** CallTimes adds up the time that an attempt spends on each part. The report of its end carries the result. */
export class CallTimes {
  readonly #microseconds = { load: 0, method: 0, save: 0 };
  #running: Part | undefined;
  #began = 0;
  #hasLoaded = false;

  /** begin starts a step. The steps of an attempt don't overlap. */
  begin(part: Part): void {
    this.#running = part;
    this.#began = performance.now();
  }

  /** end ends the running step, if there is one. */
  end(): void {
    if (this.#running) this.add(this.#running, performance.now() - this.#began);
    this.#running = undefined;
  }

  /** add adds a step, which counts as at least a microsecond. */
  add(part: Part, ms: number): void {
    this.#microseconds[part] += Math.max(1, Math.round(ms * 1000));
  }

  noteLoaded(): void {
    this.#hasLoaded = true;
  }

  /**
   * noteFailure gives the method a time if the attempt has loaded its instance. Nodes take a failure with only a time for the
   * load for a failed load, and would free the amount of an instance that is still in memory.
   */
  noteFailure(): void {
    if (this.#hasLoaded) this.#microseconds.method ||= 1;
  }

  /** finish returns the value of the header limpet-call-times. An interrupted attempt reports while a step is running. */
  finish(): string {
    this.end();
    const { load, method, save } = this.#microseconds;
    return `${load},${method},${save}`;
  }
}

/** timed calls a synchronous function as a step. */
export function timed<T>(times: CallTimes | undefined, part: Part, fn: () => T): T {
  times?.begin(part);
  try {
    return fn();
  } finally {
    times?.end();
  }
}
