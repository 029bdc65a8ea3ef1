// Turns the text of a call of `chat`, with all its attempts, into chunks with which useChat shows one answer once.
import { LimpetError } from './limpet.mjs';

/** @typedef {import('ai').UIMessage} UIMessage */
/** @typedef {import('ai').UIMessageChunk} UIMessageChunk */

/** useChat takes these chunks for the end of the answer. They are true only when the call has completed. */
const endTypes = ['finish', 'abort', 'error'];

/**
 * Answer follows one call. useChat can take back only the step that it shows last, where a step is one request to the
 * model with its tools. That is enough: the worker has stored the earlier steps, so a later attempt repeats them, and
 * they are skipped.
 */
export class Answer {
  /** @type {number | undefined} The position of the turn in the history. */
  position;
  /** @type {Set<string>} The tool calls that have no outcome yet. */
  openTools = new Set();
  #isReplay;
  #show;
  /** @type {UIMessage | undefined} The answer's message before this call, if the call continues it after an approval. */
  #earlier;
  #hasStarted = false;
  /** @type {string[]} The text and the tool calls of each step that the page shows. */
  #shownSteps = [];
  #attempt = newAttempt();

  /**
   * @param {boolean} isReplay Whether useChat discards the earlier parts of the message, so that it needs them again.
   * @param {(chunk: UIMessageChunk) => void} show
   */
  constructor(isReplay, show) {
    this.#isReplay = isReplay;
    this.#show = show;
  }

  /** Whether the latest attempt's text has arrived to its end, without a gap. */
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
      this.#earlier = answerIn(value.messages);
    } else if (typeof value?.type === 'string') {
      this.#pass(value);
    } else if (text && attempt.textId !== undefined) {
      this.#pass({ type: 'text-delta', id: attempt.textId, delta: text });
    } else {
      console.warn("limpet: useChat can't show this, which the method has streamed beside its answer:", value ?? text);
    }
  }

  /**
   * Takes the rest of the answer from its stored turn, after streamed text was lost.
   * @param {UIMessage[] | undefined} messages
   */
  completeFrom(messages) {
    if (!messages || this.position === undefined) throw outdated();
    const message = answerIn(messages);
    if (!message) return;
    const known = this.#earlier?.parts.length ?? 0;
    this.#restart();
    this.#pass({ type: 'start', messageId: message.id, messageMetadata: message.metadata });
    const outcomes = message.parts.slice(0, known).flatMap(chunksOf).filter(isOutcome);
    for (const chunk of [...outcomes, ...message.parts.slice(known).flatMap(chunksOf)]) this.#pass(chunk);
    this.#pass({ type: 'finish' });
  }

  /** Ends the answer after its call has completed. It throws if the page shows a step that the stored answer lacks. */
  end() {
    const { steps, end } = this.#attempt;
    const isContradicted = this.#shownSteps.some((shown, index) => shown !== (steps[index] ?? ''));
    if (isContradicted) throw outdated();
    for (const chunk of end) this.#show(chunk);
  }

  #restart() {
    this.#attempt = newAttempt();
    this.openTools.clear();
    // Without a step of this call, useChat would remove the last step of the earlier call.
    if (this.#shownSteps.length === 0) return;
    this.#shownSteps[this.#shownSteps.length - 1] = '';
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
    } else if (step < this.#shownSteps.length) {
      // A tool that is no step runs again, and can have another result. Its ID is unknown if the steps differ.
      const isShown = step === 0 || this.#shownSteps[step - 1]?.startsWith(attempt.steps[step - 1] ?? '');
      if (isOutcome(chunk) && isShown) this.#show(chunk);
    } else {
      const isBegun = chunk.type === 'start-step' && step === this.#shownSteps.length;
      if (step > 0) this.#shownSteps[step - 1] = attempt.steps[step - 1] ?? '';
      if (!isBegun) this.#show(chunk);
    }
  }

  /** @param {UIMessageChunk} chunk */
  #record(chunk) {
    const attempt = this.#attempt;
    const last = attempt.steps.length - 1;
    if (chunk.type === 'start-step') attempt.steps.push('');
    else if (chunk.type === 'text-start') attempt.textId = chunk.id;
    else if (chunk.type === 'text-end' && chunk.id === attempt.textId) attempt.textId = undefined;
    else if (isOutcome(chunk)) this.openTools.delete(chunk.toolCallId);
    else if (chunk.type === 'tool-input-available') this.openTools.add(chunk.toolCallId);
    if (last < 0) return;
    if (chunk.type === 'reset-step') attempt.steps[last] = '';
    else if (chunk.type === 'text-delta') attempt.steps[last] += chunk.delta;
    else if (chunk.type === 'tool-input-start' || chunk.type === 'tool-input-available') {
      const mark = `\0${chunk.toolCallId}\0`;
      if (!attempt.steps[last]?.includes(mark)) attempt.steps[last] += mark;
    }
  }
}

function newAttempt() {
  return {
    /** @type {string[]} The text and the tool calls of each step. */
    steps: [],
    /** @type {string | undefined} The text part to which plain text belongs. */
    textId: undefined,
    /** @type {UIMessageChunk[]} */
    end: [],
    hasGap: false,
  };
}

function outdated() {
  return new LimpetError('limpet.outdated', 'the stored answer differs from the one that is shown; reload the page');
}

/** @param {UIMessage[]} messages */
function answerIn(messages) {
  return messages.find(({ role }) => role === 'assistant');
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
  const call = { toolCallId, toolName, dynamic, title, toolMetadata, providerExecuted };
  // tool-input-available makes the page run its own tools, so a tool that has been answered gets its input as text.
  const chunks = /** @type {object[]} */ (
    state === 'input-available'
      ? [{ type: 'tool-input-available', ...call, input }]
      : [
          { type: 'tool-input-start', ...call },
          { type: 'tool-input-delta', toolCallId, inputTextDelta: JSON.stringify(input) ?? '' },
        ]
  );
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
