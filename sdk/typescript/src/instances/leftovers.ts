import { randomUUID } from 'node:crypto';
import { setMaxListeners } from 'node:events';
import { Slots } from '../base/key-queue.js';
import type { Log } from '../base/log.js';
import { pause } from '../base/waiting.js';
import type { Definition } from '../definition.js';
import { messageOf } from '../errors.js';
import type { FencedKey } from '../scope.js';
import type { Entries, Entry } from './entries.js';
import { givesUpChanges } from './failure.js';
import type { Fences } from './fences.js';
import type { Hooks } from './hooks.js';
import type { SharedCalls } from './shared-calls.js';

export const freeTimeoutSeconds = 600;

const rescuesAtOnce = 100;
const rescuePauseMs = 1000;

const stopped = 'the worker has stopped before a free run could save it';

/** FindStale returns the given keys that certainly aren't bound to this worker with their fence any more. */
export type FindStale = (keys: readonly FencedKey[]) => Promise<FencedKey[]>;

/**
 * Leftovers saves and closes the instances that get no free run.
 *
 * A worker that was lost and has returned isn't told which keys have left it. So a sweep asks the cluster about the unused
 * instances, and closes the instances of such keys. A class with a folder is swept every few seconds, because another worker
 * of the same disk may be waiting for the lock of such an instance. So is a class with ports, because the servers of such an
 * instance would run beside those of its successor, and a class with a resource, which the cluster counts as free.
 *
 * A stopping worker that gets no free runs rescues the instances of a class with the option `fenced`: it saves them, and
 * keeps them in case the cluster returns. The key may have moved meanwhile, so only the store's check makes this safe.
 */
export class Leftovers {
  readonly #rescues = new Map<string, Promise<void>>();
  readonly #rescueSlots = new Slots(rescuesAtOnce);
  readonly #closing = new AbortController();

  constructor(
    private readonly definition: Definition,
    private readonly log: Pick<Log, 'warn'>,
    private readonly entries: Entries,
    private readonly fences: Fences,
    private readonly shared: SharedCalls,
    private readonly hooks: Hooks,
    private readonly findStale: FindStale,
  ) {}

  /** sweep closes instances whose keys have left without a free run, if they were last used before a time. */
  async sweep(usedBefore = Number.POSITIVE_INFINITY, { isQuiet = false } = {}): Promise<void> {
    const candidates = [...this.entries.values()].filter((entry) => entry.lastUsed < usedBefore);
    const onlyFences = this.fences.list().filter(({ key }) => !this.entries.has(key));
    try {
      for (const { key, fence } of await this.findStale([...candidates, ...onlyFences])) {
        const entry = this.entries.get(key);
        const reason = 'its key has moved without a free run, or the cluster was restored';
        if (entry?.fence === fence) {
          entry.ports?.cancelStarts(reason);
          this.entries.giveUpLoad(entry);
        }
        // A load that waited for a busy key could wait for itself, or for a function that never returns.
        if (this.entries.queue.isBusy(key) || this.shared.isBusy(key)) continue;
        if (entry?.fence === fence) await this.entries.queue.run(key, () => this.hooks.drop(entry, reason));
        this.fences.forget({ key, fence });
      }
    } catch (error) {
      if (isQuiet) return;
      this.log.warn(`can't check which keys of ${this.definition.name} have left this worker: ${messageOf(error)}`);
    }
  }

  /** True if there are no instances, or all were rescued or are stored, and needn't stay until they are idle. */
  get hasNothingToLose(): boolean {
    if (this.definition.keepsUntilIdle) return this.entries.size === 0;
    if (this.definition.stateType && !this.hooks.hasSave)
      return ![...this.entries.keys()].some((key) => this.entries.queue.isBusy(key));
    const isRescued = ({ key, hasChanges, needsRescue }: Entry) =>
      this.hooks.canRescue && !hasChanges && !needsRescue && !this.entries.queue.isBusy(key);
    return [...this.entries.values()].every(isRescued);
  }

  /** startRescues starts to save the instances that run no method, if the class is fenced. It returns all unfinished rescues. */
  startRescues(): Promise<void>[] {
    const due = this.hooks.canRescue ? [...this.entries.values()].filter((entry) => entry.needsRescue) : [];
    for (const entry of due.sort((a, b) => Number(b.hasChanges) - Number(a.hasChanges))) {
      if (this.#rescues.has(entry.key) || this.#closing.signal.aborted) continue;
      this.#rescues.set(entry.key, this.#rescue(entry));
    }
    return [...this.#rescues.values()];
  }

  /** rescue saves an instance outside of a task, and tries again until closeAll. */
  async #rescue(entry: Entry): Promise<void> {
    const { key, fence } = entry;
    const { signal } = this.#closing;
    setMaxListeners(0, signal); // all rescues share it
    const task = { key, fence, runId: randomUUID(), signal, stream: async () => {} };
    for (;;) {
      const attempt = async () => {
        if (!entry.needsRescue || signal.aborted || this.entries.get(key) !== entry) return false;
        // If the report of this call is lost, the cluster sends the call again.
        if (entry.latestCall && entry.instance) entry.instance.lastCall = JSON.stringify(entry.latestCall);
        entry.needsRescue = await this.hooks.save(entry, task).then(
          () => false,
          (error) => !givesUpChanges(error), // save has logged it
        );
        return entry.needsRescue;
      };
      const mustRetry = await this.entries.queue.run(key, () => this.#rescueSlots.run(attempt));
      if (!mustRetry) break;
      await pause(rescuePauseMs);
    }
    this.#rescues.delete(key);
  }

  /** closeAll closes each instance without a save, as soon as its running call has returned. */
  async closeAll(): Promise<void> {
    this.#closing.abort();
    for (const { ports } of this.entries.values()) ports?.cancelStarts('the worker has stopped');
    const close = (entry: Entry) => this.entries.queue.run(entry.key, () => this.hooks.drop(entry, stopped));
    await Promise.all([...this.entries.values()].map(close));
  }

  /** reportRemaining logs and counts the instances that still have changes when the worker ends. */
  reportRemaining(): void {
    for (const entry of this.entries.values()) this.hooks.reportUnsaved(entry, stopped, 'error');
  }
}
