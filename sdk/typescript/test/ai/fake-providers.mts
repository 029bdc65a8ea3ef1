// A server on loopback that plays three providers for their real packages, and refuses the histories that they refuse.
// The rules come from the errors that these packages and their users report. No real provider has checked them.
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import type { TestContext } from 'node:test';
import { createAnthropic } from '@ai-sdk/anthropic';
import { createGoogle } from '@ai-sdk/google';
import { createOpenAI } from '@ai-sdk/openai';
import type { LanguageModel } from 'ai';

// biome-ignore lint/suspicious/noExplicitAny: the requests have the providers' own formats
type Body = any;

/** Reply is a response that reasons first, and then has a text or calls the tool `pay`. */
export interface Reply {
  readonly text?: string;
  /** The response sends only this many events. It then hangs, or its connection breaks. */
  readonly cutAfter?: number;
  readonly isBroken?: boolean;
}

interface Dialect {
  model(baseURL: string): LanguageModel;
  /** Returns the events of the response with the number n. */
  events(n: number, text: string | undefined): object[];
  /** Returns the reason for refusing a request. `finished` has the numbers of the responses that were sent to their end. */
  check(body: Body, finished: Set<number>): string | undefined;
}

const input = '{"amount":5}';
const apiKey = 'fake';

const openai: Dialect = {
  model: (baseURL) => createOpenAI({ baseURL, apiKey }).responses('gpt-5'),
  events(n, text) {
    const reasoning = { type: 'reasoning', id: `rs_${n}`, encrypted_content: `sealed ${n}` };
    const summary = { item_id: reasoning.id, summary_index: 0 };
    const call = { type: 'function_call', id: `fc_${n}`, call_id: `call_${n}`, name: 'pay', status: 'completed' };
    const item = text === undefined ? { ...call, arguments: input } : { type: 'message', id: `msg_${n}` };
    const kind = text === undefined ? 'function_call_arguments' : 'output_text';
    return [
      { type: 'response.created', response: { id: `resp_${n}`, created_at: 1, model: 'gpt-5' } },
      { type: 'response.output_item.added', output_index: 0, item: reasoning },
      { type: 'response.reasoning_summary_text.delta', ...summary, delta: 'hm' },
      { type: 'response.output_item.done', output_index: 0, item: reasoning },
      { type: 'response.output_item.added', output_index: 1, item },
      ...halves(text ?? input).map((delta) => ({
        type: `response.${kind}.delta`,
        item_id: item.id,
        output_index: 1,
        delta,
      })),
      { type: 'response.output_item.done', output_index: 1, item },
      { type: 'response.completed', response: { usage: { input_tokens: 1, output_tokens: 1 } } },
    ];
  },
  check({ input: items }, finished) {
    for (const [i, item] of (items as Body[]).entries()) {
      const [kind, n] = String(item.id).split('_');
      const [before, after] = [items[i - 1], items[i + 1]];
      if (kind === 'rs' && after?.id !== `msg_${n}` && after?.call_id !== `call_${n}`) {
        // Without storage, the package sends a message without its ID.
        const isInline = item.type === 'reasoning' && after?.role === 'assistant';
        if (!isInline) return `${item.id} was provided without its required following item`;
      }
      if (kind === 'msg' && before?.id !== `rs_${n}`) return `${item.id} was provided without its reasoning item`;
      if (item.type === 'item_reference' && !finished.has(Number(n))) return `${item.id} was not found`;
      const partner = { function_call: 'function_call_output', function_call_output: 'function_call' }[
        item.type as string
      ];
      if (
        partner &&
        items.filter((other: Body) => other.type === partner && other.call_id === item.call_id).length !== 1
      ) {
        return `${item.call_id} needs one ${partner}`;
      }
    }
    return undefined;
  },
};

const anthropic: Dialect = {
  model: (baseURL) => createAnthropic({ baseURL, apiKey })('claude-sonnet-4-5'),
  events(n, text) {
    const block = (index: number, content_block: object, deltas: object[]) => [
      { type: 'content_block_start', index, content_block },
      ...deltas.map((delta) => ({ type: 'content_block_delta', index, delta })),
      { type: 'content_block_stop', index },
    ];
    const thinking = [
      { type: 'thinking_delta', thinking: 'hm' },
      { type: 'signature_delta', signature: `signed ${n}` },
    ];
    const usage = { input_tokens: 1, output_tokens: 1 };
    return [
      { type: 'message_start', message: { id: `msg_${n}`, model: 'claude-sonnet-4-5', role: 'assistant', usage } },
      ...block(0, { type: 'thinking', thinking: '' }, thinking),
      ...(text === undefined
        ? block(
            1,
            { type: 'tool_use', id: `call_${n}`, name: 'pay', input: {} },
            halves(input).map((partial_json) => ({ type: 'input_json_delta', partial_json })),
          )
        : block(
            1,
            { type: 'text', text: '' },
            halves(text).map((half) => ({ type: 'text_delta', text: half })),
          )),
      { type: 'message_delta', delta: { stop_reason: text === undefined ? 'tool_use' : 'end_turn' }, usage },
      { type: 'message_stop' },
    ];
  },
  check({ messages }) {
    const idsOf = (message: Body, member: string) =>
      (message?.content ?? []).flatMap((block: Body) => block[member] ?? []);
    const calls = messages.flatMap((message: Body) => idsOf(message, 'id'));
    if (new Set(calls).size < calls.length) return 'the IDs of tool_use blocks must be unique';
    for (const [i, { content }] of (messages as Body[]).entries()) {
      if (content.length === 0) return `messages.${i} has no content`;
      if (content.at(-1).type === 'thinking') return `the last block of messages.${i} is thinking`;
      if (content.some(({ text }: Body) => text?.trim() === '')) return `messages.${i} has a blank text`;
      if (content.some(({ thinking, signature }: Body) => signature && thinking !== 'hm')) return 'invalid signature';
      if (idsOf(messages[i], 'id').join() !== idsOf(messages[i + 1], 'tool_use_id').join()) {
        return `the tool_result blocks don't answer messages.${i}`;
      }
    }
    const isInToolLoop = messages.at(-1).content.every(({ type }: Body) => type === 'tool_result');
    return isInToolLoop && messages.at(-2).content[0].type !== 'thinking' ? 'the thinking block is missing' : undefined;
  },
};

const gemini: Dialect = {
  model: (baseURL) => createGoogle({ baseURL, apiKey })('gemini-3-pro-preview'),
  events(n, text) {
    const signed = { thoughtSignature: `signed ${n}` };
    const parts =
      text === undefined
        ? [{ functionCall: { id: `call_${n}`, name: 'pay', args: JSON.parse(input) }, ...signed }]
        : [...halves(text).map((half) => ({ text: half })), { text: '', ...signed }];
    return [
      ...[{ text: 'hm', thought: true }, ...parts].map((part) => ({
        candidates: [{ content: { role: 'model', parts: [part] } }],
      })),
      { candidates: [{ finishReason: 'STOP' }], usageMetadata: { promptTokenCount: 1, candidatesTokenCount: 1 } },
    ];
  },
  check({ contents }) {
    const having = (content: Body, member: string) => (content?.parts ?? []).filter((part: Body) => member in part);
    const question = contents
      .map((content: Body) => content.role === 'user' && having(content, 'text').length > 0)
      .lastIndexOf(true);
    for (const [i, content] of (contents as Body[]).entries()) {
      const calls = having(content, 'functionCall');
      if (content.parts.length === 0) return `contents.${i} has no parts`;
      if (calls.length !== having(contents[i + 1], 'functionResponse').length)
        return `contents.${i} lacks its responses`;
      if (calls.length > 0 && contents[i - 1]?.role !== 'user') return `the call in contents.${i} follows no user`;
      if (calls.length > 0 && i > question && !/^signed/.test(calls[0].thoughtSignature))
        return 'a signature is missing';
    }
    return undefined;
  },
};

function halves(text: string): string[] {
  return [text.slice(0, 1), text.slice(1)];
}

export const dialects = { openai, anthropic, gemini };

export class FakeProvider {
  /** The replies to the next requests. Further requests get the text 'ok'. */
  readonly replies: Reply[] = [];
  readonly requests: Body[] = [];
  readonly refusals: string[] = [];
  /** The statuses with which the next requests fail. */
  readonly statuses: number[] = [];
  readonly #finished = new Set<number>();

  private constructor(
    private readonly dialect: Dialect,
    readonly model: LanguageModel,
  ) {}

  static async start(t: TestContext, dialect: Dialect): Promise<FakeProvider> {
    const server = createServer((request, response) => void provider.#serve(request, response)).listen(0, '127.0.0.1');
    t.after(() => void server.close().closeAllConnections());
    await once(server, 'listening');
    const provider = new FakeProvider(
      dialect,
      dialect.model(`http://127.0.0.1:${(server.address() as AddressInfo).port}`),
    );
    return provider;
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const body = await json(request);
    const n = this.requests.push(body);
    const refusal = this.dialect.check(body, this.#finished);
    if (refusal) this.refusals.push(refusal);
    const status = refusal ? 400 : this.statuses.shift();
    if (status) {
      const error = { type: 'error', code: status, status: 'ERROR', message: refusal ?? 'overloaded' };
      response.writeHead(status, { 'Content-Type': 'application/json', 'Retry-After-Ms': '1' });
      return void response.end(JSON.stringify({ type: 'error', error }));
    }
    const { text, cutAfter, isBroken } = this.replies.shift() ?? { text: 'ok' };
    const events = this.dialect.events(n, text).slice(0, cutAfter);
    response.writeHead(200, { 'Content-Type': 'text/event-stream' });
    response.write(events.map((event) => `data: ${JSON.stringify(event)}\n\n`).join(''));
    if (cutAfter === undefined) this.#finished.add(n);
    if (cutAfter === undefined) response.end();
    else if (isBroken) this.breakConnection = () => void response.destroy();
  }

  /** Ends the connection of the latest broken reply. */
  breakConnection = () => {};
}
