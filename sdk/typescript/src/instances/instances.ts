import { type Log, warnOnce } from '../base/log.js';
import type { Envelope } from '../base/values.js';
import { untilAborted } from '../base/waiting.js';
import { type Definition, describeTimerOnly, type Method, titleOf } from '../definition.js';
import { BadArgumentError, messageOf, NonRetryableError, StateError } from '../errors.js';
import { type Task, throwIfAborted } from '../scope.js';
import type { KeyState } from '../state/key-state.js';
import { type Stateful, withText } from '../stateful.js';
import { type Declarations, findDeclarations } from '../trial.js';
import { hasArgument, parseArgument } from '../validation.js';
import { Entries, type Entry } from './entries.js';
import { describeFailure, givesUpChanges } from './failure.js';
import { Fences } from './fences.js';
import { lostFolder } from './held-folder.js';
import { Hooks, parseLastCall } from './hooks.js';
import { type FindStale, freeTimeoutSeconds, Leftovers } from './leftovers.js';
import { LocalResources } from './local-resources.js';
import { SharedCalls, sharedGraceMs } from './shared-calls.js';
import { hasCancelledStep } from './step.js';
import { reportUnusedSteps } from './steps.js';
import { StoredCalls } from './stored-calls.js';

const blockedReload =
  'The key has lost its server, and is loaded again when save succeeds. To give up its changes, ' +
  'throw a NonRetryableError in save, or release the key and cancel that run with --discard-state';
const higherFence = 'its key has a higher fence, because it has moved or the cluster was restored';

/**
 * Instances executes the attempts of one class in a worker or in a fake cluster. These reach the other parts only through it.
 *
 *     no instance --call: load--> loaded --free run: save, close--> no instance
 *
 * A call has these steps:
 *
 * 1. Wait for the key's turn, and check the argument.
 * 2. Compare the fences. An attempt with a lower fence than the instance fails. An instance with a lower fence is closed.
 * 3. Save earlier changes that this method could lose, or follow the stored version (StoredCalls).
 * 4. Load an instance if there is none (Hooks). The load may need a new fence (Fences), the amount of a resource,
 *    a folder (HeldFolder) and ports (HeldPorts).
 * 5. Run the method. Then a stored class commits or rolls back, and a method with the option `save` saves.
 *
 * A free run waits for the turn, drains the ports, saves the instance, and closes it. Leftovers handles the instances that
 * get no free run.
 *
 * Invariants:
 *
 * - An instance serves only attempts with its own fence. If a loaded instance is closed and its key stays, the next
 *   instance gets a higher fence.
 * - An instance is closed without a save whenever its state may differ from the state that the next load must see. If a
 *   method has run since its last save, that is logged and counted.
 * - The instance of a stored class has the version that its call names. Otherwise, it is closed and loaded again.
 *
 * Turns:
 *
 * - The cluster sends one task of a key at a time, but the function of a cancelled task can still be running. So all code
 *   that uses or removes an instance runs in the queue of its key (Entries). A waiting attempt gives up code that doesn't
 *   return.
 * - Shared methods run beside the queue; see SharedCalls.
 * - A load can wait for a sweep. A sweep skips the busy keys, so it never waits for that load.
 */
export class Instances {
  readonly declared: Declarations;
  readonly #entries: Entries;
  readonly #fences: Fences;
  readonly #shared: SharedCalls;
  readonly #hooks: Hooks;
  readonly #stored: StoredCalls;
  readonly #leftovers: Leftovers;

  constructor(
    readonly definition: Definition,
    private readonly log: Pick<Log, 'warn' | 'error'>,
    findStale: FindStale,
    resources = new LocalResources(),
  ) {
    this.declared = findDeclarations(definition);
    this.#entries = new Entries(definition, log, (key) => this.#shared.admit(key));
    this.#fences = new Fences();
    this.#shared = new SharedCalls(definition, log, {
      findOpen: (task) => {
        const entry = this.#entries.get(task.key);
        if (!entry?.isOpen || entry.isGivenUp || entry.fence !== this.#fences.ofTask(task)) return undefined;
        // Beside a running call, the method gets the old instance. It may be the method that stops this call.
        if (!entry.ports?.needsReload || this.#entries.queue.isBusy(task.key)) return entry;
        // If the call was assigned before the latest commit, a new instance could load the state without that commit.
        return entry.state && !entry.state.adopt(task.store?.version ?? '') ? entry : undefined;
      },
      loadOrWait: (task, method, change) => this.#loadOrWait(task, method, change),
    });
    this.#hooks = new Hooks(definition, log, this.#entries, this.#fences, this.#shared, this.declared, resources);
    this.#stored = new StoredCalls(definition, log, this.#entries, this.#hooks);
    this.#leftovers = new Leftovers(definition, log, this.#entries, this.#fences, this.#shared, this.#hooks, findStale);
    if (this.declared.resource) resources.addClass(this.declared.resource.name, () => this.closeLeftoversQuietly());
  }

  get size(): number {
    return this.#entries.size;
  }

  get(key: string): Stateful | undefined {
    return this.#entries.get(key)?.instance;
  }

  /** admitsRequests reports whether the key's instance is loaded, hasn't begun to leave, and needs no reload. */
  admitsRequests(key: string): boolean {
    const entry = this.#entries.get(key);
    return !!entry?.isOpen && !entry.ports?.needsReload;
  }

  /** isClaiming reports whether the key waits for the answer to the claim of its resource. */
  isClaiming(key: string): boolean {
    return !!this.#entries.get(key)?.isClaiming;
  }

  /** findOutdatedFence returns the fence of the key's instance, if the task shows that the key has left since then. */
  findOutdatedFence(task: Task): number | undefined {
    const entry = this.#entries.get(task.key);
    return entry && entry.fence < this.#fences.ofTask(task) ? entry.fence : undefined;
  }

  /** call runs a method, after loading the instance if necessary, and returns the envelope of the result. */
  call(method: Method, envelope: Envelope, task: Task): Promise<Envelope> {
    // Such a call was queued before the method got the option, or an older worker has registered the class again.
    if (method.timerOnly && !task.isTimer) return Promise.reject(new NonRetryableError(describeTimerOnly(method)));
    // Nodes name a user for each call with a ticket, and for no other call.
    const isUnchecked = !!task.user && !method.input;
    if (isUnchecked && hasArgument(method, envelope)) return Promise.reject(this.#refuseUnchecked(method));
    const input = isUnchecked ? {} : envelope;
    return withText(task, () => {
      if (method.shared) return this.#shared.call(method, input, task);
      const calling = this.#callInTurn(method, input, task);
      return task.hasSteps ? calling.then((output) => reportUnusedSteps(task).then(() => output)) : calling;
    });
  }

  #refuseUnchecked({ name, title }: Method): Error {
    const problem = `${title} accepts no argument from a ticket, because it has no option input`;
    const cure =
      `Write \`methods: { ${name}: { input: SCHEMA } }\`, with a schema for the type of the parameter, ` +
      'such as z.boolean() for a boolean';
    warnOnce(this.log, `${problem}. ${cure}`);
    return new BadArgumentError(problem);
  }

  #callInTurn(method: Method, input: Envelope, task: Task): Promise<Envelope> {
    return this.#entries.inTurn(task, 'call', async () => {
      throwIfAborted(task);
      const argument = await parseArgument(method, input);
      let entry = await this.#loadEntry(task, method);
      if (entry.state) {
        const call = () => this.#stored.callAndCommit(entry, entry.state as KeyState, task, method, argument);
        const envelope = await call();
        if (envelope) return envelope;
        entry = await this.#loadEntry(task, method, true);
        return (await call()) ?? this.#refuseUnsteady(task);
      }
      const instance = entry.instance as Stateful;
      const invoke = () => this.#hooks.runMethod(entry, task, method, argument);
      const findRecorded = () => {
        const { run_id: runId, ...recorded } = parseLastCall(instance.lastCall) ?? {};
        return runId === task.runId ? { output: null, ...recorded } : undefined;
      };
      if (!method.save) {
        const rescued = this.#hooks.canRescue && String(instance.lastCall).includes(task.runId) && findRecorded();
        if (rescued) return rescued;
        const output = await invoke();
        if (this.#hooks.canRescue && !hasCancelledStep(task)) entry.latestCall = { run_id: task.runId, output };
        return { output };
      }
      try {
        const recorded = findRecorded();
        if (recorded) return recorded;
        const output = await invoke();
        await task.checkCompletion?.(output);
        throwIfAborted(task);
        instance.lastCall = JSON.stringify({ run_id: task.runId, output });
        await this.#hooks.save(entry, task);
        return { output };
      } catch (error) {
        // The caller learns of the failure, and earlier changes are saved. So only an interruption fails a stop.
        const reason = `a call of ${method.name} with the option save has failed; earlier calls are saved`;
        this.#hooks.reportUnsaved(entry, reason, 'warn', task.signal.aborted);
        await this.#hooks.close(entry, task);
        throw error;
      }
    });
  }

  /** loadEntry returns an entry whose instance is ready for a method. */
  async #loadEntry(task: Task, method: Method, isReload = false): Promise<Entry> {
    const entry = await this.#prepareEntry(task, method, isReload);
    if (!entry.instance) await this.#hooks.load(entry, task);
    if (entry.ports) await entry.ports.admit();
    throwIfAborted(task);
    return entry;
  }

  #refuseUnsteady({ key }: Task): never {
    throw new StateError(
      `the state of ${titleOf(this.definition, key)} has changed outside of a method, also after a new load, so the ` +
        "call hasn't run. Let background work call a method instead",
    );
  }

  #prepareEntry(task: Task, method: Method, isReload = false): Promise<Entry> {
    const getEntry = () => this.#entryFor(task, method);
    return this.definition.stateType ? this.#stored.followVersion(task, getEntry, isReload) : getEntry();
  }

  /** entryFor returns the entry with the task's fence. A new entry has no instance yet. */
  async #entryFor(task: Task, method: Method): Promise<Entry> {
    const { key } = task;
    const lost = this.#entries.get(key);
    if (lost?.folder?.locked.isLost) await this.#hooks.drop(lost, lostFolder, task);
    const [old, taskFence] = [this.#entries.get(key), this.#fences.ofTask(task)];
    if (old?.fence === taskFence) {
      // After a failed save, its write can still arrive. It would erase the changes of any method with this fence.
      const needsRenewal = this.#fences.needsRenewal(task);
      // A failure of a method with the option save must not lose the changes of earlier calls.
      const couldLoseChanges = old.hasChanges && (method.save || needsRenewal);
      try {
        if (old.isGivenUp) await this.#hooks.save(old, task);
        else if (old.ports?.needsReload) await this.#closeForPorts(old, task);
        else if (couldLoseChanges) await this.#hooks.save(old, task);
      } catch (error) {
        if (method === this.declared.loadMethod && old.ports?.needsReload) {
          throw new Error(`${messageOf(error)}. ${blockedReload}`, { cause: error });
        }
        if (method.save || old.isGivenUp) throw error;
        return old; // this method may repair what can't be saved
      }
      if (this.#entries.has(key) && !old.isGivenUp && !needsRenewal) return old;
    }
    this.#refuseOutdated(task);
    if (old) await this.#dropOutdated(old, task); // a saved instance has no changes to report
    if (this.size >= (this.definition.maxKeys ?? Number.POSITIVE_INFINITY)) await this.#leftovers.sweep();
    task.times?.begin('load');
    const fence = await this.#fences.forLoad(task);
    task.times?.end(); // after an error, the report ends the step
    this.#hooks.isDrained = false; // if the drain goes on, the free run of this key says so
    const dropText = () =>
      warnOnce(
        this.log,
        `${this.definition.title} streams outside of its call; the text is discarded. Only work that load has started can stream to later calls`,
      );
    const unused = { task: undefined, instance: undefined, running: undefined };
    const flags = { isOpen: false, wasLoaded: false, isGivenUp: false, hasChanges: false, needsRescue: false };
    const entry: Entry = { key, fence, lastUsed: Date.now(), dropText, ...unused, ...flags };
    this.#entries.set(key, entry);
    return entry;
  }

  /** closeForPorts saves and closes an instance that has lost its server or its numbers. After a failed save, it stays. */
  async #closeForPorts(entry: Entry, task: Task): Promise<void> {
    entry.hasChanges = true; // requests can have changed the instance without a method
    await this.#hooks.dismissShared(entry, sharedGraceMs);
    try {
      await this.#hooks.save(entry, task);
    } catch (error) {
      if (!givesUpChanges(error)) {
        this.#hooks.open(entry);
        throw error;
      }
    }
    await this.#hooks.drop(entry, 'save has failed', task);
  }

  /** dropOutdated closes an instance with a lower fence. The deletion of a folder raises the fence, and leaves nothing to save. */
  #dropOutdated(entry: Entry, task: Task): Promise<void> {
    if (entry.folder && !(task.freedVersion ?? task.store?.version)) entry.hasChanges = false;
    return this.#hooks.drop(entry, higherFence, task);
  }

  #refuseOutdated(task: Task): void {
    const entry = this.#entries.get(task.key);
    if (!entry || entry.fence <= this.#fences.ofTask(task)) return;
    throw new Error(
      `${titleOf(this.definition, task.key)} has the fence ${entry.fence}, so this attempt with the fence ${task.fence} is outdated`,
    );
  }

  /** loadOrWait is described at Host. */
  async #loadOrWait(task: Task, method: Method, change: Promise<void>): Promise<void> {
    this.#refuseOutdated(task);
    if (this.#entries.queue.isBusy(task.key)) {
      const timer = this.#entries.watchForStall(task, 'call');
      return untilAborted(change, [task.signal]).finally(() => clearInterval(timer));
    }
    await this.#entries.queue.run(task.key, async () => {
      const entry = await this.#prepareEntry(task, method);
      if (!entry.instance) await this.#hooks.load(entry, task);
    });
  }

  /** free saves and closes the instance of a key. If the save fails, the instance stays for the next attempt. */
  free(task: Task, reason = ''): Promise<void> {
    this.#hooks.isDrained ||= reason === 'drained';
    // The cluster has taken these calls back, so they must not load the key again.
    const interruptShared = () =>
      this.#shared.interrupt(task.key, (call) => this.#fences.ofTask(call.task) <= this.#fences.ofTask(task));
    if (!task.signal.aborted) interruptShared();
    return this.#entries.inTurn(task, 'free', async () => {
      throwIfAborted(task);
      const [entry, fence] = [this.#entries.get(task.key), this.#fences.ofTask(task)];
      if (entry && entry.fence > fence) return;
      const leave = async (why?: string) => {
        if (entry) await (why ? this.#hooks.drop(entry, why, task) : this.#dropOutdated(entry, task));
        interruptShared();
        this.#fences.forget({ key: task.key, fence });
      };
      if (entry) await this.#hooks.dismissShared(entry, 0);
      try {
        if (entry?.fence === fence) {
          if (entry.ports) await entry.ports.drain(this.#timeForRequestsMs, task.signal);
          await this.#hooks.save(entry, task);
        }
      } catch (error) {
        if (givesUpChanges(error)) {
          await leave('save has failed');
          throw error;
        }
        if (entry) this.#hooks.open(entry);
        // After a final error, the cluster would let the key go.
        throw describeFailure(error).isFinal ? new Error(messageOf(error), { cause: error }) : error;
      }
      await leave(); // a saved instance has no changes to report
    });
  }

  /** dropUnsaved closes the instance of a key whose save keeps failing. */
  dropUnsaved(key: string): Promise<void> {
    return this.#entries.queue.run(key, async () => {
      const entry = this.#entries.get(key);
      if (entry) await this.#hooks.drop(entry, 'save has failed', undefined);
    });
  }

  /** Open requests get at most half of a free run's time, so that the hooks have the other half. */
  get #timeForRequestsMs(): number {
    const leftMs = Math.min(freeTimeoutSeconds * 1000, this.#hooks.stopDeadline - performance.now());
    return Math.max(1, Math.round(leftMs / 2));
  }

  closeLeftovers(usedBefore?: number): Promise<void> {
    return this.#leftovers.sweep(usedBefore);
  }

  /** closeLeftoversQuietly is like closeLeftovers. It runs too often to log that the cluster doesn't answer. */
  closeLeftoversQuietly(): Promise<void> {
    return this.#leftovers.sweep(undefined, { isQuiet: true });
  }

  /** beginStop takes the end of the worker's drain, by performance.now. */
  beginStop(deadline = Number.POSITIVE_INFINITY): void {
    this.#hooks.stopDeadline = deadline;
    this.#hooks.isStopping = true;
  }

  get hasNothingToLose(): boolean {
    return this.#leftovers.hasNothingToLose;
  }

  startRescues(): Promise<void>[] {
    return this.#leftovers.startRescues();
  }

  closeAll(): Promise<void> {
    return this.#leftovers.closeAll();
  }

  reportRemaining(): void {
    this.#leftovers.reportRemaining();
  }

  get unsaved(): number {
    return this.#hooks.unsaved;
  }

  get unsavedInStop(): number {
    return this.#hooks.unsavedInStop;
  }
}
