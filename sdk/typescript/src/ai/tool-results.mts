import type { JSONValue, ToolResultPart, ToolSet } from 'ai';
import { reasonOf } from '../errors.js';
import type { NotedOutcome } from './note.mjs';
import type { ToolOutcome } from './owner.mjs';
import { asJson } from './packing.mjs';
import { showError } from './turn.mjs';

/** toModelOutput converts the output of a tool as the AI SDK does. */
export async function toModelOutput(
  tool: ToolSet[string] | undefined,
  toolCallId: string,
  input: unknown,
  output: unknown,
): Promise<ToolResultPart['output']> {
  if (tool?.toModelOutput) return tool.toModelOutput({ toolCallId, input, output } as never);
  return typeof output === 'string'
    ? { type: 'text', value: output }
    : { type: 'json', value: asJson(output ?? null) as JSONValue };
}

/** describeOutcome returns the forms that an outcome has in a turn. It returns undefined if the output has no such forms. */
export async function describeOutcome(
  tool: ToolSet[string],
  toolCallId: string,
  input: unknown,
  outcome: ToolOutcome,
): Promise<NotedOutcome | undefined> {
  if ('error' in outcome) {
    const { error } = outcome;
    return { result: { type: 'error-text', value: reasonOf(error) }, shown: { errorText: showError(error) } };
  }
  try {
    const result = await toModelOutput(tool, toolCallId, input, outcome.output);
    return { result, shown: tool.toModelOutput && asJson({ output: outcome.output ?? null }) };
  } catch {
    return undefined; // The AI SDK meets the same error, and ends the run with it.
  }
}
