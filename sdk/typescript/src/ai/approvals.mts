import type { ModelMessage } from 'ai';
import { show } from '../base/options.js';
import { AppError } from '../errors.js';
import { awaitsApproval, decisionsIn, findOpenCalls } from './open-calls.mjs';
import type { Run } from './owner.mjs';
import { pack, unpack } from './packing.mjs';

/** ApprovalOptions is the last argument of needsApproval, and of both kinds of functions in toolApproval. */
type ApprovalOptions = { messages: ModelMessage[] } & ({ toolCallId: string } | { toolCall: { toolCallId: string } });

/**
 * wrapApproval makes a step of each call of a function that decides whether a tool needs an approval. Otherwise, a later
 * attempt could ask the user to approve a payment that has already happened.
 */
export function wrapApproval(decide: CallableFunction, findRun: (options: ApprovalOptions) => Run | undefined) {
  return async (...args: unknown[]): Promise<unknown> => {
    const options = args.at(-1) as ApprovalOptions;
    const run = findRun(options);
    if (!run || run.ended.aborted) return decide(...args);
    const { toolCallId } = 'toolCall' in options ? options.toolCall : options;
    const name = run.nameStep(`approval ${toolCallId}`);
    // An error ends the run, so a retry of the call asks again.
    const deciding = run.owner.call.step(name, async () => pack(await decide(...args)), { independent: true });
    return unpack(await run.track(deciding));
  };
}

/**
 * findApproval returns the ID of the approval that lets a tool call run, if the last message has one. It throws an AppError
 * if that approval was used before. The AI SDK would run the tool again, or a later call that has the same ID.
 */
export function findApproval(messages: readonly ModelMessage[], toolCallId: string): string | undefined {
  const last = messages.at(-1);
  if (last?.role !== 'tool') return undefined;
  if (last.content.some((part) => part.type === 'tool-result' && part.toolCallId === toolCallId)) return undefined;
  const requested = messages.flatMap(({ role, content }) =>
    role === 'assistant' && typeof content !== 'string'
      ? content.flatMap((part) =>
          part.type === 'tool-approval-request' && part.toolCallId === toolCallId ? part.approvalId : [],
        )
      : [],
  );
  const given = decisionsIn(last).filter(({ approvalId, approved }) => approved && requested.includes(approvalId));
  if (given.length === 0) return undefined;
  const open = findOpenCalls(messages.slice(0, -1)).find((one) => one.call.toolCallId === toolCallId);
  const waiting = open && awaitsApproval(open) ? open.approvalId : undefined;
  const used = given.find(({ approvalId }) => approvalId !== waiting);
  if (used) throw approvalUsed(used.approvalId);
  return waiting;
}

export function approvalUsed(approvalId: string): AppError {
  return new AppError('not_waiting', `the last turn doesn't wait for the approval ${show(approvalId)}`);
}
