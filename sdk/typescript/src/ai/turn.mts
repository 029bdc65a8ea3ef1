import type { FilePart, ImagePart, ModelMessage, ToolResultPart, UIMessage } from 'ai';
import { isObject, show } from '../base/options.js';
import { AppError, reasonOf, StateError } from '../errors.js';
import { decline, declinedText, notRunText, unknownOutcomeText } from './open-calls.mjs';
import type { Owner } from './owner.mjs';
import { asJson, pack, unpack } from './packing.mjs';
import { resultTooLargeText } from './room.mjs';

/** Turn is one item of a History: a prompt, and the agent's answers and tool results. */
export interface Turn {
  /** The run ID of the call that has last written the turn. */
  call: string;
  /** The ID and the metadata of the user's message in a page. */
  user: { id: string; metadata?: unknown };
  /** The messages for the model. Values that JSON doesn't have, such as a Date, are stored as objects with the key `$ai`. */
  messages: ModelMessage[];
  /** The answer for a page. It is separate, because the model gets the tools' results after toModelOutput. */
  answer: UIMessage;
  /** The names of the at-most-once tools that have begun in this turn. */
  atMostOnce: string[];
  /** True if an error or a stop came before the model answered the last messages. */
  isUnanswered?: boolean | undefined;
  /** True if an error or a stop has ended the model's last response. It is missing if that is unknown. */
  isCutOff?: boolean | undefined;
  /** The text for the user, if the answer has failed or was interrupted. */
  error?: string | undefined;
}

type UIPart = UIMessage['parts'][number];

/** ToolPart is the UI part of a tool call in any state. */
export interface ToolPart {
  toolCallId: string;
  state: string;
  preliminary?: boolean;
  approval?: { id: string };
}

/** newTurn returns an empty turn, whose IDs are the same in each attempt. */
export function newTurn(owner: Owner): Turn {
  const answer: UIMessage = { id: `${owner.call.id}-${++owner.turns}`, role: 'assistant', parts: [] };
  return { call: '', user: { id: `${answer.id}-user` }, messages: [], answer, atMostOnce: [] };
}

export function packTurn(turn: Turn): Turn {
  return pack(turn) as Turn;
}

export function unpackTurn(stored: Turn): Turn {
  const isTurn = isObject(stored) && Array.isArray(stored.messages) && isObject(stored.answer) && isObject(stored.user);
  if (isTurn) return unpack(stored);
  throw new StateError(
    `an item of the History is ${show(stored)}: must be a turn of limpet/ai. Python's History has another form; ` +
      'serve the class in one language, or delete the key',
  );
}

/** extendTurn returns a turn with further messages, which its answer also shows. */
export function extendTurn(turn: Turn, messages: readonly ModelMessage[]): Turn {
  const parts = structuredClone(turn.answer.parts);
  for (const message of messages) {
    if (message.role !== 'assistant' && message.role !== 'tool') continue;
    if (message.role === 'assistant') parts.push({ type: 'step-start' });
    const content =
      typeof message.content === 'string' ? [{ type: 'text' as const, text: message.content }] : message.content;
    for (const part of content) showPart(parts, part);
  }
  return { ...turn, messages: [...turn.messages, ...messages], answer: asJson({ ...turn.answer, parts }) };
}

/** declineTurn returns a turn that no longer waits. A later turn has this effect without changing the stored item. */
export function declineTurn(turn: Turn): Turn {
  const declining = decline(turn.messages);
  return declining.length > 0 ? extendTurn(turn, declining) : turn;
}

/** showTurn returns the messages of a turn for a page. */
export function showTurn(turn: Turn): UIMessage[] {
  const parts = turn.messages.flatMap(showUserMessage);
  const user: UIMessage[] = parts.length > 0 ? [{ ...turn.user, role: 'user', parts }] : [];
  return turn.answer.parts.some(({ type }) => type !== 'step-start') ? [...user, turn.answer] : user;
}

/** showUserMessage returns the parts of a user's message for a page, and no parts for any other message. */
export function showUserMessage({ role, content }: ModelMessage): UIPart[] {
  if (role !== 'user') return [];
  if (typeof content === 'string') return [{ type: 'text', text: content }];
  return content.flatMap((part) => (part.type === 'text' ? [{ type: 'text', text: part.text }] : showFile(part)));
}

export function toolPartsOf(parts: readonly UIPart[]): ToolPart[] {
  return parts.filter((part) => 'toolCallId' in part) as ToolPart[];
}

/** findToolPart returns the latest part of a call, because some providers use an ID again. */
export function findToolPart(parts: readonly UIPart[], toolCallId: string): ToolPart | undefined {
  return toolPartsOf(parts)
    .filter((part) => part.toolCallId === toolCallId)
    .at(-1);
}

type AnswerPart = Exclude<Extract<ModelMessage, { role: 'assistant' | 'tool' }>['content'], string>[number];

function showPart(parts: UIPart[], part: AnswerPart): void {
  if (part.type === 'text' || part.type === 'reasoning') {
    parts.push({ type: part.type, text: part.text, state: 'done' });
  } else if (part.type === 'file') {
    parts.push(...showFile(part));
  } else if (part.type === 'tool-call') {
    const { toolCallId, toolName, input, providerExecuted } = part;
    const shown = { type: `tool-${toolName}`, toolCallId, state: 'input-available', input, providerExecuted };
    parts.push(shown as UIPart);
  } else if (part.type === 'tool-approval-request') {
    const approval = { id: part.approvalId, requestReason: part.reason, isAutomatic: part.isAutomatic };
    Object.assign(findToolPart(parts, part.toolCallId) ?? {}, { state: 'approval-requested', approval });
  } else if (part.type === 'tool-approval-response') {
    const shown = toolPartsOf(parts).find(({ approval }) => approval?.id === part.approvalId);
    const approval = { ...shown?.approval, approved: part.approved, reason: part.reason };
    Object.assign(shown ?? {}, { state: 'approval-responded', approval });
  } else if (part.type === 'tool-result') {
    Object.assign(findToolPart(parts, part.toolCallId) ?? {}, showOutput(part.output));
  }
}

/** showFailure returns the text for the user about an error that has ended an answer. */
export function showFailure(error: unknown): string {
  return error instanceof AppError ? Buffer.from(error.message.slice(0, 2000)).toString() : 'The answer has failed.';
}

/** showError returns the text for the user about an error of a tool. */
export function showError(error: unknown): string {
  return error instanceof AppError ? error.message : showToolError(reasonOf(error));
}

/** showToolError hides the text of a tool's error, which can have internals, apart from Limpet's own sentences. */
function showToolError(text: string): string {
  // A user who reads that an interrupted payment has failed would pay again.
  const sentences = [declinedText, unknownOutcomeText, notRunText, resultTooLargeText];
  const start = Math.max(...sentences.map((sentence) => text.indexOf(sentence)));
  return start < 0 ? 'The tool has failed.' : text.slice(start);
}

function showOutput(output: ToolResultPart['output']): object {
  if (output.type === 'execution-denied') return { state: 'output-denied' };
  if (!output.type.startsWith('error-')) return { state: 'output-available', output: output.value };
  return { state: 'output-error', errorText: showToolError(String(output.value)) };
}

/** showFile returns no part for a file that only the provider has. */
function showFile(part: FilePart | ImagePart): UIPart[] {
  const mediaType = part.mediaType ?? 'image';
  const given: unknown = part.type === 'image' ? part.image : part.data;
  const isTagged = isObject(given) && 'type' in given;
  const data = isTagged ? (given.data ?? given.url ?? (given.text && Buffer.from(String(given.text)))) : given;
  const bytes = data instanceof ArrayBuffer ? new Uint8Array(data) : data;
  const text =
    bytes instanceof Uint8Array ? Buffer.from(bytes).toString('base64') : bytes instanceof URL ? bytes.href : bytes;
  if (typeof text !== 'string') return [];
  const url = text.includes(':') ? text : `data:${mediaType};base64,${text}`;
  const filename = part.type === 'file' ? part.filename : undefined;
  return [{ type: 'file', mediaType, url, ...(filename !== undefined && { filename }) }];
}
