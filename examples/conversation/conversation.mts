import { openai } from '@ai-sdk/openai';
import type { LanguageModelV3, LanguageModelV3CallOptions, LanguageModelV3StreamPart } from '@ai-sdk/provider';
import { type ModelMessage, simulateReadableStream, stepCountIs, streamText, tool, wrapLanguageModel } from 'ai';
import { App, AppError, type CurrentCall, currentCall, log, StepInterrupted, Stored, StoredList, step } from 'limpet';
import { z } from 'zod';

const bankUrl = process.env.BANK_URL ?? 'http://127.0.0.1:8200';
const recent = 20; // the number of entries that the model gets, and that the page loads at a time
const maxText = 10_000; // characters in a message, so that a turn fits into its events, and recent turns into a result
const Reminder = z.string().max(maxText);

type Choice = { id: string; approved: boolean };
type Read = (model: LanguageModelV3, params: LanguageModelV3CallOptions) => Promise<LanguageModelV3StreamPart[]>;

/** Makes each request of `streamText` a step. `read` consumes the model's stream, and returns its parts. */
function stepModel(model: LanguageModelV3, read: Read) {
  return wrapLanguageModel({
    model,
    middleware: {
      specificationVersion: 'v3',
      async wrapStream({ params }) {
        const chunks = await step('model', async () => JSON.parse(JSON.stringify(await read(model, params))));
        return { stream: simulateReadableStream({ chunks, initialDelayInMs: null, chunkDelayInMs: null }) };
      },
    },
  });
}

async function pay(dollars: number, reference: string) {
  try {
    const response = await fetch(bankUrl, { method: 'POST', body: JSON.stringify({ dollars, reference }) });
    if (!response.ok) throw new Error(response.statusText);
    return `was paid with the reference ${reference}`;
  } catch (error) {
    log.error(`ask the bank about ${reference}: ${error}`);
    return `wasn't confirmed. Don't repeat it, but ask the bank about ${reference}`;
  }
}

/** A reminder or a whole turn, so the model never gets a tool's result without its call. */
type Entry = { messages: ModelMessage[]; reminder?: string };

function linesOf({ messages, reminder }: Entry) {
  if (reminder !== undefined) return [{ role: 'reminder', text: reminder }];
  const lines: { role: string; text: string }[] = [];
  let answer = '';
  for (const { role, content } of messages) {
    if (typeof content === 'string') {
      lines.push({ role, text: content });
      continue;
    }
    for (const part of content) {
      if (part.type === 'text') answer += part.text;
      if (part.type === 'tool-result' && part.toolName === 'refund' && part.output.type === 'text') {
        lines.push({ role: 'bank', text: part.output.value });
      }
    }
  }
  return [...lines, { role: 'assistant', text: answer }];
}

class Conversation extends Stored<object> {
  history = new StoredList<Entry>();
  #answering?: string;
  /** Stop ends only the waits in #read and #approve, so it never abandons a payment. */
  #stop = new AbortController();
  #questions = new Map<string, (approved: boolean) => Promise<Choice>>();

  async say(text: string) {
    if ([...text].length > maxText) throw new AppError('too_long', `A message can have ${maxText} characters.`);
    const call = currentCall();
    this.#answering = this.runId;
    this.#stop = new AbortController();
    this.#questions.clear();
    await this.stream({ question: text });
    const question: ModelMessage = { role: 'user', content: text };
    const earlier = (await this.history.last(recent)).flatMap(({ messages }) => messages);
    const run = streamText({
      model: stepModel(openai.chat('gpt-4o'), (model, params) => this.#read(model, params)),
      messages: [...earlier, question],
      tools: {
        set_reminder: tool({
          inputSchema: z.object({ seconds: z.int().positive(), text: Reminder }),
          execute: ({ seconds, text }, { toolCallId }) => this.#setReminder(toolCallId, seconds, text),
        }),
        refund: tool({
          inputSchema: z.object({ dollars: z.int().positive() }),
          execute: ({ dollars }, { toolCallId }) => this.#refund(call, toolCallId, dollars),
        }),
      },
      stopWhen: stepCountIs(5),
      abortSignal: this.signal,
    });
    for await (const part of run.fullStream) if (part.type === 'error') throw part.error;
    this.#add({ messages: [question, ...(await run.response).messages] });
  }

  /** Returns the decision when its step has stored it. The first click counts. */
  decide({ id, approved }: Choice) {
    const click = this.#questions.get(id);
    if (!click) throw new AppError('not_open', "This question isn't open. If it appears again, answer it again.");
    return click(approved);
  }

  stop(runId: string) {
    if (runId === this.#answering) this.#stop.abort();
  }

  /** Returns the latest lines. For older lines, pass the result's `start` as `before`. */
  async show(before?: number | null) {
    const end = before ?? this.history.length;
    const start = Math.max(0, end - recent);
    const lines = (await this.history.read(start, end - start)).flatMap(linesOf);
    return { lines, start, cursor: this.cursor };
  }

  remind(text: string) {
    this.#add({ messages: [], reminder: text });
  }

  async #setReminder(callId: string, seconds: number, text: string) {
    const due = await step(`reminder:${callId}`, () => Date.now() + seconds * 1000);
    this.timer(callId, { at: new Date(due) }).remind(text); // outside the step, so each attempt sets it
    return 'The reminder is set.';
  }

  async #refund(call: CurrentCall, toolCallId: string, dollars: number) {
    let outcome = 'was declined';
    if (await this.#approve(call, `approval:${toolCallId}`, `Refund $${dollars}?`)) {
      try {
        outcome = await call.step(`pay:${toolCallId}`, ({ id }) => pay(dollars, id), { atMostOnce: true });
      } catch (error) {
        if (!(error instanceof StepInterrupted)) throw error;
        log.error(`ask the bank about ${error.stepId}: ${error}`);
        outcome = `may have been paid. Don't repeat it, but ask the bank about ${error.stepId}`;
      }
    }
    return `The refund of $${dollars} ${outcome}.`;
  }

  async #approve(call: CurrentCall, name: string, text: string) {
    const signal = AbortSignal.any([this.signal, this.#stop.signal]);
    const decision: Promise<Choice> = call.step(name, async ({ id }) => {
      const clicked = new Promise<boolean>((resolve) => {
        signal.addEventListener('abort', () => resolve(false));
        this.#questions.set(id, (approved) => {
          resolve(approved);
          return decision;
        });
      });
      await this.stream({ id, text });
      const approved = !signal.aborted && (await clicked);
      this.signal.throwIfAborted(); // The end of an attempt is no decision.
      return { id, approved };
    });
    const { id, approved } = await decision;
    await this.stream({ id, text, approved });
    return approved;
  }

  async #read(model: LanguageModelV3, params: LanguageModelV3CallOptions): ReturnType<Read> {
    const parts: LanguageModelV3StreamPart[] = [];
    let text = '';
    try {
      const abortSignal = AbortSignal.any([this.signal, this.#stop.signal]);
      for await (const part of (await model.doStream({ ...params, abortSignal })).stream) {
        if (part.type === 'error') throw part.error;
        if (part.type !== 'response-metadata') parts.push(part); // JSON can't store its Date.
        if (part.type === 'text-delta') {
          text += part.delta;
          await this.stream(part.delta);
        }
      }
      return parts;
    } catch (error) {
      // The library repeats some failed requests. After a part of the answer, the page would show both answers.
      if (!this.#stop.signal.aborted) throw text ? new Error('the answer has broken off', { cause: error }) : error;
      return [
        { type: 'text-start', id: 'stopped' },
        { type: 'text-delta', id: 'stopped', delta: `${text} [stopped]` },
        { type: 'text-end', id: 'stopped' },
      ];
    }
  }

  #add(entry: Entry) {
    this.history.append(entry);
    for (const line of linesOf(entry)) this.publish(line);
  }
}

export const app = new App();
export const conversations = app.stateful(Conversation, {
  state: {},
  methods: {
    say: { input: z.string(), timeout: '1h' },
    decide: { input: z.object({ id: z.string(), approved: z.boolean() }), shared: true },
    stop: { input: z.string(), shared: true },
    show: { input: z.int().nonnegative().nullish(), shared: true },
    remind: { input: Reminder },
  },
});
