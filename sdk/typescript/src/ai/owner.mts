import { AsyncLocalStorage } from 'node:async_hooks';
import { codes, reasonOf, StateError } from '../errors.js';
import { type CurrentCall, currentCall } from '../instances/current-call.js';
import { Steps } from '../instances/steps.js';
import { placeOfSteps, type Scope, StepScope, type Task } from '../scope.js';
import type { TurnNote } from './note.mjs';
import type { Room } from './room.mjs';

const owners = new WeakMap<Scope | StepScope, Owner>();

export interface RunningTool {
  /** The owner of the tool's run. */
  readonly owner: Owner;
  /** notePayment notes the tool before an at-most-once step begins in it. */
  notePayment(): Promise<void>;
}

const enclosingTools = new AsyncLocalStorage<readonly RunningTool[]>();

/** runAsTool runs fn, and assigns the steps that it takes to a tool. */
export function runAsTool<T>(tool: RunningTool, fn: () => T): T {
  return enclosingTools.run([...(enclosingTools.getStore() ?? []), tool], fn);
}

/** Owner is one execution of a method, or of a step's function, in which agents take their steps. */
export class Owner {
  readonly call: CurrentCall;
  readonly scope: Scope;
  /** Aborts at the end of the attempt. */
  readonly signal: AbortSignal;
  /** Maps the ID of a tool call to the names of the at-most-once tools that it has begun, also in sub-agents. */
  readonly begunOnce = new Map<string, string[]>();
  /** The number of turns that have begun. */
  turns = 0;
  readonly runs: Run[] = [];
  /** Maps the ID of an approval that a History waits for to the note of its turn. */
  readonly waitingTurns = new Map<string, TurnNote>();
  /** The IDs of the approvals with which a tool has begun. */
  readonly usedApprovals = new Set<string>();
  /** The tools whose functions run here. */
  readonly runningTools = new Set<RunningTool>();
  /** The functions that store noted turns before the commit deletes the note. A key is a History, or the Note. */
  readonly turnSavers = new Map<object, () => Promise<void>>();
  #hasReturned = false;

  /** ambient returns the owner of the calling code, or undefined if that code can't take steps. */
  static ambient(): Owner | undefined {
    const place = placeOfSteps();
    const scope = place instanceof StepScope ? place.scope : place;
    return place && scope?.task && !scope.isHook && !scope.shared && !scope.hasEnded ? Owner.of(place) : undefined;
  }

  static of(place: Scope | StepScope): Owner {
    const owner = owners.get(place) ?? new Owner(place);
    owners.set(place, owner);
    return owner;
  }

  private constructor(readonly place: Scope | StepScope) {
    this.call = place.run(currentCall);
    this.scope = place instanceof StepScope ? place.scope : place;
    this.signal = (this.scope.task as Task).signal;
    // A reader can leave the AI SDK's stream, or abort it, while a step runs. Nothing else would wait for that step.
    place.afterReturn = () => this.#finish();
    place.beforeAtMostOnce = async () => {
      // A step doesn't concern a parallel tool. But a queue can hide the step's tool, and then each tool may have paid.
      const enclosing = enclosingTools.getStore() ?? [];
      const isKnown = enclosing.some((tool) => tool.owner === this);
      for (const tool of this.runningTools) if (!isKnown || enclosing.includes(tool)) await tool.notePayment();
    };
  }

  /** addRun returns the number of a new run, from 1. A later attempt finds the steps of a run by this number. */
  addRun(run: Run): number {
    if (this.#hasReturned) void run.end();
    return this.runs.push(run);
  }

  async endRuns(): Promise<void> {
    this.#hasReturned = true;
    await Promise.all(this.runs.map((run) => run.end()));
  }

  async #finish(): Promise<void> {
    await this.endRuns();
    try {
      for (const save of this.turnSavers.values()) await save();
    } catch (error) {
      if (this.signal.aborted) return;
      // A commit would delete the note and open the approval again. After a failure, the next call stores the turn.
      const problem = `an approved tool has run, but its turn can't be stored: ${reasonOf(error)}`;
      this.scope.refusal ??= { error: new StateError(problem, codes.stepRefused) };
      Steps.of(this.scope); // the steps throw the refusal, and the method may have taken none
    }
  }

  /** noteBegunOnce also informs the outer steps, so that a tool's step can store the names from its sub-agents. */
  noteBegunOnce(toolCallId: string, names: readonly string[]): void {
    if (names.length === 0) return;
    const outer = this.place instanceof StepScope ? this.place.chain.slice(1).map(Owner.of) : [];
    for (const { begunOnce } of [this, ...outer]) {
      begunOnce.set(toolCallId, [...new Set([...(begunOnce.get(toolCallId) ?? []), ...names])]);
    }
  }
}

/** ToolOutcome is the result or the error of a tool call. */
export type ToolOutcome = { output: unknown } | { error: unknown };

/** Run is one loop of an agent, such as one call of streamText. */
export class Run {
  /** An error of Limpet in a tool's step. The AI SDK would pass it to the model, so the next request throws it instead. */
  failure: { error: unknown } | undefined;
  /** The tool calls that have ended since the latest request began, by ID. */
  readonly outcomes = new Map<string, ToolOutcome>();
  hasBegun = false;
  /** The number of the model's responses so far. Failed requests don't count, so it is the same in each attempt. */
  responses = 0;
  /** The result of hashQuestion, from the first request on. */
  question: string | undefined;
  /** True if a stored answer of this run belongs to another question. */
  hasOtherQuestion = false;
  /** The step that stores the question. See checkOrder. */
  checking: Promise<void> | undefined;
  /** True if the latest request has failed, so that the next one is its retry. */
  awaitsRetry = false;
  /** Makes a broken stream end with an error part, after which the AI SDK keeps the answer so far. */
  keepsBrokenAnswer = false;
  /** Counts the size of the run's turn, if a History will store it. */
  room: Room | undefined;
  /** Records the tools that must not run again, for the case that the run's turn is never stored. */
  note: TurnNote | undefined;
  /** Maps the name of a tool's step to the number of its uses that were interrupted. */
  readonly interruptions = new Map<string, number>();
  readonly number: number;
  readonly #end = new AbortController();
  readonly #running = new Set<Promise<unknown>>();

  constructor(
    readonly owner: Owner,
    /** The user's signal, which stops the answer. */
    readonly stop: AbortSignal | undefined,
  ) {
    this.number = owner.addRun(this);
  }

  /** Aborts when nothing reads the answer any more. */
  get ended(): AbortSignal {
    return this.#end.signal;
  }

  /** end stops the request, refuses further requests and tool calls, and waits until the running steps are stored. */
  async end(): Promise<void> {
    this.#end.abort();
    while (this.#running.size > 0) await Promise.allSettled(this.#running);
  }

  /** track makes `end` wait for work that takes a step. */
  track<T>(work: Promise<T>): Promise<T> {
    const forget = () => this.#running.delete(work);
    this.#running.add(work);
    work.then(forget, forget);
    return work;
  }

  /** nameStep returns a name that differs from the names of other runs, which can be parallel. */
  nameStep(name: string): string {
    const clipped = Buffer.from(name.replaceAll('\0', '')).toString('utf8', 0, 230);
    return this.number === 1 ? clipped : `${clipped} (run ${this.number})`;
  }
}

/** isTimeout reports whether the AI SDK's option `timeout` has aborted a signal. Any other abort is a stop. */
export function isTimeout(signal: AbortSignal | undefined): boolean {
  return !!signal?.aborted && signal.reason?.name === 'TimeoutError';
}

/** follow calls onAbort for each signal that is aborted, now or later. The caller must call the result when it is done. */
export function follow(signals: (AbortSignal | undefined)[], onAbort: (signal: AbortSignal) => void): () => void {
  // A derived signal adds no listener to the original, so many parallel tools cause no warning about a leak.
  const derived = signals.flatMap((signal) => (signal ? [AbortSignal.any([signal])] : []));
  const listener = ({ target }: Event) => onAbort(target as AbortSignal);
  for (const signal of derived) {
    if (signal.aborted) onAbort(signal);
    else signal.addEventListener('abort', listener);
  }
  return () => {
    for (const signal of derived) signal.removeEventListener('abort', listener);
  };
}
