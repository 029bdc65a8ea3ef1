// The transport that connects the AI SDK's useChat to a key whose class extends Chat, in Python or TypeScript.
// It imports only the files beside it, so a page can load copies of them. sdk/DESIGN.md describes the protocol.
import { Answer } from './chat-answer.mjs';
import { connect, LimpetError } from './limpet.mjs';

/** @typedef {import('ai').UIMessage} UIMessage */
/** @typedef {import('ai').UIMessageChunk} UIMessageChunk */
/** @typedef {import('./limpet.mjs').Client} Client */
/** @typedef {import('./limpet.mjs').Call<{last?: string | null}>} Call */
/** @typedef {{position: number, call: string, messages: UIMessage[]}} Turn */

/**
 * FollowOptions has the members of useChat's result that `follow` needs.
 * @template {UIMessage} [Message=UIMessage]
 * @typedef {object} FollowOptions
 * @property {string} id
 * @property {(messages: Message[]) => void} setMessages
 * @property {() => unknown} resumeStream
 */

/**
 * LimpetTransport is a ChatTransport. Create it once, outside of components: it remembers what each chat shows.
 * @template {UIMessage} [Message=UIMessage]
 */
export class LimpetTransport {
  /** A resumed answer is sent from its beginning, so useChat must discard the part that it has. */
  resumeStreamIsReplay = true;
  #getTicket;
  /** @type {Map<string, Conversation>} */
  #conversations = new Map();

  /**
   * @param {(chatId: string) => string | Promise<string>} getTicket Gets a new ticket from your backend, for the key
   *   of this chat and the methods chat, messages and stop.
   */
  constructor(getTicket) {
    if (typeof getTicket !== 'function') {
      // The value could be a ticket, which doesn't belong in a log.
      throw new TypeError(`LimpetTransport: got a ${typeof getTicket}; pass a function that returns a new ticket`);
    }
    this.#getTicket = getTicket;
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
   * Returns the turns before those that have been loaded, or an empty array at the beginning of the conversation.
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
    const conversation = this.#conversations.get(chatId) ?? new Conversation(connect(() => this.#getTicket(chatId)));
    this.#conversations.set(chatId, conversation);
    return conversation;
  }
}

/**
 * Reader passes the text of one call to useChat.
 * @typedef {object} Reader
 * @property {AbortSignal | undefined} pageSignal useChat aborts it to stop the answer.
 * @property {AbortController} reading Ends the reader, and leaves the call alone.
 * @property {boolean} isStopped
 * @property {Promise<void>} ended Resolves when the call has ended or the reader has given up.
 */

/** Conversation is one chat's connection to its key, with what the page is known to show. */
class Conversation {
  #client;
  /** The position of the oldest loaded turn. */
  start = 0;
  #isLoaded = false;
  /** @type {Map<number, string>} For each turn that the page shows as it is stored, the call that has written it. */
  #shownCalls = new Map();
  /** @type {string | undefined} The ID of the newest stored message that the page has. */
  #lastMessageId;
  /** @type {string | undefined} The call whose question the page shows, but not yet its whole answer. */
  #unfinishedRunId;
  /** @type {Set<string>} The tool calls that have no outcome from the worker, so that the page may send one. */
  #openTools = new Set();
  /** @type {Reader | undefined} */
  #reader;
  /** @type {Promise<UIMessage[]> | undefined} */
  #olderPage;
  /** Tells `follow` that the page may differ from the history. */
  #onChange = () => {};

  /** @param {Client} client */
  constructor(client) {
    this.#client = client;
  }

  async load() {
    return this.#adopt(await this.#readHistory(Infinity));
  }

  /** A second request during the first gets no messages, so that a double click can't show a page twice. */
  async loadOlder() {
    if (this.#olderPage || this.start === 0) return [];
    const before = this.start;
    this.#olderPage = this.#readTurns(before).then((turns) => {
      if (this.start !== before) return []; // The page has loaded its history anew.
      this.start = turns[0]?.position ?? 0;
      for (const { position, call } of turns) this.#shownCalls.set(position, call);
      return turns.flatMap((turn) => turn.messages);
    });
    return this.#olderPage.finally(() => {
      this.#olderPage = undefined;
    });
  }

  /**
   * Returns the turns from the position `start` on, or at least the latest page. If the user has an unfinished call,
   * the last turn is that call's turn as its answer begins.
   * @param {number} start
   * @returns {Promise<{turns: Turn[], runId?: string}>}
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
      // Only if the call is still unfinished is it certain that the stored turns don't have its answer yet.
      if (running && runId === (await this.#findUnfinishedCall())) {
        return { turns: [...turns.filter(({ position }) => position < running.position), running], runId };
      }
    }
  }

  /** @param {{turns: Turn[], runId?: string}} history */
  #adopt({ turns, runId }) {
    const messages = turns.flatMap((turn) => turn.messages);
    const stored = runId ? turns.slice(0, -1) : turns;
    this.#isLoaded = true;
    this.start = turns[0]?.position ?? 0;
    this.#shownCalls = new Map(stored.map(({ position, call }) => [position, call]));
    this.#lastMessageId = messages.at(-1)?.id;
    this.#unfinishedRunId = runId;
    const tools = toolPartsOf(messages.at(-1));
    this.#openTools = new Set(tools.filter((tool) => tool.state === 'input-available').map((tool) => tool.toolCallId));
    return messages;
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
    const previous = this.#reader?.ended;
    return this.#read(abortSignal, false, async (signal) => {
      await previous; // A stopped answer is still being stored, and its result has the ID of the last message.
      if (message?.role !== 'user') {
        const answered = messages.find(({ id }) => id === messageId) ?? message;
        return this.#client.start('chat', this.#answersIn(answered), { signal });
      }
      const { id, role, parts, metadata } = message;
      // useChat has already removed the later messages. If the key refuses the request, `follow` must bring them back.
      if (replace) this.#shownCalls.delete(Math.max(...this.#shownCalls.keys()));
      const cut = replace && { replace, last: this.#lastMessageId };
      return this.#client.start('chat', { message: { id, role, parts, metadata }, ...cut }, { signal });
    });
  }

  /**
   * Returns the decisions and results that the user and the page's tools have added to an answer.
   * @param {UIMessage | undefined} message
   */
  #answersIn(message) {
    const [approvals, outputs] = /** @type {[object[], object[]]} */ ([[], []]);
    for (const part of toolPartsOf(message)) {
      const { toolCallId } = part;
      if (part.state === 'approval-responded') {
        const { id, approved, reason } = part.approval;
        approvals.push({ id, approved, reason });
      } else if (part.state === 'output-available' && this.#openTools.has(toolCallId)) {
        outputs.push({ toolCallId, output: part.output ?? null });
      } else if (part.state === 'output-error' && this.#openTools.has(toolCallId)) {
        outputs.push({ toolCallId, errorText: part.errorText });
      }
    }
    return { approvals, outputs };
  }

  /** @param {AbortSignal | undefined} pageSignal */
  async resume(pageSignal) {
    const reader = this.#reader;
    if (reader) {
      // useChat aborts its resumed stream right before it resumes again. That is no stop.
      if (!reader.pageSignal?.aborted || reader.isStopped) return null;
      reader.reading.abort();
    }
    // After a load, a newer call is left out, because the page lacks its question.
    const runId = this.#unfinishedRunId ?? (this.#isLoaded ? undefined : await this.#findUnfinishedCall());
    // React's strict mode aborts the first resume at once. That is no stop either.
    await Promise.resolve();
    if (!runId || pageSignal?.aborted) return null;
    return this.#read(pageSignal, true, (signal) => this.#client.attach(runId, { latestAttempt: true, signal }));
  }

  /**
   * Returns the chunks of a call for useChat. When the page stops the answer, the call is stopped too.
   * @param {AbortSignal | undefined} pageSignal
   * @param {boolean} isReplay Whether useChat discards the earlier parts of the answer's message.
   * @param {(signal: AbortSignal) => Promise<Call>} getCall
   * @returns {ReadableStream<UIMessageChunk>}
   */
  #read(pageSignal, isReplay, getCall) {
    /** @type {Reader} */
    const reader = { pageSignal, reading: new AbortController(), isStopped: false, ended: Promise.resolve() };
    this.#reader = reader;
    let isOpen = true;
    return new ReadableStream({
      start: (controller) => {
        const answer = new Answer(isReplay, (chunk) => isOpen && controller.enqueue(chunk));
        reader.ended = getCall(reader.reading.signal)
          .then((call) => this.#readCall(call, reader, answer))
          .then(
            () => isOpen && controller.close(),
            (error) => isOpen && controller.error(error),
          )
          .then(() => {
            if (this.#reader === reader) this.#reader = undefined;
            this.#onChange();
          });
      },
      cancel() {
        isOpen = false;
      },
    });
  }

  /**
   * Reads a call to its end, also after a stop. The worker has the stop only in its memory, so each attempt gets it.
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
      this.#client.call('stop', runId).catch((error) => console.error("limpet: the answer wasn't stopped:", error));
    };
    const stopSoon = () => queueMicrotask(stop); // after `resume` has had its chance to take over
    this.#unfinishedRunId = runId;
    if (reader.pageSignal?.aborted) stop();
    reader.pageSignal?.addEventListener('abort', stopSoon);
    try {
      for await (const chunk of call) {
        if (chunk.restart && reader.isStopped) stop();
        answer.add(chunk);
      }
      this.#lastMessageId = (await call.result()).last ?? undefined;
    } catch (error) {
      // After an outage the call may still run, and resumeStream() can return to it.
      const isOutage =
        error instanceof LimpetError && /^limpet\.(unavailable|rate_limited|no_ticket)$/.test(error.code);
      if (!isOutage && !reader.reading.signal.aborted) this.#unfinishedRunId = undefined;
      throw error;
    } finally {
      reader.pageSignal?.removeEventListener('abort', stopSoon);
    }
    this.#unfinishedRunId = undefined;
    if (!answer.isWhole && !reader.isStopped) {
      const stored = await this.#readTurns(answer.position === undefined ? undefined : answer.position + 1);
      answer.completeFrom(stored.find((turn) => turn.call === runId)?.messages);
    }
    this.#openTools = answer.openTools;
    if (reader.isStopped) return; // The stored answer can be longer than the part that the page shows.
    answer.end();
    for (const position of this.#shownCalls.keys()) {
      if (position > (answer.position ?? Infinity)) this.#shownCalls.delete(position);
    }
    if (answer.position !== undefined) this.#shownCalls.set(answer.position, runId);
  }

  /**
   * @param {(messages: UIMessage[]) => void} setMessages
   * @param {() => unknown} resumeStream
   */
  follow(setMessages, resumeStream) {
    let [isFollowing, isBusy, hasChanged] = [true, false, false];
    const refresh = async () => {
      hasChanged = true;
      if (isBusy) return;
      isBusy = true;
      // While useChat shows an answer, its messages are left alone. The end of the answer calls this function again.
      while (isFollowing && hasChanged && !this.#reader) {
        hasChanged = false;
        const history = await this.#readHistory(this.#isLoaded ? this.start : Infinity).catch((error) => {
          console.error("limpet: the chat's messages couldn't be loaded:", error);
        });
        if (!history || !isFollowing || hasChanged || this.#reader || this.#shows(history)) continue;
        setMessages(this.#adopt(history));
        if (history.runId) await resumeStream();
      }
      isBusy = false;
    };
    /** @type {string | undefined} */
    let runningId;
    const watcher = this.#client.watch({
      onEvent: () => void refresh(),
      onReset: () => void refresh(),
      onStatus: (problem) => problem || void refresh(), // at the first connection, and after an outage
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
    };
  }

  /**
   * Reports whether the page already shows a history. Setting its messages again would lose what only the page has, such
   * as the first of two approvals.
   * @param {{turns: Turn[], runId?: string}} history
   */
  #shows({ turns, runId }) {
    if (runId || !this.#isLoaded) return false;
    const isSameLength = (turns.at(-1)?.position ?? -1) === Math.max(-1, ...this.#shownCalls.keys());
    return (
      isSameLength &&
      turns.every(({ position, call }) => position < this.start || this.#shownCalls.get(position) === call)
    );
  }
}

/** @param {UIMessage | undefined} message */
function toolPartsOf(message) {
  return (message?.parts ?? []).filter((part) => 'toolCallId' in part);
}
