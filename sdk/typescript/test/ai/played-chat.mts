// A node whose key follows a test's script for the protocol of Chat, and a page with the AI SDK's own chat logic.
import type { TestContext } from 'node:test';
import { AbstractChat, type ChatInit, type ChatState, isToolUIPart, type UIMessage } from 'ai';
import { LimpetTransport } from '../../dist/browser/chat.mjs';
import type { LimpetError } from '../../dist/browser/limpet.mjs';
import { settle } from '../support.mjs';

const event = (name: string, data: unknown, id = '') => `event: ${name}\nid: ${id}\ndata: ${JSON.stringify(data)}\n\n`;

/** Feed is a stream of events that any number of readers can follow. */
class Feed {
  readonly events: string[] = [];
  #readers: ReadableStreamDefaultController<Uint8Array>[] = [];

  add(text: string) {
    this.events.push(text);
    for (const reader of this.#readers) reader.enqueue(new TextEncoder().encode(text));
  }

  read(first: string[], signal: AbortSignal) {
    const start = (reader: ReadableStreamDefaultController<Uint8Array>) => {
      reader.enqueue(new TextEncoder().encode(first.join('')));
      this.#readers.push(reader);
      signal.addEventListener('abort', () => reader.error(signal.reason));
      signal.addEventListener('abort', () => this.#readers.splice(this.#readers.indexOf(reader), 1));
    };
    return new Response(new ReadableStream({ start }), { headers: { 'Content-Type': 'text/event-stream' } });
  }
}

export class PlayedCall {
  readonly feed = new Feed();
  latestAttempt = 0;
  state: object;
  /** The error of the answer, for the turn and the result. */
  error: string | undefined;

  constructor(
    readonly key: PlayedKey,
    readonly runId: string,
    readonly request: { message: UIMessage; last?: string },
  ) {
    this.state = { run_id: runId, status: 'RUNNING' };
  }

  /** Streams strings as text, and objects as values. */
  async stream(...chunks: unknown[]) {
    for (const chunk of chunks) this.#add('chunk', typeof chunk === 'string' ? { text: chunk } : { value: chunk });
    await settle();
  }

  /** Streams the beginning of an attempt. */
  begin(position = 0, messages: UIMessage[] = [this.request.message]) {
    const messageId = messages[1]?.id ?? `answer of ${this.runId}`;
    return this.stream({ type: 'turn', position, messages }, { type: 'start', messageId });
  }

  restart() {
    this.#add('attempt', {});
    this.latestAttempt = this.feed.events.length;
  }

  drop() {
    this.#add('dropped', {});
  }

  /** Loses the streamed text, like a cluster that has restarted. */
  loseText() {
    this.feed.events.length = this.latestAttempt = 0;
  }

  /** Stores a turn, and cuts the history behind it. */
  complete(position: number, ...messages: UIMessage[]) {
    const failure = this.error === undefined ? {} : { error: this.error };
    this.key.turns.splice(position, Infinity, { position, call: this.runId, messages, ...failure });
    this.key.watchers.add(event('message', { type: 'turn', position }, `cursor-${this.runId}`));
    return this.#end({ status: 'COMPLETED', output: { last: messages.at(-1)?.id, ...failure } });
  }

  fail(code: string) {
    return this.#end({ status: 'FAILED', code, error: code });
  }

  async #end(state: object) {
    this.state = { run_id: this.runId, ...state };
    this.#add('result', this.state);
    await settle();
  }

  #add(name: string, data: object) {
    this.feed.add(event(name, data, String(this.feed.events.length + 1)));
  }
}

export class PlayedKey {
  readonly calls: PlayedCall[] = [];
  readonly stops: string[] = [];
  readonly turns: { position: number; call: string; messages: UIMessage[]; error?: string }[] = [];
  /** The ticket lacks this method. */
  forbidden: string | undefined;
  readonly watchers = new Feed();
  pageSize = 50;
  requests = 0;
  /** Runs when `messages` is called, before it reads the turns. */
  beforeMessages: (() => unknown) | undefined;

  constructor(t: TestContext) {
    // The real fetch never comes back, because a page that outlives its test must reach no network.
    globalThis.fetch = (url, init = {}) => this.#answer(new URL(String(url)), init);
    t.after(async () => {
      for (const call of this.calls) await call.fail('limpet.cancelled');
    });
  }

  get call() {
    return this.calls.at(-1) as PlayedCall;
  }

  async #answer(url: URL, { body, headers, signal }: RequestInit) {
    this.requests++;
    const [route, first, , method] = url.pathname.replace('/api/v1/', '').split('/');
    const argument = body ? JSON.parse(String(body)) : undefined;
    const output = (output: unknown) => Response.json({ run_id: 'shared', status: 'COMPLETED', output });
    if (route === 'watch') return this.watchers.read([event('start', {}, 'cursor')], signal as AbortSignal);
    if (method && method === this.forbidden) {
      return Response.json({ errors: [{ description: `the ticket lacks ${method}` }] }, { status: 403 });
    }
    if (method === 'stop') return output(this.stops.push(argument) && null);
    if (method === 'messages') {
      await this.beforeMessages?.();
      return output({ turns: this.turns.slice(0, argument?.before).slice(-this.pageSize) });
    }
    if (method === 'chat') {
      this.calls.push(new PlayedCall(this, `run-${this.calls.length + 1}`, argument));
      this.watchers.add(event('call', { run_id: this.call.runId, method }));
      return Response.json(this.call.state);
    }
    const call = this.calls.find(({ runId }) => runId === first);
    if (!call) {
      const states = this.calls.map(({ state }) => ({ ...state, method: 'chat' }) as { status?: string });
      return Response.json({ calls: states.filter(({ status }) => status === 'RUNNING') });
    }
    if (!new Headers(headers).has('Accept')) return Response.json(call.state);
    const start = url.searchParams.has('attempt') ? call.latestAttempt : 0;
    return call.feed.read(call.feed.events.slice(start), signal as AbortSignal);
  }
}

export class Page extends AbstractChat<UIMessage> {
  /** The errors that the transport has passed to onError. */
  readonly problems: string[] = [];

  /** Loads the history, and resumes its answer like useChat's option `resume`. */
  static async open(options: ChatInit<UIMessage> = {}, resume = true) {
    const claims = { url: 'http://127.0.0.1:9', class: 'chat', key: 'ada', user: 'ada', iat: 0, exp: 600 };
    const ticket = `e30.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.x`;
    const onError = ({ code, message }: LimpetError, chatId: string) =>
      void page.problems.push(`${chatId} ${code}: ${message}`);
    const transport = new LimpetTransport(() => ticket, { onError });
    const page: Page = new Page(transport, await transport.messages('ada'), options);
    if (resume) void page.resumeStream();
    await settle();
    return page;
  }

  constructor(
    readonly limpet: LimpetTransport,
    messages: UIMessage[],
    options: ChatInit<UIMessage>,
  ) {
    const state: ChatState<UIMessage> = {
      status: 'ready',
      error: undefined,
      messages,
      pushMessage: (message) => state.messages.push(structuredClone(message)),
      popMessage: () => state.messages.pop(),
      replaceMessage: (index, message) => state.messages.splice(index, 1, structuredClone(message)),
      snapshot: structuredClone,
    };
    super({ ...options, id: 'ada', transport: limpet, state });
  }

  async say(text: string) {
    void this.sendMessage({ text });
    await settle();
  }

  /** Returns a function that removes the page's component, with the cleanups of its effects in React's order. */
  async follow(t: TestContext) {
    const setMessages = (messages: UIMessage[]) => {
      this.messages = messages;
    };
    const unfollow = this.limpet.follow({ id: this.id, setMessages, resumeStream: this.resumeStream });
    t.after(unfollow);
    await settle();
    return () => {
      void this.stop();
      unfollow();
      return settle();
    };
  }

  /** One line for each message. "|" begins a step, and a tool has its ID and its output or state. */
  get lines() {
    const show = (part: UIMessage['parts'][number]) => {
      if (isToolUIPart(part)) return `[${part.toolCallId} ${JSON.stringify(part.input)} ${part.output ?? part.state}]`;
      return part.type === 'text' ? part.text : part.type === 'step-start' ? '|' : `<${part.type}>`;
    };
    return this.messages.map(({ parts }) => parts.map(show).join(''));
  }
}
