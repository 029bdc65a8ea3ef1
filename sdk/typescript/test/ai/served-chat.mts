// A Chat in a fake cluster, whose answers are checked against the AI SDK's own chat logic.
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { AbstractChat, type ChatState, type ModelMessage, type UIMessage, type UIMessageChunk } from 'ai';
import { App, type Call } from 'limpet';
import { type AgentSettings, Chat, type ChatPage, type ChatRequest, chatMethods, type Turn } from 'limpet/ai';
import { Shop, startCluster } from './support.mjs';

type Streamed = string | UIMessageChunk | { type: 'turn'; position: number; messages: UIMessage[] };

export function say(id: string, text = id): ChatRequest & Required<Pick<ChatRequest, 'message'>> {
  return { message: { id, role: 'user', parts: [{ type: 'text', text }] } };
}

/** attemptsOf returns what each attempt of a call has streamed. */
export async function attemptsOf(call: Call<unknown>): Promise<Streamed[][]> {
  const attempts: Streamed[][] = [[]];
  for await (const { restart, text, value } of call) {
    if (restart) attempts.push([]);
    else attempts.at(-1)?.push((value as Streamed) ?? text);
  }
  return attempts;
}

class Page extends AbstractChat<UIMessage> {}

/** buildTurn returns the messages that useChat builds from the chunks of one attempt. */
async function buildTurn([first, ...rest]: Streamed[]): Promise<UIMessage[]> {
  assert.ok(typeof first === 'object' && first.type === 'turn');
  let id = '';
  const chunks = (rest as (string | UIMessageChunk)[]).map((chunk): UIMessageChunk => {
    if (typeof chunk === 'string') return { type: 'text-delta', id, delta: chunk };
    if (chunk.type === 'text-start') id = chunk.id;
    return chunk;
  });
  const state: ChatState<UIMessage> = {
    status: 'ready',
    error: undefined,
    messages: structuredClone(first.messages),
    pushMessage: (message) => state.messages.push(structuredClone(message)),
    popMessage: () => state.messages.pop(),
    replaceMessage: (index, message) => state.messages.splice(index, 1, structuredClone(message)),
    snapshot: structuredClone,
  };
  const start = (controller: ReadableStreamDefaultController<UIMessageChunk>) => {
    for (const chunk of chunks) controller.enqueue(chunk);
    controller.close();
  };
  const transport = { sendMessages: async () => new ReadableStream({ start }), reconnectToStream: async () => null };
  await new Page({ state, transport }).sendMessage();
  const last = chunks.at(-1);
  assert.equal(state.error?.message, last?.type === 'error' ? last.errorText : undefined);
  return JSON.parse(
    JSON.stringify(state.messages.filter(({ parts }) => parts.some(({ type }) => type !== 'step-start'))),
  );
}

/** summarize returns the texts of a turn, and the states of its tool calls. */
export function summarize(messages: UIMessage[] = []): string[] {
  return messages.flatMap(({ parts }) =>
    parts.flatMap((part) =>
      part.type === 'text' ? part.text : 'toolCallId' in part ? `${part.toolCallId} ${part.state}` : [],
    ),
  );
}

export function serveChat(t: TestContext, agent: AgentSettings, options: { retries?: number } = {}) {
  class Conversation extends Chat {
    agent = agent;

    remindLater(): void {
      this.timer('remind', { after: '1h' }).remind();
    }

    async remind(): Promise<void> {
      await this.history.add({ role: 'assistant', content: 'reminder' });
      await this.history.run(this.agent, 'timer');
    }

    /** Appends turns in their stored form. */
    appendTurns(turns: Turn[]): void {
      this.history.extend(turns);
    }

    async fill(texts: string[]): Promise<void> {
      for (const text of texts) await this.history.add(text);
    }
  }
  const app = new App();
  const chats = app.stateful(Conversation, {
    state: {},
    methods: { ...chatMethods, chat: { ...chatMethods.chat, ...options } },
  });
  const key = chats.key('ann');
  /** finish waits for a call, and checks that a reload shows what useChat has built. */
  const finish = async (call: Call<{ last: string; error?: string }>) => {
    const { last, error } = await call.result();
    const attempts = await attemptsOf(call);
    const chunks = attempts.at(-1) as Streamed[];
    const page: ChatPage = await key.messages();
    const turn = page.turns.at(-1);
    assert.ok(turn);
    assert.deepEqual(turn.messages, await buildTurn(chunks));
    assert.deepEqual([turn.call, last], [call.runId, turn.messages.at(-1)?.id]);
    const end = chunks.at(-1) as UIMessageChunk;
    assert.deepEqual([error, turn.error], Array(2).fill(end.type === 'error' ? end.errorText : undefined));
    const approvals = turn.messages.flatMap(({ parts }) =>
      parts.flatMap((part) => ('toolCallId' in part && part.state === 'approval-requested' ? part.approval.id : [])),
    );
    return { last, error, attempts, chunks, approvals, shown: summarize(turn.messages), messages: turn.messages };
  };
  const send = async (request: ChatRequest) => finish(await key.chat.start(request));
  const reload = async () => (await key.messages()).turns.map(({ messages }) => summarize(messages));
  return { ...startCluster(t, app), app, chats, key, finish, send, reload };
}

export const typesOf = (chunks: Streamed[]) =>
  chunks.map((chunk) => (typeof chunk === 'string' ? `'${chunk}'` : chunk.type)).join(' ');

export function approvingShop(): [Shop, AgentSettings] {
  const shop = new Shop();
  return [shop, { ...shop.agent, toolApproval: { pay: 'user-approval' }, experimental_toolApprovalSecret: 'secret' }];
}

export const approve = (approvalId: string): ModelMessage => ({
  role: 'tool',
  content: [{ type: 'tool-approval-response', approvalId, approved: true }],
});
