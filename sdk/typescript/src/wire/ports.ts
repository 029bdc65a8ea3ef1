import type { Log } from '../base/log.js';
import { show } from '../base/options.js';
import { untilAborted, within } from '../base/waiting.js';
import type { OpenPorts, PortRequest } from '../scope.js';
import { type Answer, type Line, type Notice, nextId } from './companion-thread.js';

/** The companion kills the processes after 5 s. So this limit matters only while no companion runs, or a process can't die. */
const closeMs = 15_000;

/**
 * Ports is the main thread's side of the companion's lines about ports. The companion has the numbers, the processes and the
 * tunnels. If it dies, the thread that restarts it restores the instances, and repeats the unanswered lines.
 */
export class Ports {
  readonly #open = new Map<number, { lose(): void; close(): Promise<void>; hasLostServer: boolean }>();
  #hasStopped = false;
  /** By the ID of the request. */
  readonly #waiting = new Map<number, { instance: number; answer(answer: Answer): void }>();

  constructor(
    private readonly send: (line: Line) => void,
    private readonly log: Pick<Log, 'warn'>,
  ) {}

  /** open reserves numbers for an instance. The caller must close the result, also if that fails. */
  open(space: string, key: string, { fence, folder, ports, onLost }: PortRequest): OpenPorts {
    if (this.#hasStopped) throw new Error("can't open its ports: the worker has stopped");
    const instance = nextId();
    let closing: Promise<void> | undefined;
    let isLoading = true;
    const ask = (id: number, line: Line) =>
      new Promise<Answer>((answer) => {
        this.#waiting.set(id, { instance, answer });
        this.send(line);
      });
    const request = (name: string, fields: Line = {}, id = nextId()) =>
      ask(id, { [name]: { id, instance, ...fields } });
    const end = async () => {
      if (!(await within(closeMs, request('close_ports')))) {
        this.log.warn(`the processes of ${space} ${show(key)} haven't ended within ${closeMs / 1000} s`);
      }
      this.#open.delete(instance);
      for (const [id, waiting] of this.#waiting) {
        if (waiting.instance === instance) this.receive({ answer: { id, error: 'the instance is closed' } });
      }
    };
    const close = () => {
      closing ??= end();
      return closing;
    };
    const open = { lose: onLost, close, hasLostServer: false };
    this.#open.set(instance, open);
    const specs = ports.map(({ name, graceMs, address }) => ({ name, grace_ms: graceMs, address }));
    const opening = ask(instance, {
      open_ports: { id: instance, space, key, fence, folder: folder?.id ?? 0, ports: specs },
    });
    return {
      numbers: opening.then((answer) => throwIfFailed(answer).numbers ?? {}),
      hasLostServer: () => open.hasLostServer,
      start: async (port, command, wait, signals) => {
        if (closing) throw new Error('the instance is closed');
        const id = nextId();
        const starting = request('start', { port, ...command, no_wait: !wait, in_load: wait && isLoading }, id);
        const answer = await untilAborted(starting, signals).catch((error: unknown) => {
          if (this.#waiting.delete(id) && wait) this.send({ cancel_start: id });
          throw error;
        });
        throwIfFailed(answer);
      },
      readOutput: async (port) => {
        if (closing) throw new Error('the instance is closed');
        return throwIfFailed(await request('port_output', { port })).output ?? '';
      },
      noteCallEnd: () => this.send({ call_ended: instance }),
      // The thread answers when it has written the line, so that the report of the call can't overtake it.
      admit: async () => {
        isLoading = false;
        if (!closing) await ask(instance, { ports_ready: instance });
      },
      drain: async (timeoutMs) => void (closing || (await request('drain_ports', { timeout_ms: timeoutMs }))),
      close,
    };
  }

  receive({ answer, lost, ended }: Notice): void {
    if (answer) {
      this.#waiting.get(answer.id)?.answer(answer);
      this.#waiting.delete(answer.id);
    }
    if (lost) this.#open.get(lost)?.lose();
    const serverless = ended && this.#open.get(ended);
    if (serverless) serverless.hasLostServer = true;
  }

  /** stop ends the processes of the instances that are still open, because their methods haven't returned. */
  async stop(): Promise<void> {
    this.#hasStopped = true;
    await Promise.all([...this.#open.values()].map(({ close }) => close()));
  }
}

function throwIfFailed(answer: Answer): Answer {
  if (answer.error) throw new Error(answer.error);
  return answer;
}
