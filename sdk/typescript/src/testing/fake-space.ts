import { randomUUID } from 'node:crypto';
import { createLog } from '../base/log.js';
import type { Context } from '../base/sdk-types.js';
import { within } from '../base/waiting.js';
import type { Definition } from '../definition.js';
import { stalledSeconds } from '../instances/entries.js';
import { describeFailure } from '../instances/failure.js';
import { Instances } from '../instances/instances.js';
import { sharedGraceMs } from '../instances/shared-calls.js';
import type { Task } from '../scope.js';
import type { FakeCall } from './fake-call.js';
import { FakePorts } from './fake-ports.js';

/** keyLeft aborts the attempts of shared calls that the cluster takes back before a free run. */
export const keyLeft = new Error('the key has left the worker');

/** freeRetries is how often the fake tries a failed save again. A cluster tries without end. */
const freeRetries = 3;

// Like a cluster's fences, these begin at the time in microseconds, so a store can outlive a test.
let lastFence = Date.now() * 1000;

/** FakeBinding is the stay of a key on the worker. */
export class FakeBinding {
  fence = ++lastFence;
  /** True if an ordinary call has completed with this fence. */
  isWarm = false;
  isLeaving = false;
  /** The calls that have a running attempt, with a promise that resolves at its end. */
  readonly attempts = new Map<FakeCall, Promise<unknown>>();

  /** noteInstance records that a call has met the current instance. */
  noteInstance(call: FakeCall): void {
    call.instanceInfo = { id: String(this.fence), isNew: !this.isWarm };
  }

  raiseFence(): void {
    this.fence = ++lastFence;
    this.isWarm = false;
  }

  renewFence(): number {
    this.raiseFence();
    for (const call of this.attempts.keys()) this.noteInstance(call);
    return this.fence;
  }
}

/** FakeSpace has the instances and the keys of one class on the worker of a FakeCluster. */
export class FakeSpace {
  readonly instances: Instances;
  readonly ports = new FakePorts();
  /** By key, least recently used first. */
  readonly bindings = new Map<string, FakeBinding>();
  /** The methods of a killed worker go on in this process, but must leave no trace. */
  isKilled = false;

  constructor(
    private readonly definition: Definition,
    logError: (message: string) => void,
  ) {
    const warn = (message: string) => this.isKilled || createLog().warn(message);
    this.instances = new Instances(definition, { warn, error: logError }, async () => []);
  }

  /** hasRoomFor reports whether a key is on the worker, or can arrive without an eviction. */
  hasRoomFor(key: string): boolean {
    return this.bindings.has(key) || this.bindings.size < (this.definition.maxKeys ?? Number.POSITIVE_INFINITY);
  }

  /** bind puts a key on the worker. If the worker is then too full, it returns the keys that can make room. */
  bind(key: string): string[] {
    const { maxKeys } = this.definition;
    this.bindings.set(key, new FakeBinding());
    if (!maxKeys) return [];
    const staying = [...this.bindings].filter(([, { isLeaving }]) => !isLeaving).map(([other]) => other);
    return staying.length > maxKeys ? staying : [];
  }

  /** use returns the binding for a new attempt, or undefined if the key isn't on the worker or is leaving. */
  use(key: string): FakeBinding | undefined {
    const binding = this.bindings.get(key);
    if (!binding || binding.isLeaving) return undefined;
    this.bindings.delete(key);
    this.bindings.set(key, binding);
    return binding;
  }

  /** giveUp closes the instance of a key without a save, as a worker does at the end of its stop. */
  async giveUp(key: string): Promise<void> {
    this.bindings.delete(key);
    await this.instances.dropUnsaved(key);
  }

  /** free takes the shared calls of a key back, and executes its free run. No ordinary call of the key may be running. */
  async free(
    key: string,
    context: Context<unknown> | undefined,
    readKey: () => Pick<Task, 'items' | 'freedVersion'>,
  ): Promise<void> {
    const binding = this.bindings.get(key);
    if (!binding) return;
    binding.isLeaving = true;
    if (binding.attempts.size > 0) await within(sharedGraceMs, Promise.all(binding.attempts.values()));
    if (!this.bindings.has(key)) return; // the worker was killed
    for (const call of binding.attempts.keys()) call.abortAttempt(keyLeft);
    const { signal } = new AbortController();
    const task = {
      key,
      fence: binding.fence,
      runId: randomUUID(),
      signal,
      stream: async () => {},
      context,
      ...readKey(),
    };
    try {
      for (let retries = freeRetries; ; retries--) {
        try {
          const freeing = this.instances.free(task);
          // The timers that give up a stalled method don't keep the process alive, but this one does.
          await within(2 * stalledSeconds * 1000, freeing);
          return await freeing;
        } catch (error) {
          if (retries === 0 || describeFailure(error).isFinal) throw error;
        }
      }
    } finally {
      if (this.instances.get(key)) binding.isLeaving = false;
      else this.bindings.delete(key);
    }
  }
}
