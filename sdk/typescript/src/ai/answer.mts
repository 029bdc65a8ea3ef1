import type { ModelMessage, StreamTextResult, TextStreamPart, ToolSet, UIMessage, UIMessageChunk } from 'ai';
import * as ai from 'ai';
import aiPackage from 'ai/package.json' with { type: 'json' };
import { requireVersion } from '../base/versions.js';
import { AppError, reasonOf } from '../errors.js';
import { streamOf } from './channel.mjs';
import { mendResponses } from './cut-off.mjs';
import { type AgentSettings, bindSettings } from './durable.mjs';
import { stoppedReason } from './model.mjs';
import {
  awaitsApproval,
  findOpenCalls,
  notRunText,
  type OpenCall,
  removeCalls,
  resultFor,
  unknownOutcomeText,
} from './open-calls.mjs';
import type { Run } from './owner.mjs';
import { asJson } from './packing.mjs';
import { toModelOutput } from './tool-results.mjs';
import { findToolPart, showError, showFailure, type Turn, toolPartsOf } from './turn.mjs';

// A named import of a newer function would fail before this check, with a SyntaxError that doesn't name the cause.
requireVersion('ai', aiPackage.version);

/** Ending is the outcome of an answer. After an error, the turn has the finished steps and tool results. */
export interface Ending {
  readonly turn: Turn;
  readonly result: StreamTextResult<ToolSet, never, never> | undefined;
  readonly failure: { error: unknown } | undefined;
  /** The last chunk of an answer without an error. It isn't sent yet, because the turn must be stored first. */
  readonly finish: UIMessageChunk;
}

/** Answer runs an agent for one turn. It collects the messages for the model, and the chunks for a page. */
export class Answer {
  /** The chunks so far, with adjacent deltas joined. */
  readonly #chunks: UIMessageChunk[] = [];
  /** The messages of the finished steps, and of the approved tools before the first step. */
  #messages: ModelMessage[] = [];
  readonly #missingEnds = new Map<string, UIMessageChunk>();
  readonly #invalidCalls = new Set<string>();
  #isInStep = false;
  /** The steps that have begun, minus the steps for which the AI SDK has made messages. */
  #stepsWithoutMessages = 0;
  #finish: UIMessageChunk = { type: 'finish' };
  #failure: { error: unknown } | undefined;

  constructor(
    private readonly run: Run,
    private readonly settings: AgentSettings,
    private readonly turn: Turn,
    private readonly send: (chunk: UIMessageChunk) => void,
  ) {
    run.keepsBrokenAnswer = true;
  }

  /** generate throws only the end of the attempt. `earlier` has the messages before the turn. */
  async generate(earlier: ModelMessage[]): Promise<Ending> {
    const { owner } = this.run;
    let result: Ending['result'];
    this.#emit({ type: 'start', messageId: this.turn.answer.id });
    try {
      await this.#noteProviderTools();
      result = this.#begin([...earlier, ...mendResponses(this.turn.messages, false)]);
      for await (const part of result.stream) this.#handle(part);
    } catch (error) {
      this.#failure ??= { error };
    }
    // After a timeout or an error, the AI SDK no longer waits for running tools.
    await this.run.end();
    owner.signal.throwIfAborted();
    const turn = await this.#close();
    const failure = this.run.failure ?? this.#failure;
    const isStopped = this.#finish.type === 'finish' && this.#finish.finishReason === stoppedReason.unified;
    const isCutOff = !!failure || isStopped;
    const isUnanswered = isCutOff && turn.messages.at(-1)?.role !== 'assistant';
    const error = failure && showFailure(failure.error);
    return { turn: { ...turn, isUnanswered, isCutOff, error }, result, failure, finish: this.#finish };
  }

  /** noteProviderTools records the approved tools that the provider runs, which happens during the first request. */
  async #noteProviderTools(): Promise<void> {
    for (const { call, approvalId, approved } of findOpenCalls(this.turn.messages)) {
      if (!call.providerExecuted || !approvalId || !approved) continue;
      const { toolCallId, toolName } = call;
      await this.run.note?.begin({ key: approvalId, toolCallId, toolName, isStored: true, once: [] });
    }
  }

  #begin(messages: ModelMessage[]): NonNullable<Ending['result']> {
    type Options = Parameters<typeof ai.streamText<ToolSet>>[0];
    // Signatures protect a history that the page keeps, and would cover the random IDs that renumber replaces.
    const { experimental_toolApprovalSecret: _, ...bound } = bindSettings(this.settings, this.run) as Options;
    const options = {
      onError() {},
      ...bound,
      prompt: undefined,
      messages,
      prepareStep: (step) => {
        this.#messages = [...step.responseMessages];
        return bound.prepareStep?.(step);
      },
      onStepEnd: (step) => {
        this.#stepsWithoutMessages--;
        this.#messages.push(...step.response.messages);
        return (bound.onStepEnd ?? bound.onStepFinish)?.(step);
      },
      experimental_transform: [bound.experimental_transform ?? [], this.#renumber()].flat(),
    } as Options;
    return ai.streamText(options) as never;
  }

  /** renumber returns a transform that replaces the AI SDK's random IDs with IDs that are the same in each attempt. */
  #renumber(): ai.StreamTextTransform<ToolSet> {
    const ids = new Map<string, string>();
    const prefix = `${this.run.owner.call.id}-approval-${this.run.number}`;
    let count = 0;
    const replace = (part: TextStreamPart<ToolSet>): TextStreamPart<ToolSet> => {
      if (part.type === 'tool-approval-request' && !part.toolCall.providerExecuted) {
        ids.set(part.approvalId, `${prefix}-${++count}`);
      }
      if ('approvalId' in part) return { ...part, approvalId: ids.get(part.approvalId) ?? part.approvalId };
      const [, kind, edge] = /^(text|reasoning)-(start|delta|end)$/.exec(part.type) ?? [];
      if (!kind || !('id' in part)) return part;
      if (edge === 'start') ids.set(`${kind} ${part.id}`, String(++count));
      return { ...part, id: ids.get(`${kind} ${part.id}`) ?? part.id };
    };
    return () => new TransformStream({ transform: (part, controller) => controller.enqueue(replace(part)) });
  }

  #handle(part: TextStreamPart<ToolSet>): void {
    if (part.type === 'start') return;
    if (part.type === 'start-step') this.#stepsWithoutMessages++;
    if (part.type === 'error' || part.type === 'abort') {
      const error = part.type === 'error' ? part.error : new DOMException(part.reason, 'TimeoutError');
      this.#failure ??= { error };
      return;
    }
    if (part.type === 'tool-call' && part.invalid) this.#invalidCalls.add(part.toolCallId);
    if (part.type === 'tool-error' && !part.providerExecuted) {
      if (this.#invalidCalls.delete(part.toolCallId)) return; // the chunk of the call has the error
      if (!(part.error instanceof AppError) && part.error !== this.run.failure?.error) {
        this.run.owner.scope.warn(`the tool ${part.toolName} has failed: ${reasonOf(part.error)}`);
      }
    }
    const chunk = ai.toUIMessageChunk(part, {
      tools: this.settings.tools ?? {},
      sendSources: true,
      onError: (error) => (error === this.run.failure?.error ? unknownOutcomeText : showError(error)),
    });
    if (chunk?.type === 'finish') this.#finish = chunk;
    else if (chunk) this.#emit(chunk);
  }

  #emit(given: UIMessageChunk): void {
    const chunk = given.type === 'text-delta' && !given.providerMetadata ? given : asJson(given);
    this.run.owner.signal.throwIfAborted();
    this.send(chunk);
    if (chunk.type === 'start-step' || chunk.type === 'finish-step') this.#isInStep = chunk.type === 'start-step';
    if (chunk.type === 'text-start') this.#missingEnds.set(chunk.id, { type: 'text-end', id: chunk.id });
    if (chunk.type === 'reasoning-start') this.#missingEnds.set(chunk.id, { type: 'reasoning-end', id: chunk.id });
    if (chunk.type === 'text-end' || chunk.type === 'reasoning-end') this.#missingEnds.delete(chunk.id);
    const joined = join(this.#chunks.at(-1), chunk);
    if (joined) this.#chunks.pop();
    this.#chunks.push(joined ?? chunk);
  }

  /** close adds a result to each tool call, unless the call waits for the user, and returns the turn. */
  async #close(): Promise<Turn> {
    for (const end of [...this.#missingEnds.values()]) this.#emit(end);
    const { parts } = await this.#show();
    let messages = [...this.turn.messages, ...this.#messages];
    if (this.#stepsWithoutMessages > 0) messages.push(...(await messagesOfUnfinishedStep(parts)));
    const open = findOpenCalls(messages);
    const waiting = open.filter((call) => this.#waitsForUser(call));
    const ended = open.filter((call) => !waiting.includes(call));
    const results = await Promise.all(
      ended.filter(({ call }) => !call.providerExecuted).map((call) => this.#end(call)),
    );
    if (results.length > 0) messages.push({ role: 'tool', content: results });
    // A provider can deliver the result of its own tool after the user's answer.
    const pending = waiting.length > 0 ? open : [];
    const lost = ended.filter((one) => one.call.providerExecuted && !one.approvalId && !pending.includes(one));
    messages = removeCalls(
      messages,
      lost.map(({ call }) => call),
    );

    const { parts: shown } = await this.#show();
    for (const { toolCallId, state } of toolPartsOf(shown)) {
      if (state !== 'input-streaming' && state !== 'input-available') continue;
      if (pending.some(({ call }) => call.toolCallId === toolCallId)) continue;
      this.#emit({ type: 'tool-output-error', toolCallId, errorText: notRunText });
    }
    if (this.#isInStep) this.#emit({ type: 'finish-step' });
    return { ...this.turn, messages, answer: await this.#show() };
  }

  #waitsForUser(open: OpenCall): boolean {
    return awaitsApproval(open) || (open.approved !== false && runsInPage(this.settings, open));
  }

  /** end returns the result of a call for which the AI SDK has no message, and sends it to the page. */
  async #end({ call, approved }: OpenCall): Promise<ai.ToolResultPart> {
    const { toolCallId, toolName, input } = call;
    if (approved === false) {
      this.#emit({ type: 'tool-output-denied', toolCallId });
      return resultFor(call, { type: 'execution-denied' });
    }
    const outcome = this.run.outcomes.get(toolCallId);
    if (outcome && 'output' in outcome) {
      try {
        const output = await toModelOutput(this.settings.tools?.[toolName], toolCallId, input, outcome.output);
        this.#emit({ type: 'tool-output-available', toolCallId, output: outcome.output ?? null });
        return resultFor(call, output);
      } catch (error) {
        this.#failure ??= { error };
      }
    }
    const isError = outcome && 'error' in outcome;
    const text = outcome || this.run.failure ? unknownOutcomeText : notRunText;
    const part = findToolPart((await this.#show()).parts, toolCallId);
    if (part && (!part.state.startsWith('output-') || part.preliminary)) {
      this.#emit({ type: 'tool-output-error', toolCallId, errorText: isError ? showError(outcome.error) : text });
    }
    return resultFor(call, { type: 'error-text', value: isError ? reasonOf(outcome.error) : text });
  }

  /** show builds the answer with the code that useChat uses. */
  async #show(): Promise<UIMessage> {
    let message = structuredClone(this.turn.answer);
    for await (message of ai.readUIMessageStream({ message, stream: streamOf(this.#chunks.values()) }));
    return asJson(message);
  }
}

/** runsInPage reports whether only the page can provide the result of a call. */
export function runsInPage({ tools = {} }: AgentSettings, { call }: OpenCall): boolean {
  return !call.providerExecuted && Object.hasOwn(tools, call.toolName) && !tools[call.toolName]?.execute;
}

/** join returns one chunk for two deltas of the same part, because readUIMessageStream copies the message for each chunk. */
function join(first: UIMessageChunk | undefined, second: UIMessageChunk): UIMessageChunk | undefined {
  if (first?.type === 'tool-input-delta' && second.type === first.type && second.toolCallId === first.toolCallId) {
    return { ...first, inputTextDelta: first.inputTextDelta + second.inputTextDelta };
  }
  if (first && 'delta' in first && 'delta' in second && second.type === first.type && second.id === first.id) {
    return { ...first, ...second, delta: first.delta + second.delta };
  }
  return undefined;
}

/** messagesOfUnfinishedStep returns the model's part of the last step, for which the AI SDK has made no messages. */
async function messagesOfUnfinishedStep(parts: UIMessage['parts']): Promise<ModelMessage[]> {
  const step = parts.slice(parts.map(({ type }) => type).lastIndexOf('step-start'));
  const messages = await ai.convertToModelMessages([
    { role: 'assistant', parts: step.filter((part) => part.type !== 'text' || part.text) },
  ]);
  return messages.flatMap((message): ModelMessage[] => {
    if (message.role !== 'tool') return [message];
    const content = message.content.filter(({ type }) => type === 'tool-approval-response');
    return content.length > 0 ? [{ role: 'tool', content }] : [];
  });
}
