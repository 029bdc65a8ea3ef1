import type { ModelMessage } from 'ai';
import { mendResponses } from './cut-off.mjs';
import { findOpenCalls, resultFor } from './open-calls.mjs';
import { pack } from './packing.mjs';
import { extendTurn, type Turn } from './turn.mjs';

type Part = Exclude<ModelMessage['content'], string>[number];

/** A shortened part keeps this many bytes. */
const maxPartBytes = 8 << 10;

/**
 * promptOf returns the messages of a stored turn for a later request. It shortens the messages that the model hasn't
 * answered, because a file or a text that the provider refuses would otherwise fail each later turn.
 */
export function promptOf({ messages, isUnanswered, isCutOff }: Turn): ModelMessage[] {
  const start = messages.map(({ role }) => role).lastIndexOf('assistant') + 1;
  const rest = messages.slice(start);
  return mendResponses([...messages.slice(0, start), ...(isUnanswered ? rest.map(shortenMessage) : rest)], isCutOff);
}

/** shortenTurn returns two replacements for a turn that can't be stored: one with short parts, and one with only a note. */
export function shortenTurn(turn: Turn): Turn[] {
  const messages = turn.messages.map(shortenMessage);
  // A call that has lost its input must not be approved later.
  const intact = new Set(findOpenCalls(turn.messages).map(({ call }) => call));
  const closing = findOpenCalls(messages)
    .filter(({ call }) => !intact.has(call))
    .map(({ call }) =>
      resultFor(call, { type: 'error-text', value: "The input is too large, so the tool hasn't run." }),
    );
  if (closing.length > 0) messages.push({ role: 'tool', content: closing });
  const note: ModelMessage[] = [
    { role: 'user', content: '[This message was removed.]' },
    { role: 'assistant', content: '[This turn was too large to store. Its tools may have taken effect.]' },
  ];
  const empty = { ...turn, user: { id: turn.user.id }, messages: [], answer: { ...turn.answer, parts: [] } };
  return [messages, note].map((kept) => extendTurn(empty, kept));
}

function shortenMessage(message: ModelMessage): ModelMessage {
  const { content } = message;
  return { ...message, content: typeof content === 'string' ? clip(content) : content.flatMap(shortenPart) } as never;
}

function shortenPart(part: Part): Part[] {
  if (part.type === 'text') return [{ type: 'text', text: clip(part.text) }];
  if (part.type === 'file' || part.type === 'image') return [{ type: 'text', text: '[A file was removed.]' }];
  if (Buffer.byteLength(JSON.stringify(pack(part))) <= maxPartBytes) return [part];
  if (part.type === 'tool-call') return [{ ...part, input: {} }];
  if (part.type === 'tool-approval-request') {
    return [{ type: part.type, approvalId: part.approvalId, toolCallId: part.toolCallId }];
  }
  if (part.type === 'tool-approval-response') return [{ ...part, reason: clip(part.reason ?? '') }];
  if (part.type !== 'tool-result') return [];
  const { output } = part;
  if (output.type === 'execution-denied')
    return [{ ...part, output: { ...output, reason: clip(output.reason ?? '') } }];
  const value = clip(typeof output.value === 'string' ? output.value : JSON.stringify(pack(output.value)));
  return [{ ...part, output: { type: output.type.startsWith('error-') ? 'error-text' : 'text', value } }];
}

/** clip also replaces blank texts and halves of characters, which some providers refuse. */
function clip(text: string): string {
  const bytes = Buffer.from(text.trim() ? text : '[empty]');
  return bytes.length > maxPartBytes ? `${bytes.toString('utf8', 0, maxPartBytes)} [shortened]` : bytes.toString();
}
