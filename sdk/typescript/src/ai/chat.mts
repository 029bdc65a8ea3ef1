import type { UIMessage, UIMessageChunk } from 'ai';
import { aCount, anObject, isText, show } from '../base/options.js';
import type { Schema } from '../base/schema.js';
import { AppError, isError, NonRetryableError, reasonOf } from '../errors.js';
import { log } from '../scope.js';
import { Stored } from '../stored.js';
import { Answer } from './answer.mjs';
import { applyAnswers, type ChatRequest, check, checkRequest, optional, toUserMessage } from './chat-request.mjs';
import { type AgentSettings, checkSettings } from './durable.mjs';
import { type Draft, History, ownerOf, storeTurn } from './history.mjs';
import { markOf } from './interrupted-turns.mjs';
import { type Owner, Run } from './owner.mjs';
import { forPage, hasHalf } from './packing.mjs';
import { declineTurn, newTurn, showTurn, type Turn, unpackTurn } from './turn.mjs';

/** ChatPage is the result of `Chat.messages`. */
export interface ChatPage {
  /**
   * The oldest turn is first. `call` is the run ID of the call that has last written the turn. `error` is a text for the
   * user, if the answer has failed or was interrupted.
   */
  turns: { position: number; call: string; messages: UIMessage[]; error?: string }[];
  /** A watcher that begins after this cursor gets exactly the later turns. */
  cursor: string;
}

/** The methods of Chat check their arguments themselves, so their schemas accept any value. */
function checkedByMethod<Argument>(): Schema<Argument> {
  return { '~standard': { validate: (value) => ({ value: value as Argument }) } };
}

/** chatMethods has the options of a Chat's methods, for the option `methods` of `App.stateful`. */
export const chatMethods: {
  chat: { timeout: string; input: Schema<ChatRequest> };
  messages: { shared: true; input: Schema<{ before?: number } | undefined> };
  stop: { shared: true; input: Schema<string> };
} = {
  chat: { timeout: '1h', input: checkedByMethod() },
  messages: { shared: true, input: checkedByMethod() },
  stop: { shared: true, input: checkedByMethod() },
};

const maxPageTurns = 50;
const maxPageBytes = 1 << 20;
/** A turn can have 3 MiB, so searches read only this many at a time. */
const batchTurns = 10;
const maxEarlyStops = 32;

/**
 * Chat is a stored class that serves useChat through LimpetTransport. A subclass sets `agent`, and is declared with the
 * option `methods: chatMethods`.
 */
export abstract class Chat<State extends object = object> extends Stored<State> {
  /** The settings of the agent. It can be a getter, which each call of `chat` reads once. */
  abstract readonly agent: AgentSettings;

  history: History = new History();

  #running: { readonly runId: string; readonly stop: AbortController } | undefined;
  /** The IDs of calls that were stopped while they didn't run. */
  readonly #earlyStops = new Set<string>();

  /**
   * Answers a message, or continues the last turn, and streams the chunks for useChat. The call completes even if the model
   * fails, because a failed call would forget a payment. It returns the ID of the newest stored message, and the text of
   * the answer's error.
   */
  async chat(request: ChatRequest): Promise<{ last: string; error?: string }> {
    const { agent, history, runId } = this;
    const owner = ownerOf(this);
    this.#checkDeclaration(owner);
    checkSettings(`${this.constructor.name}.agent`, agent);
    const stop = new AbortController();
    if (this.#earlyStops.has(runId)) stop.abort();
    this.#running = { runId, stop };
    try {
      const checked = checkRequest(request);
      const empty = newTurn(owner);
      // Before an operator has retried this call, another call can have stored its interrupted turn.
      const own = owner.scope.task?.hasSteps && checked.message && (await history._findRecent(empty.answer.id));
      if (own) return resultOf(own);
      const draft = await this.#beginTurn(empty, checked, agent);
      const run = new Run(owner, agent.abortSignal ? AbortSignal.any([stop.signal, agent.abortSignal]) : stop.signal);
      history._prepareRun(run, draft);
      return resultOf(await this.#answer(run, agent, draft));
    } finally {
      this.#running = undefined;
    }
  }

  /** Returns the latest turns before the position `before`: at most 50, and fewer if they exceed 1 MiB. */
  async messages(range?: { before?: number }): Promise<ChatPage> {
    check('the argument', range ?? undefined, optional(anObject));
    check('before', range?.before, optional(aCount));
    const length = await this.history._length();
    const turns: ChatPage['turns'] = [];
    let bytes = 0;
    for await (const [position, turn] of this.#readBackwards(Math.min(range?.before ?? length, length))) {
      const messages = forPage(showTurn(position < length - 1 ? declineTurn(turn) : turn));
      bytes += Buffer.byteLength(JSON.stringify(messages));
      if (turns.length > 0 && bytes > maxPageBytes) break;
      if (turns.unshift({ position, call: turn.call, messages, ...errorOf(turn) }) === maxPageTurns) break;
    }
    return { turns, cursor: this.cursor };
  }

  /** Stops the answer of a call of `chat`, which can also begin later. The text so far is kept, and running tools finish. */
  stop(runId: string): void {
    check('the argument', runId, { allowed: 'the run ID of a call of chat', accepts: (value) => isText(value, 256) });
    if (this.#running?.runId === runId) this.#running.stop.abort();
    this.#earlyStops.add(runId);
    for (const oldest of [...this.#earlyStops].slice(0, -maxEarlyStops)) this.#earlyStops.delete(oldest);
  }

  /** checkDeclaration reports a missing option at once. Otherwise, a stop would silently wait for the end of its answer. */
  #checkDeclaration({ scope: { definition } }: Owner): void {
    if (definition.methods.every(({ name, shared }) => shared || (name !== 'stop' && name !== 'messages'))) return;
    throw new NonRetryableError(`${definition.title} is a Chat; declare it with the option methods: chatMethods`);
  }

  /** answer streams the answer, and returns the stored turn. */
  async #answer(run: Run, agent: AgentSettings, draft: Draft): Promise<Turn> {
    const [{ owner }, { position }] = [run, draft];
    const earlier = await this.history._messagesBefore(position);
    void this.stream({ type: 'turn', position, messages: forPage(showTurn(draft.turn)) });
    const ending = await new Answer(run, agent, draft.turn, this.#createSender()).generate(earlier);
    const stored = storeTurn(this.history, owner, { ...draft, turn: ending.turn });
    const failure = ending.failure ?? stored.failure;
    if (failure) {
      const { error } = failure;
      const reason = (isError(error) && error.stack) || reasonOf(error);
      log.error(`the answer of ${owner.scope.definition.name}/${this.key} has failed: ${reason}`);
    }
    this.publish({ type: 'turn', position });
    void this.stream(failure ? { type: 'error', errorText: stored.turn.error } : ending.finish);
    return stored.turn;
  }

  async #beginTurn(empty: Turn, request: ChatRequest, agent: AgentSettings): Promise<Draft> {
    const { history } = this;
    const { message } = request;
    const [last] = await history.last(1);
    if (!message) {
      const turn = await applyAnswers(last && unpackTurn(last), request, agent);
      return { turn, position: history.length - 1, previous: last };
    }
    const base = markOf(history.length, last && unpackTurn(last));
    if (request.replace) await this.#cut(message.id, request.last);
    const user = { id: message.id, ...(message.metadata !== undefined && { metadata: message.metadata }) };
    const turn = { ...empty, user, messages: [toUserMessage(message.parts)] };
    return { turn, position: history.length, base };
  }

  /** cut removes the turn whose user's message has this ID, and all later turns. It ignores an unknown ID. */
  async #cut(id: string, last: string | undefined): Promise<void> {
    let newest: string | undefined;
    let begunTool: string | undefined;
    for await (const [position, turn] of this.#readBackwards(this.history.length)) {
      newest ??= showTurn(turn).at(-1)?.id;
      begunTool ??= turn.atMostOnce[0];
      if (turn.user.id !== id) continue;
      if (begunTool !== undefined) {
        const problem = `this would remove an answer in which the tool ${begunTool} has begun, which can't be undone`;
        throw new AppError('cannot_undo', `${problem}; send a new message instead`);
      }
      if (last !== undefined && last !== newest) {
        throw new AppError(
          'stale',
          `the newest message is ${show(newest)}, and not ${show(last)}; load the conversation again`,
        );
      }
      return this.history.truncate(position);
    }
  }

  async *#readBackwards(before: number): AsyncGenerator<[position: number, turn: Turn]> {
    for (let end = before; end > 0; end -= batchTurns) {
      const start = Math.max(0, end - batchTurns);
      const turns = await this.history.read(start, end - start);
      for (let index = turns.length - 1; index >= 0; index--) yield [start + index, unpackTurn(turns[index] as Turn)];
    }
  }

  /** createSender returns a function that streams a chunk. Most deltas go as plain text, which needs less space. */
  #createSender(): (chunk: UIMessageChunk) => void {
    let textId: string | undefined;
    return (chunk) => {
      if (chunk.type === 'text-start') textId = chunk.id;
      // Only JSON can carry half of a character.
      const isPlain =
        chunk.type === 'text-delta' && chunk.id === textId && !chunk.providerMetadata && !hasHalf(chunk.delta);
      void this.stream(isPlain ? chunk.delta : forPage(chunk));
    };
  }
}

function resultOf(turn: Turn): { last: string; error?: string } {
  return { last: (showTurn(turn).at(-1) as UIMessage).id, ...errorOf(turn) };
}

function errorOf({ error }: Turn): { error?: string } {
  return error === undefined ? {} : { error };
}
