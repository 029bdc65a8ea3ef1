// Converts the stream of a call of `chat` into chunks for useChat. The answer appears once, even after several attempts.
import { LimpetError } from './limpet.mjs';

/** @typedef {import('ai').UIMessage} UIMessage */
/** @typedef {import('ai').UIMessageChunk} UIMessageChunk */
/** @typedef {{text: string, toolCallIds: Set<string>}} Step */

/** These chunks end an answer. They are held back until the call has completed, because the attempt can still be lost. */
const endTypes = ['finish', 'abort', 'error'];

/**
 * Answer follows one call. useChat can discard only the last step, where a step is one request to the
 * model with its tools. That is enough: the worker has stored the earlier steps, so a later attempt repeats them, and
 * they are skipped.
 */
export class Answer {
  /** @type {number | undefined} The position of the turn in the history. */
  position;
  /** @type {string | undefined} The ID of the turn's user message. */
  questionId;
  /** @type {string | undefined} The error in the call's result. */
  error;
  /** @type {Map<string, 'approval' | 'output'>} The tool calls that have no outcome yet, with the reply that they need. */
  openTools = new Map();
  #isReplay;
  #show;
  #earlier;
  #hasStarted = false;
  /** @type {Step[]} */
  #shownSteps = [];
  /** The number of data parts, sources and files that approved tools have shown before the first step. */
  #shownEarlyParts = 0;
  #attempt = newAttempt();

  /**
   * @param {object} options
   * @param {boolean} [options.isReplay] Whether useChat discards the earlier parts of the message, and needs them again.
   * @param {boolean} [options.isFollowed] Whether another tab has started the call. Only that tab runs the page's tools.
   * @param {UIMessage | undefined} [options.earlier] The message that the call continues, such as after an approval.
   * @param {(chunk: UIMessageChunk) => void} show
   */
  constructor({ isReplay = false, isFollowed = false, earlier }, show) {
    this.#isReplay = isReplay;
    this.#earlier = earlier;
    this.#show = (/** @type {UIMessageChunk} */ chunk) => {
      if (!isFollowed || chunk.type !== 'tool-input-available' || chunk.providerExecuted) return show(chunk);
      for (const replacement of inputAsText(chunk)) show(replacement);
    };
  }

  /** Whether the latest attempt's whole stream has arrived. */
  get isWhole() {
    return !this.#attempt.hasGap && this.#attempt.end.length > 0;
  }

  /** @param {import('./limpet.mjs').Chunk} chunk */
  add({ restart, missing, dropped, text, value }) {
    if (restart) this.#restart();
    const attempt = this.#attempt;
    attempt.hasGap ||= Boolean(missing || dropped);
    if (attempt.hasGap || (text === '' && value === undefined)) return;
    if (value?.type === 'turn') {
      this.position = value.position;
      this.questionId = questionIdIn(value.messages);
      this.#earlier = answerIn(value.messages);
    } else if (typeof value?.type === 'string') {
      this.#pass(value);
    } else if (text && attempt.textId !== undefined) {
      this.#pass({ type: 'text-delta', id: attempt.textId, delta: text });
    } else {
      console.warn(
        "limpet: useChat can't show a value that the method has streamed outside its answer:",
        value ?? text,
      );
    }
  }

  /**
   * Takes the rest of the answer from its stored turn, after streamed text was lost.
   * @param {{position: number, messages: UIMessage[]} | undefined} turn
   */
  completeFrom(turn) {
    if (!turn) throw outdated();
    this.position = turn.position;
    this.questionId = questionIdIn(turn.messages);
    const message = answerIn(turn.messages);
    /** @type {UIMessageChunk} */
    const end = this.error === undefined ? { type: 'finish' } : { type: 'error', errorText: this.error };
    if (!message) {
      this.#attempt.end = end.type === 'error' ? [end] : [];
      return;
    }
    const known = this.#earlier?.parts.length ?? 0;
    this.#restart();
    this.#pass({ type: 'start', messageId: message.id, messageMetadata: message.metadata });
    const outcomes = message.parts.slice(0, known).flatMap(chunksOf).filter(isOutcome);
    for (const chunk of [...outcomes, ...message.parts.slice(known).flatMap(chunksOf)]) this.#pass(chunk);
    this.#pass(end);
  }

  /** Ends the answer after its call has completed. It throws if the page shows a step that the stored answer lacks. */
  end() {
    const { steps, end } = this.#attempt;
    const isContradicted = this.#shownSteps.some((shown, index) => !isSameStep(shown, steps[index] ?? newStep()));
    if (isContradicted) throw outdated();
    for (const chunk of end) this.#show(chunk);
  }

  #restart() {
    this.#attempt = newAttempt();
    this.openTools.clear();
    // Without a step of this call, useChat would remove the last step of the earlier call.
    if (this.#shownSteps.length === 0) return;
    this.#shownSteps[this.#shownSteps.length - 1] = newStep();
    this.#show({ type: 'reset-step' });
  }

  /** @param {UIMessageChunk} chunk */
  #pass(chunk) {
    const attempt = this.#attempt;
    this.#record(chunk);
    const step = attempt.steps.length;
    if (endTypes.includes(chunk.type)) {
      attempt.end.push(chunk);
    } else if (chunk.type === 'start') {
      if (this.#hasStarted) return;
      this.#hasStarted = true;
      this.#show(chunk);
      if (this.#isReplay) for (const earlier of this.#earlier?.parts.flatMap(chunksOf) ?? []) this.#show(earlier);
    } else if (step === 0 && !chunk.type.startsWith('tool-')) {
      // reset-step can't remove these parts, and a repeated chunk would add another part.
      if (++attempt.earlyParts <= this.#shownEarlyParts) return;
      this.#shownEarlyParts++;
      this.#show(chunk);
    } else if (step < this.#shownSteps.length) {
      // A tool without a step runs again, and can have another result. useChat fails at the result of an unknown call.
      if (!isOutcome(chunk)) return;
      if (step === 0 || this.#shownSteps[step - 1]?.toolCallIds.has(chunk.toolCallId)) this.#show(chunk);
    } else {
      const isBegun = chunk.type === 'start-step' && step === this.#shownSteps.length;
      if (step > 0) this.#shownSteps[step - 1] = attempt.steps[step - 1] ?? newStep();
      if (!isBegun) this.#show(chunk);
    }
  }

  /** @param {UIMessageChunk} chunk */
  #record(chunk) {
    const attempt = this.#attempt;
    if (chunk.type === 'start-step') attempt.steps.push(newStep());
    else if (chunk.type === 'text-start') attempt.textId = chunk.id;
    else if (chunk.type === 'text-end' && chunk.id === attempt.textId) attempt.textId = undefined;
    else if (isOutcome(chunk)) this.openTools.delete(chunk.toolCallId);
    else if (chunk.type === 'tool-input-available') this.openTools.set(chunk.toolCallId, 'output');
    else if (chunk.type === 'tool-approval-request' && !chunk.isAutomatic)
      this.openTools.set(chunk.toolCallId, 'approval');
    const step = attempt.steps.at(-1);
    if (!step) return;
    if (chunk.type === 'reset-step') Object.assign(step, newStep());
    else if (chunk.type === 'text-delta') step.text += chunk.delta;
    else if ('toolName' in chunk) step.toolCallIds.add(chunk.toolCallId);
  }
}

/** @returns {Step} */
function newStep() {
  return { text: '', toolCallIds: new Set() };
}

/**
 * @param {Step} first
 * @param {Step} second
 */
function isSameStep(first, second) {
  return first.text === second.text && [...first.toolCallIds].join('\0') === [...second.toolCallIds].join('\0');
}

function newAttempt() {
  return {
    /** @type {Step[]} */
    steps: [],
    earlyParts: 0,
    /** @type {string | undefined} The text part to which plain text belongs. */
    textId: undefined,
    /** @type {UIMessageChunk[]} */
    end: [],
    hasGap: false,
  };
}

function outdated() {
  return new LimpetError('limpet.outdated', 'the stored answer differs from the shown answer; reload the page');
}

/** @param {UIMessage[]} messages */
function answerIn(messages) {
  return messages.find(({ role }) => role === 'assistant');
}

/** @param {UIMessage[]} messages */
export function questionIdIn(messages) {
  return messages.find(({ role }) => role === 'user')?.id;
}

/**
 * Returns chunks that show a tool's input. Unlike tool-input-available, they don't make useChat call onToolCall.
 * @param {Extract<UIMessageChunk, {type: 'tool-input-available'}>} chunk
 * @returns {UIMessageChunk[]}
 */
function inputAsText({ input, ...call }) {
  return [
    { ...call, type: 'tool-input-start' },
    { type: 'tool-input-delta', toolCallId: call.toolCallId, inputTextDelta: JSON.stringify(input) ?? '' },
  ];
}

/**
 * @param {UIMessageChunk} chunk
 * @returns {chunk is Extract<UIMessageChunk, {type: `tool-output-${string}`}>}
 */
function isOutcome(chunk) {
  return chunk.type.startsWith('tool-output-');
}

/**
 * Returns the chunks from which useChat builds a part.
 * @param {UIMessage['parts'][number]} part
 * @returns {UIMessageChunk[]}
 */
function chunksOf(part) {
  if ('toolCallId' in part) return chunksOfTool(part);
  if (part.type === 'step-start') return [{ type: 'start-step' }];
  if (part.type !== 'text' && part.type !== 'reasoning') return [/** @type {UIMessageChunk} */ (part)];
  const { type, text, state: _, ...details } = part;
  const id = 'id' in part && part.id ? part.id : 'stored';
  return /** @type {UIMessageChunk[]} */ ([
    { type: `${type}-start`, id },
    { type: `${type}-delta`, id, delta: text },
    { ...details, type: `${type}-end`, id },
  ]);
}

/**
 * @param {import('ai').ToolUIPart | import('ai').DynamicToolUIPart} part
 * @returns {UIMessageChunk[]}
 */
function chunksOfTool(part) {
  const { toolCallId, input, state, approval, title, toolMetadata, providerExecuted } = part;
  const dynamic = part.type === 'dynamic-tool';
  const toolName = dynamic ? part.toolName : part.type.slice('tool-'.length);
  const call = /** @type {Parameters<typeof inputAsText>[0]} */ ({
    type: 'tool-input-available',
    toolCallId,
    toolName,
    input,
    dynamic,
    title,
    toolMetadata,
    providerExecuted,
  });
  /** @type {object[]} */
  const chunks = state === 'input-available' ? [call] : inputAsText(call);
  if (approval) {
    const { id: approvalId, approved, reason, requestReason, descriptor, isAutomatic } = approval;
    const details = { reason: requestReason, approvalDescriptor: descriptor, isAutomatic };
    chunks.push({ type: 'tool-approval-request', toolCallId, approvalId, ...details });
    if (approved !== undefined) chunks.push({ type: 'tool-approval-response', approvalId, approved, reason });
  }
  if (state === 'output-available') chunks.push({ type: 'tool-output-available', toolCallId, output: part.output });
  if (state === 'output-error') chunks.push({ type: 'tool-output-error', toolCallId, errorText: part.errorText });
  if (state === 'output-denied') chunks.push({ type: 'tool-output-denied', toolCallId });
  return /** @type {UIMessageChunk[]} */ (chunks);
}
