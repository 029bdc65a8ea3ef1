import type { ModelMessage, ToolApprovalResponse, ToolCallPart, ToolContent, ToolResultPart } from 'ai';

// Providers refuse a conversation in which a tool call has no result. These functions find and close such calls.

/** OpenCall is a tool call without a result. */
export interface OpenCall {
  readonly call: ToolCallPart;
  approvalId?: string;
  /** Undefined until the approval has its response. */
  approved?: boolean;
}

export const declinedText = 'The user has sent a new message instead of answering.';
export const notRunText = "The tool hasn't run, because the answer has ended early.";
export const unknownOutcomeText = 'The outcome is unknown: the tool may have taken effect. Do not repeat this call.';

/** adviseOnUnknownOutcome returns the advice for the model and the user about a step that may have had its effect. */
export function adviseOnUnknownOutcome(stepId: string): string {
  return `${unknownOutcomeText} The ID of its step is ${stepId}.`;
}

export function findOpenCalls(messages: readonly ModelMessage[]): OpenCall[] {
  const open = new Map<string, OpenCall>();
  for (const { content } of messages) {
    for (const part of typeof content === 'string' ? [] : content) {
      if (part.type === 'tool-call') open.set(part.toolCallId, { call: part });
      if (part.type === 'tool-result') open.delete(part.toolCallId);
      if (part.type === 'tool-approval-request') {
        const found = open.get(part.toolCallId);
        if (found) found.approvalId = part.approvalId;
      }
      if (part.type === 'tool-approval-response') {
        const found = [...open.values()].find(({ approvalId }) => approvalId === part.approvalId);
        if (found) found.approved = part.approved;
      }
    }
  }
  return [...open.values()];
}

/** decisionsIn returns the responses to approval requests in a message. */
export function decisionsIn(message: ModelMessage | undefined): ToolApprovalResponse[] {
  return message?.role === 'tool' ? message.content.filter((part) => part.type === 'tool-approval-response') : [];
}

export function awaitsApproval({ approvalId, approved }: OpenCall): boolean {
  return approvalId !== undefined && approved === undefined;
}

export function resultFor({ toolCallId, toolName }: ToolCallPart, output: ToolResultPart['output']): ToolResultPart {
  return { type: 'tool-result', toolCallId, toolName, output };
}

export function approvalFor({ call, approvalId }: OpenCall, approved: boolean, reason?: string): ToolContent[number] {
  return {
    type: 'tool-approval-response',
    approvalId: approvalId as string,
    approved,
    ...(reason !== undefined && { reason }),
    ...(call.providerExecuted && { providerExecuted: true }),
  };
}

/** decline returns the tool message that declines the open calls, in a list that is empty if there are none. */
export function decline(messages: readonly ModelMessage[]): ModelMessage[] {
  const content = findOpenCalls(messages).flatMap((open): ToolContent => {
    if (awaitsApproval(open)) {
      const result = resultFor(open.call, { type: 'execution-denied', reason: declinedText });
      return [approvalFor(open, false, declinedText), result];
    }
    return open.call.providerExecuted ? [] : [resultFor(open.call, { type: 'error-text', value: declinedText })];
  });
  return content.length > 0 ? [{ role: 'tool', content }] : [];
}

/** declineAbandonedCalls returns a new list in which no open call precedes a user's message. */
export function declineAbandonedCalls(messages: readonly ModelMessage[]): ModelMessage[] {
  let start = 0;
  return messages.flatMap((message, index) => {
    if (message.role !== 'user') return [message];
    const earlier = messages.slice(start, index);
    start = index;
    return [...decline(earlier), message];
  });
}

/** removeCalls returns the messages without the given calls, and without messages that have nothing else. */
export function removeCalls(messages: readonly ModelMessage[], calls: readonly ToolCallPart[]): ModelMessage[] {
  return messages.flatMap((message): ModelMessage[] => {
    if (message.role !== 'assistant' || typeof message.content === 'string') return [message];
    const content = message.content.filter((part) => !calls.includes(part as ToolCallPart));
    return content.length > 0 ? [{ ...message, content }] : [];
  });
}
