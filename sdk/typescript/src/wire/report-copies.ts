import type { Message, Shared } from './heartbeat-thread.js';

/** The gRPC methods that report an attempt. A copy stores the index of its method. */
export const reportNames = ['SendStepActionEvent', 'CommitCall'] as const;
export type ReportName = (typeof reportNames)[number];

const slots = 1024;
const slotBytes = 4096;
const maxId = 2 ** 31 - 1;

/**
 * ReportCopies shows the thread of the heartbeats the reports that no node has answered yet.
 *
 * Any method can block the event loop at any moment, also that of another key. Reports then stay unsent, and after its
 * delivery timeout, the cluster assigns their calls again. Waiting for a report of the start before each method would
 * prevent that, but would add a write to the cluster's disks to each call. So the other thread sends a copy, and only
 * during a block. Nodes ignore a repeated report.
 *
 * A message for each copy would wake that thread four times for each call. So copies are written into slots of shared
 * memory, which it reads only during a block. A slot is in use while its ID isn't 0. Only a copy that is too large, or
 * finds no free slot, needs a message.
 */
export class ReportCopies {
  readonly memory: Pick<Shared, 'ids' | 'kinds' | 'lengths' | 'requests'> = {
    ids: new Int32Array(new SharedArrayBuffer(4 * slots)),
    kinds: new Uint8Array(new SharedArrayBuffer(slots)),
    lengths: new Int32Array(new SharedArrayBuffer(4 * slots)),
    requests: new Uint8Array(new SharedArrayBuffer(slotBytes * slots)),
  };
  /** The latest free slot is used first, so most pages of the memory are never touched. */
  readonly #free = Array.from({ length: slots }, (_, slot) => slot);
  #lastId = 0;

  constructor(private readonly post: (message: Message) => void) {}

  /** add keeps a copy of a report until its result is called. The result must be called once. */
  add(name: ReportName, request: Buffer): () => void {
    this.#lastId = (this.#lastId % maxId) + 1;
    const [id, kind] = [this.#lastId, reportNames.indexOf(name)];
    const slot = request.length <= slotBytes ? this.#free.pop() : undefined;
    if (slot === undefined) {
      this.post({ id, report: { kind, request: new Uint8Array(request) } }); // a message would copy the buffer's pool
      return () => this.post({ id });
    }
    const { ids, kinds, lengths, requests } = this.memory;
    requests.set(request, slot * slotBytes);
    kinds[slot] = kind;
    lengths[slot] = request.length;
    Atomics.store(ids, slot, id);
    return () => {
      Atomics.store(ids, slot, 0);
      this.#free.push(slot);
    };
  }
}
