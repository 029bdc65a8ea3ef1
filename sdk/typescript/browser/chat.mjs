// The transport that connects the AI SDK's useChat to a key whose class extends Chat, in Python or TypeScript.
// It imports only the files beside it, so a page can load copies of them. sdk/DESIGN.md describes the protocol.
import { Answer, questionIdIn } from './chat-answer.mjs';
import { connect, LimpetError } from './limpet.mjs';

/** @typedef {import('ai').UIMessage} UIMessage */
/** @typedef {import('ai').UIMessageChunk} UIMessageChunk */
/** @typedef {import('./limpet.mjs').Client} Client */
/** @typedef {import('./limpet.mjs').Call<{last?: string | null, error?: string}>} Call */
/** @typedef {{position: number, call: string, messages: UIMessage[], error?: string}} Turn */
/** @typedef {{turns: Turn[], running?: Turn}} History */

/**
 * FollowOptions contains the members of useChat's result that `follow` needs.
 * @template {UIMessage} [Message=UIMessage]
 * @typedef {object} FollowOptions
 * @property {string} id
 * @property {(messages: Message[]) => void} setMessages
 * @property {() => unknown} resumeStream
 */

/**
 * @typedef {object} TransportOptions
 * @property {(error: LimpetError, chatId: string) => void} [onError] Gets the errors that useChat can't show: the code is
 *   "limpet.not_stopped" if an answer goes on after Stop, or "limpet.not_updated" if `follow` has failed to load new turns.
 *   Without it, they are uncaught errors of the page.
 */

/**
 * LimpetTransport is a ChatTransport. Create it once, outside of components: it tracks each chat's turns.
 * @template {UIMessage} [Message=UIMessage]
 */
export class LimpetTransport {
  /** A resumed answer is sent from its beginning, so useChat must discard the part that it has. */
  resumeStreamIsReplay = true;
  #getTicket;
  #onError;
  /** @type {Map<string, Conversation>} */
  #conversations = new Map();

  /**
   * @param {(chatId: string) => string | Promise<string>} getTicket Gets a new ticket from your backend, for the key
   *   of this chat and the methods chat, messages and stop.
   * @param {TransportOptions} [options]
   */
  constructor(getTicket, options = {}) {
    if (typeof getTicket !== 'function') {
      // The value could be a ticket, which doesn't belong in a log.
      throw new TypeError(`LimpetTransport: got a ${typeof getTicket}; pass a function that returns a new ticket`);
    }
    const { onError = throwError, ...unknown } = options;
    const [name] = Object.keys(unknown);
    if (name !== undefined) throw new TypeError(`LimpetTransport: unknown option ${name}; the only option is onError`);
    if (typeof onError !== 'function')
      throw new TypeError(`LimpetTransport: onError is ${onError}: must be a function`);
    this.#getTicket = getTicket;
    this.#onError = onError;
  }

  /**
   * Returns the latest 50 turns, for the option `messages` of useChat. They include the user's message of a running
   * answer, which `resume: true` then shows.
   * @param {string} chatId
   */
  async messages(chatId) {
    return /** @type {Message[]} */ (await this.#conversation(chatId).load());
  }

  /**
   * Returns the turns before the loaded turns, or an empty array at the beginning of the conversation.
   * @param {string} chatId
   */
  async olderMessages(chatId) {
    return /** @type {Message[]} */ (await this.#conversation(chatId).loadOlder());
  }

  /**
   * Reports whether `olderMessages` has more to return.
   * @param {string} chatId
   */
  hasOlderMessages(chatId) {
    return this.#conversation(chatId).start > 0;
  }

  /**
   * Returns the error of the turn that has a message, if its answer has failed or was interrupted. Unlike useChat's `error`,
   * it stays after a reload.
   * @param {string} chatId
   * @param {string} messageId The ID of the user's message, or of the answer.
   */
  errorOf(chatId, messageId) {
    return this.#conversation(chatId).errorOf(messageId);
  }

  /**
   * Shows the turns of other tabs as they happen, until the returned function is called. The ticket needs `watch`.
   * @param {FollowOptions<Message>} chat
   * @returns {() => void}
   */
  follow({ id, setMessages, resumeStream }) {
    return this.#conversation(id).follow((messages) => setMessages(/** @type {Message[]} */ (messages)), resumeStream);
  }

  /**
   * @param {Parameters<import('ai').ChatTransport<Message>['sendMessages']>[0]} options
   * @returns {Promise<ReadableStream<UIMessageChunk>>}
   */
  async sendMessages(options) {
    const { body = {}, headers = {} } = options;
    if (Object.keys(body).length > 0 || !new Headers(headers).keys().next().done) {
      throw new TypeError("LimpetTransport can't send the options body and headers; use the message's metadata");
    }
    return this.#conversation(options.chatId).send(options);
  }

  /**
   * @param {Parameters<import('ai').ChatTransport<Message>['reconnectToStream']>[0]} options
   * @returns {Promise<ReadableStream<UIMessageChunk> | null>}
   */
  async reconnectToStream({ chatId, abortSignal }) {
    return this.#conversation(chatId).resume(abortSignal);
  }

  /** @param {string} chatId */
  #conversation(chatId) {
    if (typeof chatId !== 'string') throw new TypeError(`the chat's ID is ${chatId}; pass the id of useChat`);
    // The handler runs by itself, so that its exception can't end a reader or `follow`.
    const report = (/** @type {LimpetError} */ error) => queueMicrotask(() => this.#onError(error, chatId));
    const conversation =
      this.#conversations.get(chatId) ??
      new Conversation(
        connect(() => this.#getTicket(chatId)),
        report,
      );
    this.#conversations.set(chatId, conversation);
    return conversation;
  }
}

/**
 * Reader passes the text of one call to useChat.
 * @typedef {object} Reader
 * @property {AbortSignal | undefined} pageSignal useChat aborts it to stop the answer.
 * @property {AbortController} reading Ends the reader, and leaves the call alone.
 * @property {boolean} isReplay Whether the reader resumes a call.
 * @property {boolean} isOpen Whether useChat still reads the chunks.
 * @property {boolean} isStopped
 * @property {Promise<void>} ended Resolves when the call has ended or the reader has given up.
 */

/**
 * @typedef {object} ShownTurn
 * @property {string | undefined} call The call that has written the turn. It is undefined if the page's copy may differ from
 *   the stored turn.
 * @property {string | undefined} questionId
 * @property {string | undefined} lastId The ID of the turn's last message.
 * @property {string | undefined} error
 */

/** Conversation connects one chat to its key, and tracks which turns the page shows. */
class Conversation {
  #client;
  #report;
  /** The position of the oldest loaded turn. */
  start = 0;
  #isLoaded = false;
  /**
   * The page's turns by position.
   * @type {Map<number, ShownTurn>}
   */
  #shownTurns = new Map();
  /** @type {string | undefined} The ID of the newest stored message that the page has. */
  #lastMessageId;
  /** @type {string | undefined} The call whose question the page shows, but not yet its whole answer. */
  #unfinishedRunId;
  /** @type {string | undefined} The latest call that this page has started, or has found while it loaded. */
  #ownRunId;
  /** @type {string | undefined} The latest call whose stream has ended with a permanent error. */
  #failedRunId;
  /** @type {Answer['openTools']} The tool calls of the last turn that the page may answer. */
  #openTools = new Map();
  /** @type {Reader | undefined} */
  #reader;
  /** @type {Promise<UIMessage[]> | undefined} */
  #olderPage;
  /** @type {unknown} The method resumeStream of the chat object that shows the tracked turns. */
  #follower;
  /** Notifies `follow` that the page may differ from the history. */
  #onChange = () => {};

  /**
   * @param {Client} client
   * @param {(error: LimpetError) => void} report Gets the errors that no reader of a stream gets.
   */
  constructor(client, report) {
    this.#client = client;
    this.#report = report;
  }

  /** @param {string} messageId */
  errorOf(messageId) {
    const turns = [...this.#shownTurns.values()];
    return turns.find(({ questionId, lastId }) => questionId === messageId || lastId === messageId)?.error;
  }

  async load() {
    const history = await this.#readHistory(Infinity);
    this.#ownRunId = history.running?.call;
    return this.#adopt(history);
  }

  /** A second request during the first gets no messages, so that a double click can't show a page twice. */
  async loadOlder() {
    if (this.#olderPage || this.start === 0) return [];
    const before = this.start;
    this.#olderPage = this.#readTurns(before).then((turns) => {
      if (this.start !== before) return []; // The page has loaded its history anew.
      this.start = turns[0]?.position ?? 0;
      this.#markShown(turns);
      return turns.flatMap((turn) => turn.messages);
    });
    return this.#olderPage.finally(() => {
      this.#olderPage = undefined;
    });
  }

  /**
   * Returns the stored turns from the position `start` on, or at least the latest page. If the user has an unfinished
   * call, `running` is that call's turn before its answer.
   * @param {number} start
   * @returns {Promise<History>}
   */
  async #readHistory(start) {
    for (;;) {
      const runId = await this.#findUnfinishedCall();
      const running = runId ? await this.#readBeginning(runId) : undefined;
      const turns = await this.#readTurns(undefined);
      while (turns[0] && turns[0].position > start) {
        const older = await this.#readTurns(turns[0].position);
        if (older.length === 0) break;
        turns.unshift(...older);
      }
      if (!runId) return { turns };
      // If the call has ended meanwhile, the stored turns may or may not include its answer.
      if (running && runId === (await this.#findUnfinishedCall())) return { turns, running };
    }
  }

  /**
   * Records that the page shows a history, and returns the history's messages.
   * @param {History} history
   */
  #adopt({ turns, running }) {
    const kept = turns.filter(({ position }) => position < (running?.position ?? Infinity));
    const messages = [...kept.flatMap((turn) => turn.messages), ...(running?.messages ?? [])];
    this.#isLoaded = true;
    this.start = (kept[0] ?? running)?.position ?? 0;
    this.#shownTurns.clear();
    this.#markShown(kept);
    this.#lastMessageId = turns.flatMap((turn) => turn.messages).at(-1)?.id;
    this.#unfinishedRunId = running?.call;
    this.#openTools = new Map();
    for (const { toolCallId, state } of toolPartsOf(messages.at(-1))) {
      if (state === 'input-available' || (state === 'approval-responded' && !running))
        this.#openTools.set(toolCallId, 'output');
      if (state === 'approval-requested') this.#openTools.set(toolCallId, 'approval');
    }
    return messages;
  }

  /** @param {Turn[]} turns */
  #markShown(turns) {
    for (const { position, call, messages, error } of turns) {
      this.#shownTurns.set(position, { call, questionId: questionIdIn(messages), lastId: messages.at(-1)?.id, error });
    }
  }

  /**
   * Makes `follow` load a turn again.
   * @param {number} position
   */
  #markChanged(position) {
    const turn = this.#shownTurns.get(position);
    if (turn) turn.call = undefined;
  }

  async #findUnfinishedCall() {
    return (await this.#client.calls()).find(({ method }) => method === 'chat')?.runId;
  }

  /**
   * @param {number | undefined} before
   * @returns {Promise<Turn[]>}
   */
  async #readTurns(before) {
    return (await this.#client.call('messages', before === undefined ? undefined : { before })).turns;
  }

  /**
   * Waits for the first value of a call. It returns undefined if the call ends without one.
   * @param {string} runId
   * @returns {Promise<Turn | undefined>}
   */
  async #readBeginning(runId) {
    try {
      for await (const { value } of await this.#client.attach(runId, { latestAttempt: true })) {
        if (value?.type === 'turn') return { position: value.position, messages: value.messages, call: runId };
      }
    } catch (error) {
      if (runId === (await this.#findUnfinishedCall())) throw error;
    }
    return undefined;
  }

  /** @param {Parameters<import('ai').ChatTransport<UIMessage>['sendMessages']>[0]} options */
  send({ trigger, messageId, messages, abortSignal }) {
    const message = messages.at(-1);
    if (trigger === 'regenerate-message' && message?.role !== 'user') {
      throw new LimpetError('limpet.bad_request', "only an answer to a user's message can be regenerated");
    }
    const replace = trigger === 'regenerate-message' || (messageId !== undefined && messageId === message?.id);
    const earlier = message?.role === 'user' ? undefined : (messages.find(({ id }) => id === messageId) ?? message);
    const previous = this.#reader?.ended;
    return this.#read(abortSignal, { earlier }, async (signal) => {
      await previous; // A stopped answer is still being stored, and its result has the ID of the last message.
      let request;
      if (message?.role === 'user') {
        const { id, role, parts, metadata } = message;
        if (replace) this.#prepareCut(id, messageId === undefined);
        request = { message: { id, role, parts, metadata }, ...(replace && { replace, last: this.#lastMessageId }) };
      }
      const call = await this.#client.start('chat', request ?? this.#answersIn(earlier), { signal });
      this.#ownRunId = call.runId;
      return call;
    });
  }

  /**
   * Throws if replacing a turn would also remove a turn that the page lacks. The key checks only the newest message.
   * @param {string} questionId
   * @param {boolean} isLast Whether the page shows no later turn. A remounted component can have old messages.
   */
  #prepareCut(questionId, isLast) {
    const turns = [...this.#shownTurns];
    const [position] = turns.find(([, turn]) => turn.questionId === questionId) ?? [];
    if (position === undefined) return;
    this.#markChanged(position); // useChat has already removed the answer, so `follow` must restore it after a refusal.
    const later = turns.filter(([other]) => other > position);
    const hasGap = later.some(([other]) => !this.#shownTurns.has(other - 1));
    if (hasGap || (isLast && later.length > 0)) {
      throw new LimpetError('stale', "the conversation has later messages that the page doesn't show; reload the page");
    }
  }

  /**
   * Returns the decisions and results that the user and the page's tools have added to an answer. It throws if there
   * are none.
   * @param {UIMessage | undefined} message
   */
  #answersIn(message) {
    const [approvals, outputs] = /** @type {[object[], object[]]} */ ([[], []]);
    for (const part of toolPartsOf(message)) {
      const { toolCallId, state, approval } = part;
      const awaited = this.#openTools.get(toolCallId);
      // A page's tool can have its output before its approval was sent.
      if (approval?.approved !== undefined && (state === 'approval-responded' || awaited === 'approval')) {
        approvals.push({ id: approval.id, approved: approval.approved, reason: approval.reason });
      }
      if (awaited && state === 'output-available') outputs.push({ toolCallId, output: part.output ?? null });
      if (awaited && state === 'output-error') outputs.push({ toolCallId, errorText: part.errorText });
    }
    if (approvals.length + outputs.length > 0) return { approvals, outputs };
    const advice = "if the agent has ended after a tool in the worker, allow more steps with the agent's stopWhen";
    throw new LimpetError('not_waiting', `the page has no message, approval or tool output to send; ${advice}`);
  }

  /** @param {AbortSignal | undefined} pageSignal */
  async resume(pageSignal) {
    // useChat aborts its resumed stream right before it resumes again. That is no stop.
    if (this.#reader && !this.#releaseAbortedReader()) return null;
    // After a load, a newer call is left out, because the page lacks its question.
    let runId = this.#unfinishedRunId;
    if (!runId && !this.#isLoaded) runId = this.#ownRunId = await this.#findUnfinishedCall();
    // React's strict mode aborts the first resume at once. That is no stop either.
    await Promise.resolve();
    if (!runId || pageSignal?.aborted) return null;
    const options = { isReplay: true, isFollowed: runId !== this.#ownRunId };
    return this.#read(pageSignal, options, (signal) => this.#client.attach(runId, { latestAttempt: true, signal }));
  }

  /** If useChat has just aborted a resumed stream, this ends the reader without a stop, and returns true. */
  #releaseAbortedReader() {
    const reader = this.#reader;
    if (!reader?.isReplay || !reader.pageSignal?.aborted || reader.isStopped) return false;
    reader.reading.abort();
    return true;
  }

  /**
   * Returns the chunks of a call for useChat. When the page stops the answer, the call is stopped too.
   * @param {AbortSignal | undefined} pageSignal
   * @param {ConstructorParameters<typeof Answer>[0]} options
   * @param {(signal: AbortSignal) => Promise<Call>} getCall
   * @returns {ReadableStream<UIMessageChunk>}
   */
  #read(pageSignal, options, getCall) {
    /** @type {Reader} */
    const reader = {
      pageSignal,
      reading: new AbortController(),
      isReplay: options.isReplay ?? false,
      isOpen: true,
      isStopped: false,
      ended: Promise.resolve(),
    };
    this.#reader = reader;
    return new ReadableStream({
      start: (controller) => {
        const answer = new Answer(options, (chunk) => reader.isOpen && controller.enqueue(chunk));
        reader.ended = getCall(reader.reading.signal)
          .then((call) => this.#readCall(call, reader, answer))
          .then(
            () => reader.isOpen && controller.close(),
            (error) => reader.isOpen && controller.error(error),
          )
          .then(() => {
            if (this.#reader === reader) this.#reader = undefined;
            this.#onChange();
          });
      },
      cancel() {
        reader.isOpen = false;
      },
    });
  }

  /**
   * Reads a call to its end, also after a stop. The worker keeps a stop only in memory, so each attempt gets it again.
   * @param {Call} call
   * @param {Reader} reader
   * @param {Answer} answer
   */
  async #readCall(call, reader, answer) {
    const { runId } = call;
    const stop = () => {
      if (reader.reading.signal.aborted) return;
      reader.isStopped = true;
      this.#unfinishedRunId = undefined;
      this.#client.call('stop', runId).catch((cause) => {
        this.#report(errorFrom('limpet.not_stopped', "the answer wasn't stopped, so its tools can still run", cause));
      });
    };
    const stopSoon = () => queueMicrotask(stop); // so that #releaseAbortedReader can run first
    this.#unfinishedRunId = runId;
    if (reader.pageSignal?.aborted) stop();
    reader.pageSignal?.addEventListener('abort', stopSoon);
    try {
      for await (const chunk of call) {
        if (chunk.restart && reader.isStopped) stop();
        answer.add(chunk);
      }
      const result = await call.result();
      this.#lastMessageId = result.last ?? undefined;
      answer.error = result.error;
    } catch (error) {
      // After an outage the call may still run, and resumeStream() can return to it.
      const isOutage =
        error instanceof LimpetError && /^limpet\.(unavailable|rate_limited|no_ticket)$/.test(error.code);
      if (!isOutage && !reader.reading.signal.aborted) {
        this.#unfinishedRunId = undefined;
        this.#failedRunId = runId;
      }
      throw error;
    } finally {
      reader.pageSignal?.removeEventListener('abort', stopSoon);
    }
    this.#unfinishedRunId = undefined;
    if (!answer.isWhole) {
      const stored = await this.#readTurns(answer.position === undefined ? undefined : answer.position + 1);
      answer.completeFrom(stored.find((turn) => turn.call === runId));
    }
    this.#endTurn(runId, reader, answer);
  }

  /**
   * Records the turn of a completed call, and ends its answer.
   * @param {string} runId
   * @param {Reader} reader
   * @param {Answer} answer
   */
  #endTurn(runId, reader, answer) {
    const { position = 0, questionId, openTools } = answer;
    const awaitsOutput = [...openTools.values()].includes('output');
    // A new turn has declined the open calls before it. But loading now could discard the output of a page's tool.
    if (this.#openTools.size > 0 && !this.#shownTurns.has(position) && !awaitsOutput) this.#markChanged(position - 1);
    this.#openTools = openTools;
    for (const later of this.#shownTurns.keys()) if (later > position) this.#shownTurns.delete(later);
    /** @type {ShownTurn} */
    const shown = { call: undefined, questionId, lastId: this.#lastMessageId, error: answer.error };
    this.#shownTurns.set(position, shown);
    // After a stop or an exception in the page, the stored answer can be longer than the shown answer.
    if (reader.isStopped || !reader.isOpen) return;
    answer.end();
    // In another tab's answer, the open calls still have the state input-streaming.
    if (runId === this.#ownRunId || !awaitsOutput) shown.call = runId;
  }

  /**
   * @param {(messages: UIMessage[]) => void} setMessages
   * @param {() => unknown} resumeStream
   */
  follow(setMessages, resumeStream) {
    let [isFollowing, isBusy, hasChanged] = [true, false, false];
    this.#follower ??= resumeStream;
    const update = async () => {
      const history = await this.#readHistory(this.#isLoaded ? this.start : Infinity);
      if (!isFollowing || hasChanged || this.#reader) return;
      // A remounted component has a new chat object, which can begin with old messages.
      if (this.#follower === resumeStream && this.#shows(history)) return;
      // Resuming that call would fail again, in a loop. The event of its stored turn causes the next update.
      if (history.running && history.running.call === this.#failedRunId) return;
      this.#follower = resumeStream;
      setMessages(this.#adopt(history));
      if (history.running) await resumeStream();
    };
    const reportFailure = (/** @type {unknown} */ cause) => {
      if (isFollowing) this.#report(errorFrom('limpet.not_updated', "the chat's messages couldn't be updated", cause));
    };
    const refresh = async () => {
      hasChanged = true;
      if (isBusy) return;
      isBusy = true;
      // While useChat shows an answer, its messages are left alone. The end of the answer calls this function again.
      while (isFollowing && hasChanged && !this.#reader) {
        hasChanged = false;
        await update().catch(reportFailure);
      }
      isBusy = false;
    };
    /** @type {string | undefined} */
    let runningId;
    const watcher = this.#client.watch({
      onEvent: () => void refresh(),
      onReset: () => void refresh(),
      onStatus: (problem) => problem || void refresh(), // at the first connection, and after an outage
      onError: reportFailure,
      withText: false,
      onCall({ method, runId, status }) {
        if (method !== 'chat' || status !== 'RUNNING' || runId === runningId) return;
        runningId = runId;
        void refresh();
      },
    });
    this.#onChange = () => void refresh();
    return () => {
      isFollowing = false;
      watcher.close();
      // useChat stops when its component is removed. That must not stop an answer that another tab may be showing.
      if (this.#releaseAbortedReader()) this.#unfinishedRunId = undefined;
    };
  }

  /**
   * Reports whether the page already shows a history. Setting its messages again would lose unsent changes, such as the
   * first of two approvals.
   * @param {History} history
   */
  #shows({ turns, running }) {
    if (running || !this.#isLoaded) return false;
    const isSameLength = (turns.at(-1)?.position ?? -1) === Math.max(-1, ...this.#shownTurns.keys());
    return (
      isSameLength &&
      turns.every(({ position, call, error }) => {
        // A turn that seems interrupted between two attempts gets its answer from the same call.
        const shown = this.#shownTurns.get(position);
        return position < this.start || (shown?.call === call && shown.error === error);
      })
    );
  }
}

/**
 * @param {string} code
 * @param {string} problem
 * @param {unknown} cause
 */
function errorFrom(code, problem, cause) {
  return new LimpetError(code, `${problem}: ${cause instanceof Error ? cause.message : cause}`, { cause });
}

/** @param {Error} error */
function throwError(error) {
  throw error;
}

/** @param {UIMessage | undefined} message */
function toolPartsOf(message) {
  return (message?.parts ?? []).filter((part) => 'toolCallId' in part);
}
