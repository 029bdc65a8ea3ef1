import type { ModelMessage } from 'ai';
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
    return unpack(await run.track(run.owner.call.step(name, async () => pack(await decide(...args)))));
  };
}
