import { type ModelMessage, modelMessageSchema, type Output, type StreamTextResult, type ToolSet } from 'ai';
import { aCount, aWholeNumber, checkOptions, invalid, isObject, show } from '../base/options.js';
import { AppError, codes, NonRetryableError, StateError } from '../errors.js';
import { currentStep, type Scope, sharedScopeOf, type Task } from '../scope.js';
import type { KeyState } from '../state/key-state.js';
import { maxCallItemBytes } from '../state/limits.js';
import { bindingOf, type Stateful } from '../stateful.js';
import { ownScopeOf, requireMethod } from '../stored.js';
import { instanceOfList, StoredList } from '../stored-list.js';
import { Answer } from './answer.mjs';
import { type AgentSettings, checkSettings } from './durable.mjs';
import { foldRecords, markOf, noteContinuedTurn, noteNewTurn, type Tail } from './interrupted-turns.mjs';
import { Note, type NotePlace, type TurnRecord } from './note.mjs';
import { awaitsApproval, decline, declineAbandonedCalls, findOpenCalls } from './open-calls.mjs';
import { Owner, Run } from './owner.mjs';
import { answerTooLarge, Room, storedSize } from './room.mjs';
import { promptOf, shortenTurn } from './shortening.mjs';
import { extendTurn, newTurn, packTurn, showFailure, type Turn, unpackTurn } from './turn.mjs';

export interface HistoryOptions {
  /** The number of stored turns that the model gets. The default is 20. */
  recent?: number | undefined;
}

/** Prompt is the text of a user's message, or messages of the AI SDK. */
type Prompt = string | ModelMessage | readonly ModelMessage[];

/** Result is a result of generateText, streamText or a ToolLoopAgent. */
interface Result {
  readonly responseMessages: readonly ModelMessage[] | PromiseLike<readonly ModelMessage[]>;
  readonly finishReason?: string | PromiseLike<string>;
}

/** An interrupted turn must leave room for the turn of the call that stores it. */
const maxInterruptedBytes = maxCallItemBytes - (64 << 10);

/** The finish reasons of a response that the model has ended itself. */
const wholeReasons = ['stop', 'tool-calls', 'length', 'content-filter'];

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
 *
 * If a call has failed or was cancelled after an approved tool had begun, the next call stores the turn with the tool's outcome.
 * Until then, `length` and `for await` have the older turns.
 */
export class History extends StoredList<Turn> {
  readonly #recent: number;
  /** All reads of one shared call see the same interrupted turns. */
  readonly #sharedTails = new WeakMap<Scope, Promise<Tail>>();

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
      this._prepareRun(run, { ...draft, turn });
      const answer = new Answer(run, settings, turn, (chunk) => {
        if (chunk.type === 'text-delta') void instance.stream(chunk.delta);
      });
      const ending = await answer.generate(await this._messagesBefore(draft.position));
      const stored = storeTurn(this, owner, { ...draft, turn: ending.turn });
      const failure = ending.failure ?? stored.failure;
      if (failure) throw failure.error;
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
    const read = async () => {
      const turns = await this.last(this.#recent);
      if (scope && canChange(this.#instance)) this.#watchApprovals(scope, turns.at(-1));
      return turns;
    };
    const turns = await (scope ? scope.run(read) : read());
    return joinTurns(turns.slice(0, -1)).concat(turns.slice(-1).flatMap((turn) => promptOf(unpackTurn(turn))));
  }

  /**
   * Stores one turn, as in `await history.add(prompt, result)`. A string is a user's message. If the first message is a tool
   * message, it continues the last turn. A turn that is too large is stored shortened, and then an AppError is thrown.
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
    const last = items.at(-1);
    const reason = isObject(last) && 'responseMessages' in last ? await (last as Result).finishReason : undefined;
    const isCutOff = reason === undefined ? undefined : !wholeReasons.includes(reason);
    await owner.call.run(async () => {
      const draft = await beginTurn(this, owner, messages);
      const turn = { ...extendTurn(draft.turn, declineAbandonedCalls(messages)), isCutOff, error: undefined };
      const { failure } = storeTurn(this, owner, { ...draft, turn });
      if (failure) throw failure.error;
    });
  }

  override last(n: number): Promise<Turn[]> {
    if (!this.#notedScope || !aCount.accepts(n)) return super.last(n);
    return this._length().then((length) => this.read(Math.max(0, length - n), n));
  }

  override read(start: number, limit: number): Promise<Turn[]> {
    if (!this.#notedScope || !aCount.accepts(start) || !aCount.accepts(limit)) return super.read(start, limit);
    return this.#tail().then(async (tail) => {
      const stored = await super.read(start, Math.max(0, Math.min(limit, tail.start - start)));
      const folded = tail.turns.slice(Math.max(0, start - tail.start), Math.max(0, start + limit - tail.start));
      return [...stored, ...folded.map(packTurn)];
    });
  }

  override pop(): Promise<Turn | undefined> {
    return this.#notedScope ? this.#tail().then(() => super.pop()) : super.pop();
  }

  override truncate(length: number): void {
    super.truncate(length);
    const scope = this.#notedScope;
    if (!scope) return;
    // The interrupted turns may not be in the list yet. The commit must delete their note, also if the list hasn't changed.
    const [note, name] = [Note.of(scope), this.#name];
    note.maxLengths.set(name, Math.min(length, note.maxLengths.get(name) ?? length));
    Owner.of(scope).turnSavers.set(note, () => scope.run(async () => void (await this.#tail())));
  }

  /** @internal Returns the number of turns with the interrupted ones. In a method, it stores these turns first. */
  async _length(): Promise<number> {
    const { start, turns } = await this.#tail();
    return start + turns.length;
  }

  /** @internal Makes a run count the size of its turn, and note its tools. It throws if the turn is already too large. */
  _prepareRun(run: Run, { turn, position, previous, base }: Draft): void {
    const [{ scope }, name] = [run.owner, this.#name];
    const changes = (scope.state as KeyState).changeLists();
    run.room = new Room(turn, !!previous, (bytes) => changes.checkRoom(name, bytes));
    if (previous) {
      const last = unpackTurn(previous);
      run.note = noteContinuedTurn(this.#placeIn(scope), position, last, turn.messages.slice(last.messages.length));
    } else if (base !== undefined) {
      run.note = noteNewTurn(this.#placeIn(scope), base, position, turn);
    }
  }

  /** @internal Returns the recent turn that has an answer with this ID. */
  async _findRecent(answerId: string): Promise<Turn | undefined> {
    return (await this.last(this.#recent)).map(unpackTurn).find(({ answer }) => answer.id === answerId);
  }

  /** The scope of the calling code, if its key has a note. */
  get #notedScope(): Scope | undefined {
    const instance = instanceOfList(this);
    const scope = instance && (ownScopeOf(instance) ?? sharedScopeOf(bindingOf(instance)));
    return scope?.task?.note ? scope : undefined;
  }

  /** tail returns the interrupted turns that the calling code can't store. */
  async #tail(): Promise<Tail> {
    const [scope, instance] = [this.#notedScope, this.#instance];
    if (scope?.shared) {
      // The call that is running will store its turn itself.
      const running = bindingOf(instance).scope?.task;
      const records = Note.of(scope).interrupted.filter(({ callId }) => callId !== (running?.callId ?? running?.runId));
      const tail = this.#sharedTails.get(scope) ?? this.#foldInterrupted(scope, records);
      this.#sharedTails.set(scope, tail);
      return tail;
    }
    if (scope) {
      const note = Note.of(scope);
      if (!note.folding && !canChange(instance)) return this.#foldInterrupted(scope, note.interrupted);
      note.folding ??= this.#storeInterrupted(scope);
      await note.folding;
    }
    return { start: this.length, turns: [] };
  }

  #placeIn(scope: Scope): NotePlace {
    const committed = scope.run(() => this._readCommitted());
    const { length } = committed;
    const readOrigin = async () => markOf(length, (await committed.read(Math.max(0, length - 1), 1))[0]);
    return { note: Note.of(scope), list: this.#name, readOrigin };
  }

  /** foldInterrupted skips outdated records, so a record is never applied twice. */
  async #foldInterrupted(scope: Scope, records: readonly TurnRecord[]): Promise<Tail> {
    const { note, list, readOrigin } = this.#placeIn(scope);
    const own = records.filter((record) => record.list === list);
    if (own.length === 0) return { start: this.length, turns: [] };
    const origin = await readOrigin();
    const { start, turns } = await this.#fold(() => own.filter((record) => record.origin === origin));
    return { start, turns: turns.slice(0, Math.max(0, (note.maxLengths.get(list) ?? Infinity) - start)) };
  }

  /** fold applies the records that `select` returns for the mark of the history. */
  async #fold(select: (mark: string) => TurnRecord[]): Promise<Tail> {
    const { length } = this;
    const [last] = await super.last(1);
    return foldRecords(select(markOf(length, last)), length, last && unpackTurn(last));
  }

  /** storeInterrupted handles all histories of the key, because this call's commit deletes the whole note. */
  async #storeInterrupted(scope: Scope): Promise<void> {
    const note = Note.of(scope);
    if (note.interrupted.length === 0) return;
    for (const name of new Set(note.interrupted.map(({ list }) => list))) {
      const history: unknown = Reflect.get(this.#instance, name);
      if (history instanceof History) history.#store(await history.#foldInterrupted(scope, note.interrupted));
    }
    await note.save();
  }

  #store({ start, turns }: Tail): void {
    if (turns.length > 0) super.truncate(start);
    for (const turn of turns) appendTurn(this, turn, storedSize(turn) > maxInterruptedBytes);
  }

  /** watchApprovals lets an agent with `durable` note the tools that the last turn waits for. */
  #watchApprovals(scope: Scope, stored: Turn | undefined): void {
    const last = stored && unpackTurn(stored);
    // The method can have added the approval to the turn before it runs the agent.
    const waiting = findOpenCalls(last?.messages ?? []).filter(({ approvalId }) => approvalId !== undefined);
    if (!last || waiting.length === 0) return;
    const [owner, place] = [Owner.of(scope), this.#placeIn(scope)];
    const turnNote = noteContinuedTurn(place, this.length - 1, last, []);
    for (const { approvalId } of waiting) owner.waitingTurns.set(approvalId as string, turnNote);
    // A method that catches the agent's error returns without adding the turn, and its commit deletes the note.
    const select = (mark: string) => place.note.own.filter(({ list, base }) => list === place.list && base === mark);
    owner.turnSavers.set(this, () => scope.run(async () => this.#store(await this.#fold(select))));
  }

  get #name(): string {
    const fields = Object.entries(Object.getOwnPropertyDescriptors(this.#instance));
    // The field of a list has a getter and a setter, and isn't enumerable.
    const [name] = fields.find(([, field]) => !field.enumerable && field.get?.call(this.#instance) === this) ?? [];
    return name as string;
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
  /** The result of markOf before a new turn. With it, the turn is stored even if its call is interrupted after a payment. */
  readonly base?: string;
}

interface StoredTurn {
  readonly turn: Turn;
  readonly failure?: { error: unknown };
}

/** ownerOf returns the running method of an instance. It throws if the calling code may not change a list. */
export function ownerOf(instance: Stateful): Owner {
  if (!canChange(instance)) requireMethod(instance, 'change a History');
  return Owner.of(bindingOf(instance).scope as Scope);
}

function canChange(instance: Stateful): boolean {
  const binding = bindingOf(instance);
  const { scope } = binding;
  return !!scope && !scope.isHook && !sharedScopeOf(binding) && currentStep()?.scope !== scope;
}

/**
 * storeTurn appends a turn, or replaces the last one, and returns the stored turn. If the turn is too large after all, it
 * stores a shortened turn, which keeps the payments, and also returns a failure.
 */
export function storeTurn(history: History, owner: Owner, { turn, position, previous }: Draft): StoredTurn {
  const ids = turn.messages.flatMap(({ content }) =>
    typeof content === 'string' ? [] : content.flatMap((part) => (part.type === 'tool-call' ? part.toolCallId : [])),
  );
  const atMostOnce = [...new Set([...turn.atMostOnce, ...ids.flatMap((id) => owner.begunOnce.get(id) ?? [])])];
  const whole = { ...turn, call: (owner.scope.task as Task).runId, atMostOnce };
  if (previous && history.length !== position + 1) {
    throw new NonRetryableError("the History has changed while its last turn was continued; don't do both in parallel");
  }
  if (previous) history.truncate(position);
  try {
    const stored = appendTurn(history, whole);
    return stored === whole ? { turn: whole } : { turn: stored, failure: { error: answerTooLarge() } };
  } catch (error) {
    if (previous) history.append(previous); // the method can catch the error
    throw error;
  }
}

/** appendTurn returns the stored turn, which is shortened if the whole turn doesn't fit. */
function appendTurn(history: History, turn: Turn, mustShorten = false): Turn {
  let error = mustShorten ? undefined : tryToAppend(history, turn);
  if (!mustShorten && !error) return turn;
  for (const short of shortenTurn({ ...turn, error: turn.error ?? showFailure(answerTooLarge()) })) {
    error = tryToAppend(history, short);
    if (!error) return short;
  }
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
  const length = await history._length();
  if (messages[0]?.role !== 'tool') {
    // A new turn would decline an approval that this call has already used.
    await owner.turnSavers.get(history)?.();
    return { turn: newTurn(owner), position: history.length };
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
