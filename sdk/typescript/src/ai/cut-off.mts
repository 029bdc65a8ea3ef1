import type { ModelMessage } from 'ai';

// Providers refuse the remains of a response that was stopped, broken or shortened, so each later request would fail:
//
// - OpenAI's Responses API refuses reasoning without the item that has followed it, and the IDs of items that it hasn't stored.
// - Anthropic refuses a message without content, and blank text. Thinking without a signature is no content.
// - Gemini refuses a message without parts, and needs the signatures of the tool calls that a request continues.
//
// The stored turn keeps these remains for the page. They are removed from each prompt, so that old turns recover too.

type Response = Extract<ModelMessage, { role: 'assistant' }>;
type Part = Exclude<Response['content'], string>[number];

/**
 * mendResponses returns the messages of a turn in a form that providers accept. isCutOff says whether the last response
 * is incomplete. If that is unknown, the response is sent as if it were, which providers accept for any response.
 */
export function mendResponses(messages: readonly ModelMessage[], isCutOff: boolean | undefined): ModelMessage[] {
  const last = messages.map(({ role }) => role).lastIndexOf('assistant');
  return messages.flatMap((message, index): ModelMessage[] => {
    if (message.role !== 'assistant' || typeof message.content === 'string') return [message];
    const parts = message.content;
    // Tool calls are held back until their response is whole.
    const isLastWord = index === last && !parts.some(needsReply);
    const isIncomplete = isLastWord && (isCutOff ?? (parts.some(hasItemId) || !parts.some(isContent)));
    if (!isIncomplete && !hasLoneReasoning(parts)) return [message];
    const content = parts.flatMap((part) => detach(part, parts));
    return content.some(isContent) ? [{ ...message, content }] : [];
  });
}

function hasLoneReasoning(parts: readonly Part[]): boolean {
  if (parts.some(isReasoning) && !parts.some(isContent)) return true;
  return parts.some((part, index) => {
    if (!isReasoning(part) || !hasItemId(part)) return false;
    const next = parts.slice(index).find((later) => !isReasoning(later));
    return !next || !(hasItemId(next) || isProviderCall(next));
  });
}

/** detach returns a part that needs neither the reasoning of its response nor the provider's copy of it. */
function detach(part: Part, parts: readonly Part[]): Part[] {
  if (isEmpty(part)) return [];
  if (part.type === 'text') return [{ type: 'text', text: part.text }];
  if (part.type === 'tool-call' || part.type === 'tool-result') {
    // OpenAI knows its own tools only by their IDs. A call and a result in different messages must both stay.
    const pair = parts.filter((other) => 'toolCallId' in other && other.toolCallId === part.toolCallId);
    if (pair.length === 2 && pair.some(isProviderCall) && !pair.some(needsReply)) {
      return part.type === 'tool-call' ? [{ type: 'text', text: `[The tool ${part.toolName} has run.]` }] : [];
    }
  }
  if (!('providerOptions' in part) || !part.providerOptions) return [part];
  const options = Object.entries(part.providerOptions).map(([provider, { itemId: _, ...rest }]) => [provider, rest]);
  return [{ ...part, providerOptions: Object.fromEntries(options) }];
}

function isReasoning({ type }: Part): boolean {
  return type.startsWith('reasoning');
}

function isEmpty(part: Part): boolean {
  return isReasoning(part) || (part.type === 'text' && part.text.trim() === '');
}

/** isContent is false for custom parts, in which a provider's package keeps its own data. */
function isContent(part: Part): boolean {
  return !isEmpty(part) && part.type !== 'custom';
}

function isProviderCall(part: Part): boolean {
  return part.type === 'tool-call' && part.providerExecuted === true;
}

function needsReply(part: Part): boolean {
  return part.type === 'tool-approval-request' || (part.type === 'tool-call' && !part.providerExecuted);
}

function hasItemId(part: Part): boolean {
  const options = 'providerOptions' in part ? part.providerOptions : undefined;
  return Object.values(options ?? {}).some((own) => own?.itemId != null);
}
