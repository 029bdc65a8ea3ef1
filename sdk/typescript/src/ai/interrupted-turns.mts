import type { ModelMessage, ToolContent, ToolResultPart } from 'ai';
import { type NotePlace, removedText, type ToolRecord, TurnNote, type TurnRecord } from './note.mjs';
import {
  adviseOnUnknownOutcome,
  approvalFor,
  decisionsIn,
  findOpenCalls,
  notRunText,
  resultFor,
  unknownOutcomeText,
} from './open-calls.mjs';
import { asJson } from './packing.mjs';
import { resultTooLargeText } from './room.mjs';
import { extendTurn, findToolPart, showUserMessage, type Turn } from './turn.mjs';

// This file converts between turns and the records of the key's note.

const interruptedText = 'The answer was interrupted.';
const maxQuestionLength = 8 << 10;

/** Tail is the end of a history: the turns from the position `start` on. */
export interface Tail {
  readonly start: number;
  readonly turns: readonly Turn[];
}

/** markOf returns a text that changes whenever a History stores a turn. It is the same in each attempt. */
export function markOf(length: number, last: Turn | undefined): string {
  return [length, last?.answer?.id, last?.messages?.length].join(' ');
}

function questionOf(turn: Turn): TurnRecord['question'] {
  const parts = turn.messages.flatMap(showUserMessage);
  const whole = parts.map((part) => (part.type === 'text' ? part.text : '[A file was removed.]')).join('\n');
  const text = whole.length > maxQuestionLength ? `${whole.slice(0, maxQuestionLength)} [shortened]` : whole;
  return { user: { ...turn.user }, answerId: turn.answer.id, text: text || removedText };
}

/** noteNewTurn returns the note of a turn that has only its user's message so far. */
export function noteNewTurn(place: NotePlace, base: string, position: number, turn: Turn): TurnNote {
  return new TurnNote(place, { base, position, question: questionOf(turn), decisions: [], tools: [] });
}

/** noteContinuedTurn returns the note of the last turn. `replies` has the decisions, and the results of the page's tools. */
export function noteContinuedTurn(
  place: NotePlace,
  position: number,
  last: Turn,
  replies: readonly ModelMessage[],
): TurnNote {
  const results = replies.flatMap(({ role, content }) =>
    role === 'tool' ? content.filter((part) => part.type === 'tool-result') : [],
  );
  const tools = results.map(({ toolCallId, toolName, output }) => {
    return { key: `reply ${toolCallId}`, toolCallId, toolName, isStored: true, once: [], outcome: { result: output } };
  });
  const [base, decisions] = [markOf(position + 1, last), replies.flatMap(decisionsIn)];
  return new TurnNote(place, { base, position, question: questionOf(last), decisions, tools });
}

/**
 * foldRecords returns the turns that replace the end of a history, which has `length` turns and ends with `last`. The other
 * changes of an interrupted call are lost, so its turn can get another position than that call has seen.
 */
export function foldRecords(records: readonly TurnRecord[], length: number, last: Turn | undefined): Tail {
  let [start, turns] = [length, [] as Turn[]];
  for (const record of records) {
    const [end, newest] = [start + turns.length, turns.at(-1) ?? last];
    const continued = newest?.answer.id === record.question.answerId ? newest : undefined;
    const position = continued ? end - 1 : record.base === markOf(end, newest) ? record.position : end;
    turns = [...turns.slice(0, Math.max(0, position - start)), foldRecord(record, continued)];
    start = Math.min(start, position);
  }
  return { start, turns };
}

/** foldRecord returns a turn that has the recorded decisions and tool calls, and waits for nothing. */
function foldRecord(record: TurnRecord, continued: Turn | undefined): Turn {
  const open = findOpenCalls(continued?.messages ?? []).map(({ call }) => call.toolCallId);
  let turn = continued ? closeCalls(continued, record) : beginTurn(record.question);
  for (const tool of record.tools.filter(({ isStored, toolCallId }) => !isStored || !open.includes(toolCallId))) {
    const call = {
      type: 'tool-call',
      toolCallId: tool.toolCallId,
      toolName: tool.toolName,
      input: tool.input ?? {},
    } as const;
    turn = extendTurn(turn, [
      { role: 'assistant', content: [call] },
      { role: 'tool', content: [resultFor(call, resultOf(tool))] },
    ]);
    showOutcome(turn, tool);
  }
  // A tool without an outcome may have begun an at-most-once step of its own.
  const begun = record.tools.flatMap(({ once, outcome, toolName }) => (outcome ? once : [...once, toolName]));
  const atMostOnce = [...new Set([...turn.atMostOnce, ...begun])];
  return { ...turn, call: record.runId, atMostOnce, error: interruptedText, isUnanswered: true, isCutOff: false };
}

function beginTurn({ user, answerId, text }: TurnRecord['question']): Turn {
  const messages: ModelMessage[] = [{ role: 'user', content: text }];
  return { call: '', user, messages, answer: { id: answerId, role: 'assistant', parts: [] }, atMostOnce: [] };
}

function closeCalls(turn: Turn, { decisions, tools }: TurnRecord): Turn {
  const stored = tools.filter(({ isStored }) => isStored);
  const content = findOpenCalls(turn.messages).flatMap((open): ToolContent => {
    const { call, approvalId } = open;
    const decision = open.approved === undefined ? decisions.find((one) => one.approvalId === approvalId) : undefined;
    const tool = stored.find(({ toolCallId }) => toolCallId === call.toolCallId);
    if (call.providerExecuted && !approvalId) return [];
    if (call.providerExecuted && decision?.approved) {
      // The provider would run its tool again in each request that has the approval.
      const reason = unknownOutcomeText;
      return [approvalFor(open, false, reason), resultFor(call, { type: 'execution-denied', reason })];
    }
    const approved = open.approved ?? decision?.approved ?? !approvalId;
    const response = approvalId && open.approved === undefined ? [approvalFor(open, approved, decision?.reason)] : [];
    if (tool) return [...response, resultFor(call, resultOf(tool))];
    const denial = { type: 'execution-denied' as const, ...(decision?.reason && { reason: decision.reason }) };
    return [...response, resultFor(call, approved ? { type: 'error-text', value: notRunText } : denial)];
  });
  const closed = extendTurn(turn, content.length > 0 ? [{ role: 'tool', content }] : []);
  for (const tool of stored) showOutcome(closed, tool);
  return closed;
}

function resultOf({ outcome, stepId }: ToolRecord): ToolResultPart['output'] {
  if (outcome === 'large') return { type: 'error-text', value: resultTooLargeText };
  return outcome?.result ?? { type: 'error-text', value: stepId ? adviseOnUnknownOutcome(stepId) : unknownOutcomeText };
}

function showOutcome({ answer }: Turn, { toolCallId, outcome }: ToolRecord): void {
  const part = findToolPart(answer.parts, toolCallId);
  if (!part) return;
  if (typeof outcome === 'object') Object.assign(part, asJson(outcome.shown ?? {}));
  // Only the model is told that an approved tool of its provider was declined.
  if (part.state === 'output-denied') {
    Object.assign(part, {
      state: 'output-error',
      errorText: unknownOutcomeText,
      approval: { id: part.approval?.id, approved: true },
    });
  }
}
