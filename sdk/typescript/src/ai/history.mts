import { type ModelMessage, modelMessageSchema, type Output, type StreamTextResult, type ToolSet } from 'ai';
import { aWholeNumber, checkOptions, invalid, isObject, show } from '../base/options.js';
import { AppError, codes, NonRetryableError, StateError } from '../errors.js';
import { currentStep, type Scope, sharedScopeOf, type Task } from '../scope.js';
import { bindingOf, type Stateful } from '../stateful.js';
import { requireMethod } from '../stored.js';
import { instanceOfList, StoredList } from '../stored-list.js';
import { Answer } from './answer.mjs';
import { type AgentSettings, checkSettings } from './durable.mjs';
import { awaitsApproval, decline, declineAbandonedCalls, findOpenCalls } from './open-calls.mjs';
import { Owner, Run } from './owner.mjs';
import { promptOf, shortenTurn } from './shortening.mjs';
import { extendTurn, newTurn, packTurn, type Turn, unpackTurn } from './turn.mjs';

export interface HistoryOptions {
  /** The number of stored turns that the model gets. The default is 20. */
  recent?: number | undefined;
}

/** Prompt is the text of a user's message, or messages of the AI SDK. */
type Prompt = string | ModelMessage | readonly ModelMessage[];

/** Result is a result of generateText, streamText or a ToolLoopAgent. */
interface Result {
  readonly responseMessages: readonly ModelMessage[] | PromiseLike<readonly ModelMessage[]>;
}

type ResultOf<Settings> = StreamTextResult<
  Settings extends { tools: infer Tools extends ToolSet } ? Tools : ToolSet,
  Settings extends { runtimeContext: infer Context extends Record<string, unknown> }
    ? Context
    : Record<string, unknown>,
  Settings extends { output: infer Given extends Output.Output } ? Given : Output.Output<string, string, never>
>;

/**
 * History is a stored list with one item for each turn of a conversation. Declare it as a field of a Stored class:
 * `history = new History()`. Its own methods find the call through the instance, so they also work in a shared queue.
 */
export class History extends StoredList<Turn> {
  readonly #recent: number;

  constructor(options: HistoryOptions = {}) {
    super();
    checkOptions('History', options, { recent: aWholeNumber(1, 1e6) });
    this.#recent = options.recent ?? 20;
  }

  /**
   * Runs an agent with the recent turns, streams its text with the call, and stores the turn. It returns the finished
   * result of streamText. If the run fails, it stores the turn as far as it got, and throws the error.
   *
   * A prompt that begins with a tool message, such as a tool-approval-response, continues the last turn. Any other
   * prompt declines the tool calls that the last turn waits for.
   */
  async run<Settings extends AgentSettings>(settings: Settings, prompt: Prompt): Promise<ResultOf<Settings>> {
    checkSettings('history.run', settings);
    const messages = toMessages('history.run', prompt);
    const [instance, owner] = [this.#instance, ownerOf(this.#instance)];
    const run = new Run(owner, settings.abortSignal);
    return owner.call.run(async () => {
      const draft = await beginTurn(this, owner, messages);
      const turn = extendTurn(draft.turn, messages);
      const open = findOpenCalls(turn.messages).find(
        (one) => awaitsApproval(one) || (!one.approvalId && !one.call.providerExecuted),
      );
      if (open) {
        const { toolName, toolCallId } = open.call;
        const problem = `the last turn also waits for the call ${show(toolCallId)} of the tool ${toolName}`;
        throw new AppError('not_waiting', `${problem}; answer all waiting calls together`);
      }
      const answer = new Answer(run, settings, turn, (chunk) => {
        if (chunk.type === 'text-delta') void instance.stream(chunk.delta);
      });
      const ending = await answer.generate(await this._messagesBefore(draft.position));
      storeTurn(this, owner, { ...draft, turn: ending.turn });
      if (ending.failure) throw ending.failure.error;
      return ending.result as never;
    });
  }

  /**
   * Returns the messages of the recent turns, for an agent with `durable`. The last turn can still wait for approvals or
   * results. If a user's message follows instead, the agent declines these calls.
   */
  async messages(): Promise<ModelMessage[]> {
    const binding = bindingOf(this.#instance);
    const scope = sharedScopeOf(binding) ?? binding.scope;
    const turns = await (scope ? scope.run(() => this.last(this.#recent)) : this.last(this.#recent));
    return joinTurns(turns.slice(0, -1)).concat(turns.slice(-1).flatMap((turn) => promptOf(unpackTurn(turn))));
  }

  /**
   * Stores one turn, as in `await history.add(prompt, result)`. A string is a user's message. If the first message is a tool
   * message, it continues the last turn.
   */
  async add(...items: (Prompt | Result)[]): Promise<void> {
    const owner = ownerOf(this.#instance);
    const lists = items.map(async (item) =>
      isObject(item) && 'responseMessages' in item ? item.responseMessages : item,
    );
    const given = (await Promise.all(lists)).flatMap((list) =>
      typeof list === 'string' ? toMessages('', list) : list,
    );
    const messages = toMessages('history.add', given);
    await owner.call.run(async () => {
      const draft = await beginTurn(this, owner, messages);
      storeTurn(this, owner, { ...draft, turn: extendTurn(draft.turn, declineAbandonedCalls(messages)) });
    });
  }

  /** @internal Returns the messages of the recent turns before a position. */
  async _messagesBefore(position: number): Promise<ModelMessage[]> {
    const start = Math.max(0, this.length - this.#recent);
    return joinTurns(await this.read(start, Math.max(0, position - start)));
  }

  get #instance(): Stateful {
    const instance = instanceOfList(this);
    if (instance) return instance;
    throw new NonRetryableError(
      'this History has no name: declare it as a field of a Stored class, as in `history = new History()`',
    );
  }
}

/** Draft is a turn that isn't stored yet. */
export interface Draft {
  readonly turn: Turn;
  readonly position: number;
  /** The stored item at this position, if the turn continues it. */
  readonly previous?: Turn | undefined;
}

/** ownerOf returns the running method of an instance. It throws if the calling code may not change a list. */
export function ownerOf(instance: Stateful): Owner {
  const binding = bindingOf(instance);
  const { scope } = binding;
  const isRefused = !scope || scope.isHook || sharedScopeOf(binding) || currentStep()?.scope === scope;
  if (isRefused) requireMethod(instance, 'change a History');
  return Owner.of(scope as Scope);
}

/**
 * storeTurn appends a turn, or replaces the last one. It shortens a turn that is too large, because a failed call would
 * forget its payments. It returns the stored turn.
 */
export function storeTurn(history: History, owner: Owner, { turn, position, previous }: Draft): Turn {
  const ids = turn.messages.flatMap(({ content }) =>
    typeof content === 'string' ? [] : content.flatMap((part) => (part.type === 'tool-call' ? part.toolCallId : [])),
  );
  const atMostOnce = [...new Set([...turn.atMostOnce, ...ids.flatMap((id) => owner.begunOnce.get(id) ?? [])])];
  const whole = { ...turn, call: (owner.scope.task as Task).runId, atMostOnce };
  if (previous && history.length !== position + 1) {
    throw new NonRetryableError("the History has changed while its last turn was continued; don't do both in parallel");
  }
  if (previous) history.truncate(position);
  const error = tryToAppend(history, whole);
  if (!error) return whole;
  const shortened = shortenTurn(whole).find((short) => !tryToAppend(history, short));
  if (shortened) {
    owner.scope.warn(`the turn is stored in a shortened form: ${error.message}`);
    return shortened;
  }
  if (previous) history.append(previous); // the method can catch the error
  throw error;
}

function tryToAppend(history: History, turn: Turn): StateError | undefined {
  try {
    history.append(packTurn(turn));
    return undefined;
  } catch (error) {
    if (error instanceof StateError && error.code === codes.stateLimit) return error;
    throw error;
  }
}

async function beginTurn(history: History, owner: Owner, messages: readonly ModelMessage[]): Promise<Draft> {
  const { length } = history;
  if (messages[0]?.role !== 'tool') {
    return { turn: newTurn(owner), position: length };
  }
  const [last] = await history.last(1);
  const turn = last && unpackTurn(last);
  const open = findOpenCalls(turn?.messages ?? []);
  for (const part of messages[0].content) {
    const isApproval = part.type === 'tool-approval-response';
    const id = isApproval ? part.approvalId : part.toolCallId;
    if (open.some((one) => (isApproval ? awaitsApproval(one) && one.approvalId === id : one.call.toolCallId === id)))
      continue;
    throw new AppError(
      'not_waiting',
      `the last turn doesn't wait for the ${isApproval ? 'approval' : 'tool call'} ${show(id)}`,
    );
  }
  if (!turn || messages[0].content.length === 0) {
    throw new AppError('not_waiting', 'the tool message is empty; answer the calls that the last turn waits for');
  }
  return { turn, position: length - 1, previous: last };
}

/** joinTurns returns the messages of turns that no longer wait. */
function joinTurns(turns: readonly Turn[]): ModelMessage[] {
  return turns.map((turn) => promptOf(unpackTurn(turn))).flatMap((messages) => [...messages, ...decline(messages)]);
}

function toMessages(where: string, prompt: unknown): ModelMessage[] {
  if (typeof prompt === 'string') return [{ role: 'user', content: prompt }];
  const messages: unknown[] = [prompt].flat();
  if (messages.length === 0) throw invalid(where, 'the prompt', prompt, 'a text, or at least one message');
  for (const message of messages) {
    if (isObject(message) && message.role !== 'system' && modelMessageSchema.safeParse(message).success) continue;
    throw invalid(where, 'a message', message, "a ModelMessage with the role 'user', 'assistant' or 'tool'");
  }
  return messages as ModelMessage[];
}
