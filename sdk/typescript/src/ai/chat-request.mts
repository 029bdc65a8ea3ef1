import { asSchema, type ModelMessage, type ToolContent } from 'ai';
import { aBoolean, anObject, isObject, isText, type Rule, show } from '../base/options.js';
import { AppError } from '../errors.js';
import { runsInPage } from './answer.mjs';
import type { AgentSettings } from './durable.mjs';
import { approvalFor, awaitsApproval, findOpenCalls, type OpenCall, resultFor } from './open-calls.mjs';
import { asJson } from './packing.mjs';
import { checkMessageSize } from './room.mjs';
import { toModelOutput } from './tool-results.mjs';
import { extendTurn, findToolPart, type Turn } from './turn.mjs';

// Strangers choose a request, so only the members that are checked here reach the model and the history.

/** ChatRequest is the argument of `Chat.chat`. It has a message, or answers for the tool calls that the last turn waits for. */
export interface ChatRequest {
  message?: { id: string; role: 'user'; parts: ChatPart[]; metadata?: unknown };
  /** Removes the turn with the message's ID and all later turns, to regenerate or to edit. */
  replace?: boolean;
  /** With replace: the ID of the newest stored message that the page has loaded. */
  last?: string;
  approvals?: { id: string; approved: boolean; reason?: string }[];
  /** The results of tools that run in the page. */
  outputs?: { toolCallId: string; output?: unknown; errorText?: string }[];
}

type ChatPart = { type: 'text'; text: string } | { type: 'file'; mediaType: string; url: string; filename?: string };

/** A call stores 3 MiB of items, and the answer needs room too. */
const maxRequestBytes = 2 << 20;
/** Deeper values could overflow the stack while their turn is stored, which happens after the payments. */
const maxDepth = 32;

const aString: Rule = { allowed: 'a string', accepts: (value) => typeof value === 'string' };
const anId: Rule = { allowed: 'a text of 1 to 256 bytes', accepts: (value) => isText(value, 256) };
const aList: Rule = { allowed: 'an array', accepts: Array.isArray };
const aDataUrl: Rule = {
  allowed: 'a data: URL with Base64',
  accepts(value) {
    const base64 = typeof value === 'string' && /^data:[^,]*;base64,([A-Za-z0-9+/]*={0,2})$/.exec(value)?.[1];
    return typeof base64 === 'string' && base64.length % 4 === 0;
  },
};

function exactly(...values: string[]): Rule {
  return { allowed: values.map(show).join(' or '), accepts: (value) => values.includes(value as string) };
}

export function optional({ allowed, accepts }: Rule): Rule {
  return { allowed, accepts: (value) => value === undefined || accepts(value) };
}

export function check(field: string, value: unknown, { allowed, accepts }: Rule): void {
  if (!accepts(value)) throw new AppError('bad_message', `${field} is ${show(value)}: must be ${allowed}`);
}

function checkMembers(field: string, value: unknown, rules: Record<string, Rule>): void {
  check(field, value, anObject);
  for (const [name, rule] of Object.entries(rules)) check(`${field}.${name}`, Reflect.get(value as object, name), rule);
}

function isDeeper(value: unknown, levels: number): boolean {
  if (typeof value !== 'object' || value === null) return false;
  return levels === 0 || Object.values(value).some((member) => isDeeper(member, levels - 1));
}

/** checkRequest returns a copy of a request. It throws an AppError with the code bad_message or too_large. */
export function checkRequest(given: ChatRequest): ChatRequest {
  checkMembers('request', given, {
    message: optional(anObject),
    replace: optional(aBoolean),
    last: optional(aString),
    approvals: optional(aList),
    outputs: optional(aList),
  });
  check('the request', given, {
    allowed: `at most ${maxDepth} levels deep`,
    accepts: () => !isDeeper(given, maxDepth),
  });
  checkMessageSize(Buffer.byteLength(JSON.stringify(given)), maxRequestBytes);
  const request = asJson(given);
  const { message, replace, approvals = [], outputs = [] } = request;
  for (const [i, approval] of approvals.entries()) {
    checkMembers(`approvals.${i}`, approval, { id: aString, approved: aBoolean, reason: optional(aString) });
  }
  for (const [i, output] of outputs.entries()) {
    checkMembers(`outputs.${i}`, output, { toolCallId: aString, errorText: optional(aString) });
  }
  const hasAnswers = approvals.length + outputs.length > 0;
  if (hasAnswers) {
    check('message', message, { allowed: 'absent in a request with approvals or outputs', accepts: () => !message });
    check('replace', replace, { allowed: 'false in a request without a message', accepts: () => !replace });
    return request;
  }
  checkMembers('message', message, {
    id: anId,
    role: exactly('user'),
    parts: { allowed: 'an array with at least one part', accepts: (value) => Array.isArray(value) && value.length > 0 },
  });
  for (const [i, part] of (message?.parts ?? []).entries()) {
    const members =
      isObject(part) && part.type === 'file'
        ? { mediaType: anId, url: aDataUrl, filename: optional(aString) }
        : { text: aString };
    checkMembers(`message.parts.${i}`, part, { type: exactly('text', 'file'), ...members });
  }
  return request;
}

export function toUserMessage(parts: readonly ChatPart[]): ModelMessage {
  const content = parts.map((part) => {
    if (part.type === 'text') return { type: part.type, text: part.text };
    const { type, mediaType, url, filename } = part;
    return { type, mediaType, data: url, ...(filename !== undefined && { filename }) };
  });
  return { role: 'user', content };
}

/** applyAnswers returns the last turn with the page's answers. It throws an AppError unless they answer exactly its open calls. */
export async function applyAnswers(turn: Turn | undefined, request: ChatRequest, agent: AgentSettings): Promise<Turn> {
  const { approvals = [], outputs = [] } = request;
  const refuse = (problem: string) => new AppError('not_waiting', `${problem}; load the conversation again`);
  if (!turn) throw refuse('the conversation has no turn to continue');
  const open = new Set(findOpenCalls(turn.messages));
  const content: ToolContent = [];
  for (const { id, approved, reason } of approvals) {
    const found = [...open].find((one) => awaitsApproval(one) && one.approvalId === id);
    if (!found) throw refuse(`the last turn doesn't wait for the approval ${show(id)}`);
    content.push(approvalFor(found, approved, reason));
    found.approved = approved;
  }
  const awaitsOutput = (one: OpenCall) => runsInPage(agent, one) && (!one.approvalId || one.approved === true);
  for (const [i, { toolCallId, output, errorText }] of outputs.entries()) {
    const found = [...open].find((one) => awaitsOutput(one) && one.call.toolCallId === toolCallId);
    if (!found) throw refuse(`the last turn doesn't wait for an output of the tool call ${show(toolCallId)}`);
    open.delete(found);
    const { toolName, input } = found.call;
    if (errorText !== undefined) {
      content.push(resultFor(found.call, { type: 'error-text', value: errorText }));
      continue;
    }
    const tool = agent.tools?.[toolName];
    const checked = tool?.outputSchema && (await asSchema(tool.outputSchema as never).validate?.(output));
    const allowed = `a value that fits the outputSchema of the tool ${toolName}`;
    check(`outputs.${i}.output`, output, { allowed, accepts: () => checked?.success !== false });
    const value = checked?.success ? checked.value : output;
    content.push(resultFor(found.call, await toModelOutput(tool, toolCallId, input, value)));
  }
  const left = [...open].find((one) => awaitsApproval(one) || awaitsOutput(one))?.call;
  if (left) {
    const problem = `the last turn also waits for the call ${show(left.toolCallId)} of the tool ${left.toolName}`;
    throw new AppError('not_waiting', `${problem}; answer all waiting calls together`);
  }
  const answered = extendTurn(turn, [{ role: 'tool', content }]);
  // The page shows its own output, and not the form for the model.
  for (const { toolCallId, output = null, errorText } of outputs) {
    const shown =
      errorText === undefined ? { state: 'output-available', output } : { state: 'output-error', errorText };
    Object.assign(findToolPart(answered.answer.parts, toolCallId) ?? {}, shown);
  }
  return answered;
}
