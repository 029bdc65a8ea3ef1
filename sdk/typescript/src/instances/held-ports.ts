import { show } from '../base/options.js';
import { untilAborted, within } from '../base/waiting.js';
import { messageOf } from '../errors.js';
import type { DeclaredPort } from '../port.js';
import type { Command, OpenPorts } from '../scope.js';

export const lostPorts = 'another process has taken one of its ports while the companion restarted';

/** A drain waits this much longer than the companion should need, so that a dead companion can't keep `save` from running. */
const lateAnswerMs = 1000;

/**
 * HeldPorts has the ports of one instance, from its constructor until its processes have ended.
 *
 *     constructor --> open --> load --> mark a new folder --> admit --> methods --> drain --> save, close --> end processes
 *
 * Requests are admitted last, because an unmarked folder is discarded with the files that a request has written. Only a
 * free run waits for open connections. The hooks run after the drain, so that `save` sees the effects of all requests, and
 * before the processes end, so that it can still ask them. The folder is unlocked after that, because the processes write to it.
 *
 * A method or hook that was given up doesn't delay the end: its later `start` fails.
 */
export class HeldPorts {
  /** True if a restarted companion couldn't reserve the numbers again. */
  isLost = false;
  #isAdmitting = false;
  readonly #ending = new AbortController();

  constructor(
    private readonly open: OpenPorts,
    private readonly ports: readonly DeclaredPort[],
  ) {}

  /** True if no request can reach the instance any more. The next call then saves and replaces it. */
  get needsReload(): boolean {
    return this.isLost || this.open.hasLostServer();
  }

  /** connect waits for the numbers, and makes the instance's ports usable. */
  async connect(): Promise<void> {
    const numbers = await untilAborted(this.open.numbers, [this.#ending.signal]).catch((error: unknown) => {
      throw new Error(`can't open its ports: ${messageOf(error)}`);
    });
    for (const { name, connect } of this.ports) {
      connect({
        number: numbers[name] as number,
        start: (command, wait, signal) => this.#start(name, command, wait, signal),
        readOutput: (signal) => untilAborted(this.open.readOutput(name), signal ? [signal] : []),
      });
    }
  }

  async #start(name: string, command: Command, wait: boolean, signal: AbortSignal | undefined): Promise<void> {
    const ending = this.#ending.signal;
    const signals = signal ? [signal, ending] : [ending];
    try {
      for (const one of signals) one.throwIfAborted(); // the running process must stay
      await this.open.start(name, command, wait, signals);
    } catch (error) {
      if (error !== ending.reason) throw error;
      throw new Error(`the start of the port ${show(name)} is cancelled: ${messageOf(error)}`);
    }
  }

  /** admit lets requests in. Each call repeats it, because a key can stay after a free run has drained its ports. */
  async admit(): Promise<void> {
    if (this.#isAdmitting) return;
    this.#isAdmitting = true;
    await this.open.admit();
  }

  /** drain refuses new connections, waits for the open ones, and cuts the rest. It throws if a signal aborts. */
  async drain(timeoutMs: number, ...signals: AbortSignal[]): Promise<void> {
    this.#isAdmitting = false;
    const limitMs = Math.min(timeoutMs, Math.max(...this.ports.map(({ graceMs }) => graceMs)));
    await within(limitMs + lateAnswerMs, untilAborted(this.open.drain(timeoutMs), signals));
  }

  /** cut ends all connections at once, because a server that is closed in the hook `close` would wait for them. */
  async cut(): Promise<void> {
    if (this.#isAdmitting) await this.drain(0);
  }

  noteCallEnd(): void {
    this.open.noteCallEnd();
  }

  lose(): void {
    this.isLost = true;
    this.cancelStarts(lostPorts);
  }

  /** cancelStarts fails all current and later starts, so that a server that never listens can't delay the instance's end. */
  cancelStarts(reason: string): void {
    this.#ending.abort(new Error(reason));
  }

  /** close cuts all connections, and waits until the processes have ended. */
  close(): Promise<void> {
    this.cancelStarts('the instance is closed');
    return this.open.close();
  }
}
