import type { ModelMessage, Tool, ToolExecutionOptions } from 'ai';
import { invalid, isObject, show } from '../base/options.js';
import { AppError, isError, NonRetryableError, reasonOf, StateError, StepInterrupted } from '../errors.js';
import { currentStep, type StepScope } from '../scope.js';
import { approvalUsed, findApproval, wrapApproval } from './approvals.mjs';
import { Channel } from './channel.mjs';
import { decodeError, encodeError } from './error-copies.mjs';
import type { ToolRecord } from './note.mjs';
import { adviseOnUnknownOutcome, decisionsIn, unknownOutcomeText } from './open-calls.mjs';
import { follow, isTimeout, Owner, type Run, type RunningTool, runAsTool, type ToolOutcome } from './owner.mjs';
import { pack, unpack } from './packing.mjs';
import { answerTooLarge, resultTooLargeText, storedSize } from './room.mjs';
import { describeOutcome } from './tool-results.mjs';

declare module 'ai' {
  interface ToolExecutionOptions<CONTEXT> {
    /**
     * The ID of the tool's step, for a service's idempotency key. It is the same in each attempt, and it is missing only
     * if the agent runs without Limpet. Reading it in a tool with `withoutStep` throws.
     */
    readonly stepId?: string;
  }
}

type Mode = 'atMostOnce' | 'withoutStep';
type Options = ToolExecutionOptions<unknown>;
type Execute = (input: unknown, options: Options) => unknown;

/** The mode is a member of the tool, so that it survives `{ ...tool, description }`. */
const modeKey = Symbol('limpet.mode');
const unguardedKey = Symbol('limpet.unguarded');
/** The running steps of tools with atMostOnce. In them, a tool's function may call the function of another such tool. */
const onceSteps = new WeakSet<object>();

/**
 * atMostOnce returns a copy of a tool that never runs twice for one tool call. If its worker dies before the result is
 * stored, the model is told that the outcome is unknown. A Chat refuses to regenerate a turn in which the tool has begun.
 */
export function atMostOnce<T extends object>(tool: T): T {
  const marked = mark(tool, 'atMostOnce');
  const unguarded = unguardedOf(marked);
  const execute: Execute = function (this: unknown, input, options) {
    const owner = Owner.ambient();
    if (!owner || onceSteps.has(owner.place)) return unguarded.call(this, input, options);
    const problem = 'a tool with atMostOnce was called without its step, so it could run twice; use durable(settings)';
    owner.scope.warn(problem); // The AI SDK passes the error only to the model.
    throw new NonRetryableError(problem);
  };
  return copyWith(marked, { execute: Object.assign(execute, { [unguardedKey]: unguarded }) });
}

/** unguardedOf returns the user's function of a tool. */
function unguardedOf(tool: object): Execute {
  const execute = Reflect.get(tool, 'execute');
  return execute[unguardedKey] ?? execute;
}

/**
 * withoutStep returns a copy of a tool that runs in the method itself, and so again in each attempt. It can change the
 * state, set timers and take steps.
 */
export function withoutStep<T extends object>(tool: T): T {
  return mark(tool, 'withoutStep');
}

function mark<T extends object>(tool: T, mode: Mode): T {
  if (!isObject(tool) || typeof tool.execute !== 'function') {
    throw invalid(mode, 'the argument', tool, 'a tool with the function execute');
  }
  if ((modeOf(tool) ?? mode) !== mode) {
    throw new TypeError(`${mode}: the tool already has ${modeOf(tool)}; use only one of the two`);
  }
  return copyWith(tool, { [modeKey]: mode });
}

function modeOf(tool: object): Mode | undefined {
  return Reflect.get(tool, modeKey);
}

/** copyWith also keeps the prototype and the hidden members of a tool. */
function copyWith<T extends object>(tool: T, members: object): T {
  const descriptors = { ...Object.getOwnPropertyDescriptors(tool), ...Object.getOwnPropertyDescriptors(members) };
  return Object.create(Object.getPrototypeOf(tool), descriptors);
}

/** wrapTool returns a tool whose calls belong to the run that findRun returns. Without a run, the tool is unchanged. */
export function wrapTool(
  name: string,
  tool: Tool,
  findRun: (options: { messages: ModelMessage[] }) => Run | undefined,
): Tool {
  const { needsApproval } = tool;
  const approval =
    typeof needsApproval === 'function'
      ? { needsApproval: wrapApproval(needsApproval.bind(tool), findRun) }
      : undefined;
  if (typeof tool.execute !== 'function') return approval ? copyWith(tool, approval) : tool;
  const original = unguardedOf(tool).bind(tool);
  // The AI SDK must know at once whether results are preliminary, also if a stored result replaces the function.
  const isGenerator = Object.prototype.toString.call(unguardedOf(tool)) === '[object AsyncGeneratorFunction]';
  const execute: Execute = (input, options) => {
    const run = findRun(options);
    if (!run) return original(input, options);
    const results = isGenerator ? new Channel<unknown>() : undefined;
    const call = new ToolCall(run, name, tool, input, options, (own) => original(input, own), results);
    const calling = run.track(call.execute(modeOf(tool)));
    return results ? results.read(calling) : calling;
  };
  return copyWith(tool, { execute, ...approval });
}

/** StoredOutcome is the value of a tool's step. `once` names the tools whose at-most-once steps have begun inside it. */
type StoredOutcome = ({ output: unknown } | { error: string }) & { once?: string[] };

class ToolCall implements RunningTool {
  #hasYielded = false;
  #stack: string | undefined;
  /** The approval that has let this call run. */
  #approvalId: string | undefined;
  #stepId: string | undefined;
  #responseNumber = 0;
  /** The names of the at-most-once tools that this call has begun. */
  readonly #once = new Set<string>();
  /** True once an at-most-once step was about to begin during the tool's function. */
  #mayHavePaid = false;

  constructor(
    private readonly run: Run,
    private readonly name: string,
    private readonly tool: Tool,
    private readonly input: unknown,
    private readonly options: Options,
    private readonly fn: (options: Options) => unknown,
    /** Gets the preliminary results. Only the last result is stored, because each one usually repeats the earlier ones. */
    private readonly results: Channel<unknown> | undefined,
  ) {}

  async execute(mode: Mode | undefined): Promise<unknown> {
    const { owner, outcomes } = this.run;
    if (this.run.ended.aborted) throw new Error("the tool hasn't run, because its run has ended");
    this.#responseNumber = this.run.responses;
    let outcome: ToolOutcome;
    try {
      this.#useApproval();
      outcome = await runAsTool(this, () =>
        mode === 'withoutStep' ? this.#executeDirectly() : this.#executeStep(mode === 'atMostOnce'),
      );
      outcome = await this.#addToTurn(outcome);
    } catch (error) {
      this.run.failure ??= { error };
      if (!owner.signal.aborted) owner.scope.warn(`the run ends at the tool ${show(this.name)}: ${reasonOf(error)}`);
      throw error;
    }
    outcomes.set(this.options.toolCallId, outcome);
    if ('error' in outcome) throw outcome.error;
    if (!this.#hasYielded) this.results?.push(outcome.output);
    return outcome.output;
  }

  #useApproval(): void {
    const { messages, toolCallId } = this.options;
    this.#approvalId = findApproval(messages, toolCallId);
    if (this.#approvalId === undefined) return;
    // A method can run its agent again with the same messages, such as after an error of the model.
    const { usedApprovals, waitingTurns } = this.run.owner;
    if (usedApprovals.has(this.#approvalId)) throw approvalUsed(this.#approvalId);
    usedApprovals.add(this.#approvalId);
    this.run.note ??= waitingTurns.get(this.#approvalId);
    this.run.note?.addDecisions(decisionsIn(messages.at(-1)));
  }

  /** The call's record for the note. It is undefined if the call may run again. */
  get #record(): ToolRecord | undefined {
    const { toolCallId } = this.options;
    const isStored = this.#approvalId !== undefined;
    if (!isStored && !this.#mayHavePaid && this.#once.size === 0) return undefined;
    const { name: toolName, input } = this;
    const key = this.#approvalId ?? `${this.run.number} ${this.#responseNumber} ${toolCallId}`;
    const stepId = this.#stepId;
    return {
      key,
      toolCallId,
      toolName,
      isStored,
      once: [...this.#once],
      ...(stepId && { stepId }),
      input,
    };
  }

  async #noteBegin(): Promise<void> {
    const record = this.#record;
    if (record) await this.run.note?.begin(record);
  }

  get owner(): Owner {
    return this.run.owner;
  }

  notePayment(): Promise<void> {
    this.#mayHavePaid = true;
    return this.#noteBegin();
  }

  /** addToTurn notes an outcome, and counts its size. It returns an error in place of an outcome that doesn't fit. */
  async #addToTurn(outcome: ToolOutcome): Promise<ToolOutcome> {
    const { note, room } = this.run;
    const record = note && this.#record;
    if (!record && !room) return outcome;
    const described = await describeOutcome(this.tool as never, this.options.toolCallId, this.input, outcome);
    const bytes = described ? storedSize(described) * (described.shown ? 1 : 2) : 0;
    const fits = room?.fits(bytes) ?? true;
    if (fits) room?.take(bytes);
    if (record) await note.end({ ...record, outcome: described });
    if (fits) return outcome;
    this.run.failure ??= { error: answerTooLarge() };
    if ('output' in outcome) return { error: new AppError('too_large', resultTooLargeText) };
    return { error: new AppError('too_large', unknownOutcomeText) };
  }

  async #executeDirectly(): Promise<ToolOutcome> {
    const { owner } = this.run;
    await this.#noteBegin();
    const before = owner.place.atMostOnceSteps;
    owner.runningTools.add(this);
    try {
      return { output: await owner.call.run(() => this.#call((result) => result)) };
    } catch (error) {
      return { error: this.#toToolError(error) };
    } finally {
      owner.runningTools.delete(this);
      if (this.#mayHavePaid) this.#addOnce([this.name]);
      // The step can be a stored one, whose earlier attempt has noted the tool, or belong to a parallel tool of the same turn.
      else if (owner.place.atMostOnceSteps > before) owner.noteBegunOnce(this.options.toolCallId, [this.name]);
    }
  }

  #addOnce(names: readonly string[]): void {
    for (const name of names) this.#once.add(name);
    this.run.owner.noteBegunOnce(this.options.toolCallId, names);
  }

  async #executeStep(atMostOnce: boolean): Promise<ToolOutcome> {
    const { owner } = this.run;
    const { toolCallId } = this.options;
    if (atMostOnce) this.#addOnce([this.name]);
    // The name of an interrupted step can't be used again, but some models use the ID of a tool call again.
    const firstName = `tool ${this.name} ${toolCallId}`;
    const interruptions = this.run.interruptions.get(firstName) ?? 0;
    const name = this.run.nameStep(interruptions > 0 ? `(after ${interruptions} unknown) ${firstName}` : firstName);
    // The step fails only with an error of Limpet, which ends the run.
    const options = atMostOnce ? { atMostOnce } : { independent: true };
    let stored: StoredOutcome;
    try {
      const calling = owner.call.step(name, (): Promise<unknown> => this.#callInStep(atMostOnce), options);
      stored = (await calling) as StoredOutcome;
    } catch (error) {
      if (error instanceof StepInterrupted) {
        this.run.interruptions.set(firstName, interruptions + 1);
        return { error: this.#toToolError(error) };
      }
      if (error instanceof StateError && error.code === 'limpet.bad_state') {
        error.message += '. A tool that changes the state needs withoutStep';
      }
      throw error;
    }
    this.#addOnce(stored.once ?? []);
    if (!('error' in stored)) return { output: unpack(stored.output) };
    const error = decodeError(stored.error);
    if (this.#stack && isError(error)) error.stack = this.#stack;
    return { error };
  }

  async #callInStep(atMostOnce: boolean): Promise<StoredOutcome> {
    const step = currentStep() as StepScope;
    const inner = Owner.of(step);
    if (atMostOnce) onceSteps.add(step);
    this.#stepId = step.id;
    inner.runningTools.add(this);
    await this.#noteBegin();
    let outcome: StoredOutcome;
    try {
      outcome = { output: packOrKeep(await this.#call((result) => unpack(pack(result)))) };
    } catch (thrown) {
      const error = this.#toToolError(thrown);
      if (isError(error)) this.#stack = error.stack;
      // After an error such as a lost connection, the model would try the payment again.
      const isUnknown = atMostOnce && !(error instanceof AppError);
      outcome = { error: encodeError(isUnknown ? addAdvice(error, step.id) : error) };
    }
    await inner.endRuns();
    const once = [...new Set([...inner.begunOnce.values()].flat())];
    if (once.length === 0 && step.atMostOnceSteps > 0) once.push(this.name);
    this.#addOnce(once);
    return once.length > 0 ? { ...outcome, once } : outcome;
  }

  /** call runs the function. Its signal aborts at a timeout and at the end of the attempt, but not at a stop. */
  async #call(copy: (result: unknown) => unknown): Promise<unknown> {
    const abort = new AbortController();
    const { signal } = this.run.owner;
    const unfollow = follow([this.options.abortSignal, signal], (aborted) => {
      if (signal.aborted || isTimeout(aborted)) abort.abort(aborted.reason);
    });
    try {
      const options = { ...this.options, abortSignal: abort.signal };
      const stepId = this.#stepId ? { value: this.#stepId, enumerable: true } : { get: () => refuseStepId(this.name) };
      const result = this.fn(Object.defineProperty(options, 'stepId', stepId));
      if (!(Symbol.asyncIterator in Object(result))) return await result;
      let last: unknown;
      for await (last of result as AsyncIterable<unknown>) {
        this.results?.push(copy(last));
        this.#hasYielded = true;
      }
      return last;
    } finally {
      unfollow();
    }
  }

  /** toToolError returns the error for the model. It throws the end of the attempt, and mistakes in the use of Limpet. */
  #toToolError(error: unknown): unknown {
    const { owner } = this.run;
    owner.signal.throwIfAborted();
    if (error instanceof StateError) throw error;
    if (!(error instanceof StepInterrupted)) return error;
    owner.scope.warn(`the outcome of the tool ${show(this.name)} is unknown: ${error.message}`);
    return new AppError('outcome_unknown', adviseOnUnknownOutcome(error.stepId));
  }
}

function refuseStepId(toolName: string): never {
  throw new StateError(
    `the tool ${show(toolName)} has withoutStep, so it has no stepId; take a step in it, as in ` +
      "currentCall().step('pay', ({ id }) => pay(id))",
  );
}

/** addAdvice returns a copy of a thrown value, whose message says that the tool may have taken effect. */
function addAdvice(thrown: unknown, stepId: string): Error {
  const error = isError(thrown) ? (decodeError(encodeError(thrown)) as Error) : new Error(show(thrown));
  error.message = `${error.message.slice(0, 2000)}\n${adviseOnUnknownOutcome(stepId)}`;
  return error;
}

/** packOrKeep returns a cyclic value unchanged. The step then refuses it, and records that the function has returned. */
function packOrKeep(value: unknown): unknown {
  try {
    return pack(value);
  } catch {
    return value;
  }
}
