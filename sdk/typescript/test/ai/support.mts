import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import type {
  LanguageModelV4,
  LanguageModelV4CallOptions,
  LanguageModelV4Content,
  LanguageModelV4StreamPart,
} from '@ai-sdk/provider';
import { APICallError, customProvider, isStepCount, type ToolExecutionOptions, tool } from 'ai';
import { App, Stored } from 'limpet';
import { atMostOnce, History } from 'limpet/ai';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';

// Without this provider, the AI SDK would send the requests for a model's name to a real gateway.
export const modelsByName: Record<string, LanguageModelV4> = {};
globalThis.AI_SDK_DEFAULT_PROVIDER = customProvider({ languageModels: modelsByName });
globalThis.AI_SDK_LOG_WARNINGS = ({ warnings }) => {
  for (const warning of warnings) if (warning.type !== 'deprecated') console.warn(JSON.stringify(warning));
};

export type Part = LanguageModelV4StreamPart;

/** Action is a word, a part, or a function that the model awaits before it goes on. */
export type Action = string | Part | (() => unknown);

export interface Request extends LanguageModelV4CallOptions {
  /** Counts the requests to the model from 1, so that each answer can differ. */
  readonly n: number;
  /** True if the prompt ends with the results of tools. */
  readonly hasResults: boolean;
  readonly question: string;
}

const usage = {
  inputTokens: { total: 1, noCache: 1, cacheRead: undefined, cacheWrite: undefined },
  outputTokens: { total: 1, text: 1, reasoning: undefined },
};

/** FakeModel plays a script for each request. It ignores its signal, as a careless provider would. */
export class FakeModel implements LanguageModelV4 {
  readonly specificationVersion = 'v4';
  readonly provider = 'fake';
  readonly modelId = 'fake';
  readonly supportedUrls = {};
  readonly requests: Request[] = [];

  constructor(public script: (request: Request) => Action[]) {}

  /** The tool results in the latest prompt. */
  get results(): unknown[] {
    return (this.requests.at(-1)?.prompt ?? []).flatMap(({ role, content }) =>
      role === 'tool' ? content.flatMap((part) => (part.type === 'tool-result' ? part.output : [])) : [],
    );
  }

  async doStream(options: LanguageModelV4CallOptions) {
    const parts = this.#play(this.#begin(options));
    const pull = async (controller: ReadableStreamDefaultController<Part>) => {
      const next = await parts.next();
      if (next.done) controller.close();
      else controller.enqueue(next.value);
    };
    return { stream: new ReadableStream<Part>({ pull }, { highWaterMark: 0 }) };
  }

  async doGenerate(options: LanguageModelV4CallOptions) {
    const content: LanguageModelV4Content[] = [];
    for await (const part of this.#play(this.#begin(options))) {
      const last = content.at(-1);
      if (part.type === 'text-start') content.push({ type: 'text', text: '' });
      if (part.type === 'text-delta' && last?.type === 'text') last.text += part.delta;
      if (part.type === 'tool-call' || part.type === 'tool-result' || part.type === 'file') content.push(part);
      if (part.type === 'error') throw part.error;
      if (part.type === 'finish') return { ...part, content, warnings: [], response: { timestamp: new Date(7) } };
    }
    throw new Error('the script has no end');
  }

  #begin(options: LanguageModelV4CallOptions): Action[] {
    const asked = options.prompt.filter((message) => message.role === 'user').at(-1)?.content ?? [];
    const question = asked.map((part) => (part.type === 'text' ? part.text : '')).join('');
    const hasResults = options.prompt.at(-1)?.role === 'tool';
    const request = { ...options, n: this.requests.length + 1, hasResults, question };
    this.requests.push(request);
    return this.script(request);
  }

  async *#play(actions: Action[]): AsyncGenerator<Part> {
    let [isInText, hasCalls] = [false, false];
    yield { type: 'response-metadata', timestamp: new Date(7) };
    for (const action of actions) {
      if (typeof action === 'function') {
        await action();
        continue;
      }
      const isWord = typeof action === 'string';
      if (isWord !== isInText) yield { type: isWord ? 'text-start' : 'text-end', id: '0' };
      isInText = isWord;
      hasCalls ||= !isWord && action.type === 'tool-call' && !action.providerExecuted;
      yield isWord ? { type: 'text-delta', id: '0', delta: action } : action;
    }
    if (isInText) yield { type: 'text-end', id: '0' };
    yield { type: 'finish', usage, finishReason: { unified: hasCalls ? 'tool-calls' : 'stop', raw: undefined } };
  }
}

export function callOf(toolName: string, toolCallId: string, input: object = {}, more: object = {}): Part {
  return { type: 'tool-call', toolName, toolCallId, input: JSON.stringify(input), ...more };
}

export function overloaded(): APICallError {
  const responseHeaders = { 'retry-after-ms': '0' };
  return new APICallError({
    message: 'secret overload',
    url: 'fake:',
    requestBodyValues: {},
    statusCode: 529,
    responseHeaders,
  });
}

/** The worker logs each error of a step. */
export const failedRequest = /the step 'model' has thrown an error/;

export function raise(error: unknown): never {
  throw error;
}

export const forever = (): Promise<never> => new Promise(() => {});

/** once returns a function that calls fn only the first time. */
export function once(fn: () => unknown): () => unknown {
  let isUsed = false;
  return () => {
    if (isUsed) return undefined;
    isUsed = true;
    return fn();
  };
}

export function toolOf<Output>(execute: (options: ToolExecutionOptions<unknown>) => Output | Promise<Output>) {
  return tool({
    inputSchema: z.object({}),
    execute: async (_: unknown, options: never): Promise<Output> => execute(options),
  } as never) as ReturnType<typeof plainTool>;
}

function plainTool() {
  return tool({ inputSchema: z.object({}), execute: async (): Promise<unknown> => null });
}

/** Shop has an agent that pays another amount for each request to its model. */
export class Shop {
  readonly payments: { amount: number; id: string }[] = [];
  /** Runs after each payment, before the tool returns. */
  afterPayment: (signal: AbortSignal | undefined) => unknown = () => {};
  readonly model = new FakeModel(({ n, hasResults }) =>
    hasResults ? ['done ', `${n}`] : ['paying ', `${n} `, callOf('pay', `c${n}`, { amount: n })],
  );
  readonly pay = tool({
    inputSchema: z.object({ amount: z.number() }),
    execute: async ({ amount }, { abortSignal, stepId }) => {
      this.payments.push({ amount, id: stepId as string });
      await this.afterPayment(abortSignal);
      return { paid: amount };
    },
  });
  readonly agent = { model: this.model, tools: { pay: atMostOnce(this.pay) }, stopWhen: isStepCount(5) };

  get amounts(): number[] {
    return this.payments.map(({ amount }) => amount);
  }
}

/** startCluster returns a cluster that ends with the test. The test fails for each log line that it hasn't taken. */
export function startCluster(t: TestContext, app: App) {
  const lines: string[] = [];
  const collect = (...values: unknown[]) => {
    const line = values.map(String).join(' ');
    if (!line.includes('MockTimers')) lines.push(line);
  };
  t.mock.method(console, 'error', collect);
  t.mock.method(console, 'warn', collect);
  t.mock.method(process, 'emitWarning', collect);
  const cluster = new FakeCluster(app);
  t.after(async () => {
    await cluster.stop();
    await tick();
    assert.deepEqual(lines, []);
  });
  /** takeLog requires exactly these lines so far. */
  const takeLog = (...patterns: RegExp[]) => {
    const taken = lines.splice(0);
    assert.equal(taken.length, patterns.length, taken.join('\n'));
    for (const [i, pattern] of patterns.entries()) assert.match(taken[i] as string, pattern);
  };
  /** skipLog returns the lines so far, for a test in which their number is open. */
  const skipLog = () => lines.splice(0).join('\n');
  return { cluster, takeLog, skipLog };
}

export class Host extends Stored<{ title: string }> {
  history = new History({ recent: 3 });
}

/** serve declares a class whose methods `run`, `retried` and `look` (shared) call the body. */
export function serve<Result>(t: TestContext, body: (self: Host, argument: string) => Promise<Result>) {
  class Runner extends Host {
    run(argument = ''): Promise<unknown> {
      return body(this, argument);
    }
    retried(): Promise<unknown> {
      return body(this, '');
    }
    look(): Promise<unknown> {
      return body(this, '');
    }
  }
  const app = new App();
  const methods = { retried: { retries: 1 }, look: { shared: true } };
  const runners = app.stateful(Runner, { state: { title: '' }, methods });
  const key = runners.key('ann');
  return { ...startCluster(t, app), runners, key, run: (argument = '') => key.run(argument) as Promise<Result> };
}
