import type { LanguageModel, ModelMessage, PrepareStepFunction, StopCondition, streamText, ToolSet } from 'ai';
import { invalid, isObject } from '../base/options.js';
import { NonRetryableError } from '../errors.js';
import { currentScope } from '../scope.js';
import { wrapApproval } from './approvals.mjs';
import { resolveModel, stoppedReason, wrapModel } from './model.mjs';
import { declineAbandonedCalls } from './open-calls.mjs';
import { Owner, Run } from './owner.mjs';
import { hashQuestion } from './questions.mjs';
import { wrapTool } from './tools.mjs';

// biome-ignore lint/suspicious/noExplicitAny: the callbacks must accept the tools and the context of any agent
type Any = any;

/** AgentSettings has the options of the AI SDK's streamText, generateText or ToolLoopAgent, apart from the prompt. */
export type AgentSettings = Omit<
  Parameters<typeof streamText<Any, Any, Any>>[0],
  'prompt' | 'messages' | 'tools' | 'toolsContext'
> & { tools?: ToolSet; toolsContext?: object };

/** Settings has the members that durable replaces. */
interface Settings {
  model?: LanguageModel;
  tools?: ToolSet | undefined;
  abortSignal?: AbortSignal | undefined;
  prepareStep?: PrepareStepFunction<ToolSet> | undefined;
  prepareCall?: ((options: Settings) => Settings | PromiseLike<Settings>) | undefined;
  stopWhen?: StopCondition<ToolSet> | StopCondition<ToolSet>[] | undefined;
  toolApproval?: unknown;
  experimental_transform?: unknown;
}

/** The user's own model, tool or function for each wrapper, so that settings can pass through durable twice. */
const originals = new WeakMap<object, unknown>();

/**
 * durable returns settings with which each request to a model and each tool call is a step of the current call. Call it
 * inside the method, or inside a tool for a sub-agent. Elsewhere, the agent runs as without Limpet.
 *
 * An `abortSignal` in these settings stops the answer: the run keeps the text so far, lets running tools finish, and ends
 * with the finish reason 'interrupted'.
 */
export function durable<const Given extends AgentSettings>(settings: Given): Given {
  checkSettings('durable', settings);
  const owner = Owner.ambient();
  return (owner ? bindSettings(settings, new Run(owner, settings.abortSignal)) : guardSettings(settings)) as Given;
}

export function checkSettings(where: string, settings: unknown): void {
  if (!isObject(settings)) throw invalid(where, 'the settings', settings, 'an object such as { model, tools }');
  if (typeof settings.model === 'string' || isObject(settings.model)) return;
  throw invalid(where, 'model', settings.model, 'a language model or its name. For a ToolLoopAgent, pass its settings');
}

/** bindSettings makes the settings take steps. Their first loop is `first`, and each further loop gets a new Run. */
export function bindSettings(given: object, first: Run): object {
  const { abortSignal: _, ...settings } = given as Settings;
  const { owner } = first;
  const beginRun = () => {
    const run = first.hasBegun ? new Run(owner, first.stop) : first;
    run.hasBegun = true;
    return run;
  };
  // Only code without our prepareStep uses the model in the settings, such as generateObject. Each of its requests is a
  // run, except that a retry takes the place of the failed request.
  const requests: Run[] = [];
  const runOfRequest = () => {
    if (first.failure) throw first.failure.error;
    const run = requests.find(({ awaitsRetry }) => awaitsRetry) ?? beginRun();
    if (!requests.includes(run)) requests.push(run);
    return run;
  };
  // A tool gets the messages of its step, and prepareStep gets the same initial messages throughout a loop.
  const runs = new WeakMap<object, Run>();
  const runOfTool = ({ messages }: { messages: ModelMessage[] }) =>
    messages.reduce((found: Run, message) => runs.get(message) ?? found, first);

  // toolApproval is a function, or has a status or a function for each tool.
  const bindFunction = (value: unknown) =>
    typeof value === 'function' ? remember(wrapApproval(originalOf(value), runOfTool), originalOf(value)) : value;
  const bindApproval = (value: unknown) =>
    isObject(value)
      ? Object.fromEntries(Object.entries(value).map(([name, status]) => [name, bindFunction(status)]))
      : bindFunction(value);

  const bind = (own: Settings): Settings => {
    const prepare = originalOf(own.prepareStep);
    const prepareStep: PrepareStepFunction<ToolSet> = async (options) => {
      const run = (options.steps.length > 0 && runs.get(options.initialMessages)) || beginRun();
      runs.set(options.initialMessages, run);
      run.question ??= hashQuestion(options.initialMessages);
      const prepared = await prepare?.({ ...options, model: originalOf(options.model) });
      const messages = declineAbandonedCalls(prepared?.messages ?? options.messages);
      const last = messages.pop();
      if (last) runs.set(messages[messages.push({ ...last }) - 1] as ModelMessage, run);
      return { ...prepared, messages, model: wrapModel(originalOf(prepared?.model ?? options.model), () => run) };
    };
    return {
      ...own,
      ...wrapModelAndTools(own, runOfRequest, runOfTool),
      ...(own.toolApproval !== undefined && { toolApproval: bindApproval(own.toolApproval) }),
      prepareStep: remember(prepareStep, prepare),
      // The AI SDK would go on after a stop while it waits for the deferred result of a provider's tool.
      ...(own.stopWhen && { stopWhen: [own.stopWhen, isStopped].flat() }),
    };
  };
  const prepareCall = originalOf(settings.prepareCall);
  // The AI SDK turns the end of the attempt into the error of a running tool, which no reader should get.
  const endWithAttempt = () =>
    new TransformStream({
      transform(part, controller) {
        owner.signal.throwIfAborted();
        controller.enqueue(part);
      },
    });
  return {
    ...bind(settings),
    ...(prepareCall && {
      prepareCall: remember(async (options: Settings) => bind((await prepareCall(options)) ?? options), prepareCall),
    }),
    experimental_transform: [endWithAttempt, settings.experimental_transform ?? []].flat(),
  };
}

const isStopped: StopCondition<ToolSet> = ({ steps }) => steps.at(-1)?.rawFinishReason === stoppedReason.raw;

/** guardSettings returns settings that take no steps, and that refuse to run in a method, where they could pay twice. */
function guardSettings(settings: object): object {
  const scope = currentScope();
  const refuseMethod = () => {
    // A queue can run the work of a shared method or a hook in the context of another call.
    if ((scope && !scope.hasEnded) || !Owner.ambient()) return undefined;
    throw new NonRetryableError(
      'durable was called outside of a method, so its agent would take no steps and could repeat a payment; call it ' +
        'inside the method, as in streamText({ ...durable(agent), messages }), or use history.run(agent, prompt)',
    );
  };
  const { model, tools } = wrapModelAndTools(settings, refuseMethod, refuseMethod);
  const prepare = originalOf((settings as Settings).prepareStep);
  const prepareStep: PrepareStepFunction<ToolSet> = async (options) => {
    const prepared = await prepare?.({ ...options, model: originalOf(options.model) });
    return prepared?.model ? { ...prepared, model: wrapModel(prepared.model, refuseMethod) } : prepared;
  };
  return {
    ...settings,
    model,
    ...(tools && { tools }),
    ...(prepare && { prepareStep: remember(prepareStep, prepare) }),
  };
}

function wrapModelAndTools(
  { model, tools }: Settings,
  runOfModel: () => Run | undefined,
  runOfTool: Parameters<typeof wrapTool>[2],
): Settings {
  const wrapped: Settings = {};
  const resolved = model && (typeof model === 'string' ? resolveModel(model) : originalOf(model));
  if (resolved) wrapped.model = remember(wrapModel(resolved, runOfModel), resolved);
  if (!tools) return wrapped;
  const entries = Object.entries(tools).map(([name, given]) => {
    const tool = originalOf(given);
    return [name, tool && remember(wrapTool(name, tool as never, runOfTool), tool)];
  });
  return { ...wrapped, tools: Object.fromEntries(entries) };
}

function remember<T extends object>(wrapper: T, original: unknown): T {
  originals.set(wrapper, original);
  return wrapper;
}

function originalOf<T>(value: T): T {
  return originals.has(value as object) ? (originals.get(value as object) as T) : value;
}
