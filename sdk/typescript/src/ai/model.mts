import { gateway, type LanguageModel, type ModelMessage, wrapLanguageModel } from 'ai';
import { show } from '../base/options.js';
import { isError, messageOf } from '../errors.js';
import { Channel, streamOf } from './channel.mjs';
import { decodeError, encodeError } from './error-copies.mjs';
import { follow, isTimeout, type Run } from './owner.mjs';
import { pack, unpack } from './packing.mjs';
import { checkOrder, checkQuestion, hashQuestion } from './questions.mjs';
import { answerTooLarge, ResponseSize } from './room.mjs';

// Each request to a model is one step. A request that fails has no result, so a retry of the AI SDK takes its place.
// An error that no such retry follows has ended the run. It isn't kept, so that a retry of the call asks the model again.
const requestOptions = { retry: true, independent: true };

type Model = ReturnType<typeof wrapLanguageModel>;
type Params = Parameters<Model['doStream']>[0];
type Generated = Awaited<ReturnType<Model['doGenerate']>>;
type Streamed = Awaited<ReturnType<Model['doStream']>>;
type Part = Streamed['stream'] extends ReadableStream<infer P> ? P : never;
type Delta = Extract<Part, { delta: string }>;

/** The end of a stopped answer. With 'interrupted', the AI SDK runs no tool, and useChat sends nothing by itself. */
export const stoppedReason = { unified: 'interrupted', raw: 'stopped' } as const;

const stoppedEnd = {
  finishReason: stoppedReason,
  usage: {
    inputTokens: { total: undefined, noCache: undefined, cacheRead: undefined, cacheWrite: undefined },
    outputTokens: { total: undefined, text: undefined, reasoning: undefined },
  },
};

/** resolveModel finds the model for a name as the AI SDK does, and adapts the models of older providers. */
export function resolveModel(model: LanguageModel): Model {
  const found =
    typeof model === 'string' ? (globalThis.AI_SDK_DEFAULT_PROVIDER ?? gateway).languageModel(model) : model;
  return wrapLanguageModel({ model: found, middleware: [] });
}

/** wrapModel returns a model whose requests are steps of the run that findRun returns. Without a run, it takes no steps. */
export function wrapModel(model: LanguageModel, findRun: () => Run | undefined): Model {
  const inner = resolveModel(model);
  return wrapLanguageModel({
    model: inner,
    middleware: {
      async wrapGenerate({ params }) {
        const run = findRun();
        return run ? run.track(new ModelRequest(run, inner, params).generate()) : inner.doGenerate(params);
      },
      async wrapStream({ params }) {
        let run: Run | undefined;
        try {
          run = findRun();
        } catch (error) {
          return failingStream(error);
        }
        return run ? new ModelRequest(run, inner, params).stream() : inner.doStream(params);
      },
    },
  });
}

/** failingStream makes the reader of streamText throw. If the request itself threw, streamText would swallow the error. */
function failingStream(error: unknown): Streamed {
  return { stream: streamOf<Part>({ next: () => Promise.reject(error) }) };
}

/**
 * ModelFailure has the members of the plain Error that a request's step throws. Limpet stores such an error if the method
 * goes on to a fallback, and forgets it if the method fails.
 */
interface ModelFailure {
  readonly modelError: string;
  /** True if the provider has sent the error as a part of its stream. */
  readonly isPart: boolean;
}

/** Item is the stored form of a part. A string continues the latest delta, and 0 stands for a part that isn't stored. */
type Item = string | 0 | Part | { type: 'opened'; question: string } | { type: 'stopped' } | { type: 'too-large' };

/** Answer is the stored result of doGenerate. */
type Answer = { question: string } & ({ result: Generated } | { stopped: 'run' | 'library' });

const stop = Symbol('stop');

class ModelRequest {
  readonly #abort = new AbortController();
  /** Ends the current wait for the provider. */
  #interrupt: (reason: unknown) => void = () => {};
  #isStopped = false;
  readonly #question: string;
  readonly #callIds = new Set<string>();
  /** The stack of the model's own error, if the request has failed in this attempt. */
  #stack: string | undefined;

  constructor(
    private readonly run: Run,
    private readonly model: Model,
    private readonly params: Params,
  ) {
    run.outcomes.clear();
    run.awaitsRetry = false;
    run.question ??= hashQuestion(params.prompt as ModelMessage[]);
    this.#question = run.question;
  }

  async generate(): Promise<Generated> {
    const { owner, failure } = this.run;
    const stoppedResult = { content: [], warnings: [], ...stoppedEnd };
    if (failure) throw failure.error;
    if (this.run.ended.aborted) return stoppedResult;
    await checkOrder(this.run);
    let live: Generated | undefined;
    const ask = async (): Promise<Answer> => {
      const unfollow = this.#followSignals();
      try {
        live = await this.#wait(() => this.model.doGenerate({ ...this.params, abortSignal: this.#abort.signal }));
        for (const part of live.content) this.#checkCallId(part);
        // The bodies repeat the prompt and the answer, and headers can have cookies.
        const { request: _, response: { body: _body, headers: _headers, ...response } = {}, ...rest } = live;
        return { question: this.#question, result: { ...rest, response } };
      } catch (error) {
        if (error !== stop) throw this.#toStepError(error, false);
        return { question: this.#question, stopped: this.params.abortSignal?.aborted ? 'library' : 'run' };
      } finally {
        unfollow();
      }
    };
    const stored = await owner.call
      .step(this.run.nameStep('model'), async () => pack(await ask()), requestOptions)
      .catch((error: unknown) => {
        throw isModelFailure(error) ? this.#errorOf(error) : error;
      });
    const answer = unpack<Answer>(stored);
    checkQuestion(this.run, answer.question);
    this.run.responses++;
    if ('result' in answer) {
      const response = { ...live?.response, ...answer.result.response };
      return { ...answer.result, ...(live?.request && { request: live.request }), response };
    }
    if (answer.stopped === 'run') return stoppedResult;
    throw this.params.abortSignal?.reason ?? new DOMException('This operation was aborted', 'AbortError');
  }

  stream(): Promise<Streamed> {
    const { failure } = this.run;
    if (failure) return Promise.resolve(failingStream(failure.error));
    if (this.run.ended.aborted) {
      return Promise.resolve({ stream: streamOf<Part>([{ type: 'finish' as const, ...stoppedEnd }].values()) });
    }
    return new Promise((resolve, reject) => {
      const parts = new Channel<Part>();
      const live: Live = { parts: [] };
      let isOpen = false;
      const open = () => {
        isOpen = true;
        resolve({ ...live.metadata, stream });
      };
      const reading = this.#readStep(live, open, parts).catch((error: unknown) => {
        if (!isModelFailure(error)) {
          open();
          throw error;
        }
        const own = this.#errorOf(error);
        if (!isOpen) return reject(own); // the AI SDK can retry
        if (!error.isPart && !this.run.keepsBrokenAnswer) throw own;
        parts.push({ type: 'error', error: own });
      });
      const stream = streamOf(parts.read(this.run.track(reading)));
    });
  }

  /** readStep passes on the parts of the answer. Parts that make a tool or a page act wait until the answer is stored. */
  async #readStep(live: Live, open: () => void, parts: Channel<Part>): Promise<void> {
    const held: Part[] = [];
    const size = new ResponseSize();
    const heldCalls = new Set<string>();
    const missingEnds = new Map<string, Part>();
    let delta: Delta | undefined;
    let isStopped = false;
    await checkOrder(this.run);
    const { owner, room } = this.run;
    for await (const stored of owner.call.yieldingStep(
      this.run.nameStep('model'),
      () => this.#ask(live),
      requestOptions,
    )) {
      const item = unpack<Item>(stored);
      const part = typeof item === 'string' ? { ...(delta as Delta), delta: item } : item || live.parts.shift();
      if (!part) continue;
      if (room && item) size.add(part);
      if (part.type === 'opened') {
        checkQuestion(this.run, part.question);
        open();
      } else if (part.type === 'stopped') {
        isStopped = true;
      } else if (part.type === 'too-large') {
        isStopped = true;
        this.run.failure ??= { error: answerTooLarge() };
      } else if (part.type === 'tool-call' && !part.providerExecuted) {
        heldCalls.add(part.toolCallId);
        held.push(part);
      } else if (
        part.type === 'finish' ||
        part.type === 'tool-approval-request' ||
        (part.type === 'tool-result' && heldCalls.has(part.toolCallId))
      ) {
        held.push(part);
      } else {
        if ('delta' in part) delta = part;
        const [, kind, edge] = /^(text|reasoning)-(start|end)$/.exec(part.type) ?? [];
        const { id } = part as { id: string };
        if (edge === 'start') missingEnds.set(`${kind} ${id}`, { type: `${kind as 'text'}-end`, id });
        if (edge === 'end') missingEnds.delete(`${kind} ${id}`);
        parts.push(part);
      }
    }
    this.run.responses++;
    room?.take(size.bytes);
    const last = isStopped ? [...missingEnds.values(), { type: 'finish' as const, ...stoppedEnd }] : held;
    for (const part of last) parts.push(part);
  }

  /** ask is the function of a streaming request's step. It yields packed Items. */
  async *#ask(live: Live): AsyncGenerator<unknown> {
    const unfollow = this.#followSignals();
    const opened = { type: 'opened', question: this.#question };
    let reader: ReadableStreamDefaultReader<Part> | undefined;
    let [isPart, latestDelta] = [false, ''];
    const [size, { room }] = [new ResponseSize(), this.run];
    try {
      const { stream, ...metadata } = await this.#wait(() =>
        this.model.doStream({ ...this.params, abortSignal: this.#abort.signal }),
      );
      live.metadata = metadata;
      reader = stream.getReader();
      const read = reader.read.bind(reader);
      yield opened;
      for (let next = await this.#wait(read); !next.done; next = await this.#wait(read)) {
        const part = next.value;
        this.#checkCallId(part);
        if (part.type === 'error') {
          isPart = true;
          throw part.error;
        }
        if (part.type === 'raw' || part.type === 'ping') {
          live.parts.push(part);
          yield 0;
          continue;
        }
        if (room) size.add(part);
        if (room && !room.fits(size.bytes)) {
          yield { type: 'too-large' };
          return this.#abort.abort(answerTooLarge());
        }
        if ('delta' in part) {
          const rest = JSON.stringify({ ...part, delta: undefined });
          yield pack(rest === latestDelta ? part.delta : part);
          latestDelta = rest;
        } else {
          yield pack(part);
        }
      }
      reader = undefined;
    } catch (error) {
      if (error !== stop) throw this.#toStepError(error, isPart);
      if (!reader) yield opened;
      yield { type: 'stopped' };
    } finally {
      unfollow();
      reader?.cancel().catch(() => {});
    }
  }

  #followSignals(): () => void {
    const { owner, stop: userSignal } = this.run;
    const end = (signal: AbortSignal, isStop: boolean) => {
      if (this.#abort.signal.aborted) return;
      this.#isStopped = isStop;
      this.#interrupt(isStop ? stop : signal.reason);
      this.#abort.abort(signal.reason);
    };
    const unfollows = [
      follow([owner.signal], (signal) => end(signal, false)),
      follow([userSignal, this.run.ended], (signal) => end(signal, true)),
      follow([this.params.abortSignal], (signal) => end(signal, !isTimeout(signal))),
    ];
    return () => {
      for (const unfollow of unfollows) unfollow();
    };
  }

  /** wait ends at an abort, even if the provider ignores its signal. Promise.race would keep memory for each token. */
  #wait<T>(begin: () => PromiseLike<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      if (this.#abort.signal.aborted) return reject(this.#isStopped ? stop : this.#abort.signal.reason);
      this.#interrupt = reject;
      begin().then(resolve, reject);
    });
  }

  #toStepError(error: unknown, isPart: boolean): Error {
    this.run.owner.signal.throwIfAborted();
    this.#stack = isError(error) ? error.stack : undefined;
    const failure: ModelFailure = { modelError: encodeError(error), isPart };
    const stepError = Object.assign(new Error(messageOf(error).slice(0, 1000)), failure);
    if (this.#stack) stepError.stack = this.#stack; // for the worker's log
    return stepError;
  }

  #errorOf({ modelError }: ModelFailure): unknown {
    this.run.awaitsRetry = true;
    const error = decodeError(modelError);
    if (this.#stack && isError(error)) error.stack = this.#stack;
    return error;
  }

  /** checkCallId fails the request if two calls have one ID, because results and approvals would be mixed up. */
  #checkCallId(part: Part | Generated['content'][number]): void {
    if (part.type !== 'tool-call' || part.providerExecuted) return;
    if (this.#callIds.has(part.toolCallId)) {
      throw new Error(
        `the model has used the ID ${show(part.toolCallId)} for two tool calls in one answer, so no tool of this answer ` +
          'has run; turn off parallel tool calls in the options of the provider',
      );
    }
    this.#callIds.add(part.toolCallId);
  }
}

/** Live has the data of a request that isn't stored, because it is large or can contain secrets. */
interface Live {
  metadata?: Omit<Streamed, 'stream'>;
  readonly parts: Part[];
}

function isModelFailure(error: unknown): error is ModelFailure {
  return error instanceof Error && 'modelError' in error;
}
