import { types } from 'node:util';
import { addNote } from '../base/stack.js';
import { outerStepsOf, ownNameOf, showStep } from '../base/step-name.js';
import { codes, isError, messageOf, StateError } from '../errors.js';
import { type Scope, type StepScope, stepStatuses, type Task } from '../scope.js';
import { adviseJsonForm, decodeExactly, encodeExactly } from '../state/json.js';
import { maxStepStreamedBytes, maxStepValueBytes } from '../state/limits.js';
import type { MethodStep, StepName } from '../wire/generated.js';
import { decodeError, type EncodedError } from './step-errors.js';

// The stored form of a step's result, and the value or error that a method gets for a stored step.

/** outlivedAdvice ends the error for a step whose method has ended. */
export const outlivedAdvice =
  'A queue that calls share can also run a job as an earlier call: take call = currentCall() in the method, and use ' +
  'that handle in the job';

export function titleOfStep(name: string): string {
  return `the step ${showStep(name)}`;
}

export function titleOfEntry({ name, status }: MethodStep): string {
  return status === stepStatuses.callFailed ? `the failure of the call ${name}` : titleOfStep(name);
}

export function encodeResult(name: string, result: unknown): string {
  let json: string;
  try {
    json = encodeExactly('result', result ?? null);
  } catch (error) {
    const isStream = types.isGeneratorObject(result) || Symbol.asyncIterator in Object(result);
    const advice = isStream ? 'For a stream of items, use yieldingStep' : adviseJsonForm('return');
    throw new StateError(`the result of ${titleOfStep(name)} can't be stored exactly: ${messageOf(error)}. ${advice}`);
  }
  const size = Buffer.byteLength(json);
  if (size <= maxStepValueBytes) return json;
  const message = `the result of ${titleOfStep(name)} has ${size} bytes, but the limit is ${maxStepValueBytes}`;
  throw new StateError(`${message}; store large data elsewhere, and return a reference`, codes.stateLimit);
}

/** encodeStreamed returns the chunks that fit into `room` bytes and into a step. If any are left out, null follows them. */
export function encodeStreamed({ chunks, streamedBytes, lacksChunks }: StepScope, room: number): string {
  const limit = Math.min(room, maxStepStreamedBytes);
  if (!lacksChunks && chunks.length === 0) return '';
  if (!lacksChunks && streamedBytes <= limit) return `[${chunks}]`;
  let [count, bytes] = [chunks.length, streamedBytes + 'null,'.length];
  while (count > 0 && bytes > limit) bytes -= Buffer.byteLength(chunks[--count] as string) + 1;
  return `[${chunks.slice(0, count).concat('null')}]`;
}

/** outcomeOf returns the value of a stored step, or throws its error. */
export function outcomeOf(stored: MethodStep, scope: Scope): unknown {
  if (stored.status === stepStatuses.done) {
    try {
      return decodeExactly('result', stored.value);
    } catch (error) {
      const problem = `the stored result of ${titleOfStep(stored.name)} can't be read: ${messageOf(error)}`;
      throw new StateError(`${problem}. ${adviseToForget(stored, scope)}`);
    }
  }
  const error = decodeError(stored);
  if (stored.status === stepStatuses.unstorable) {
    const problem = `${messageOf(error)}. This error is from an earlier attempt or execution, in which the function has returned`;
    const code = error instanceof StateError ? error.code : undefined;
    throw new StateError(`${problem}. ${adviseToForget(stored, scope)}`, code);
  }
  if (isError(error)) addNote(error, `stored error of ${titleOfStep(stored.name)}; its function didn't run again`);
  throw error;
}

/** copyOfError returns the value that a method gets for an error that a step's function has just thrown. */
export function copyOfError(name: string, encoded: EncodedError): unknown {
  const error = decodeError(encoded);
  if (isError(error)) addNote(error, `copy of the error of ${titleOfStep(name)}; the worker's log has the original`);
  return error;
}

export function adviseToForget(step: StepName, scope: Scope): string {
  return `${commandToForget(step, scope)} removes the step, and its function then runs again`;
}

/** commandToForget is like bareCommandToForget. In a timer, it also says how to complete the command. */
export function commandToForget(target: StepName | { runId: string }, scope: Scope): string {
  const hint = timerHint(scope);
  return bareCommandToForget(target, scope) + (hint && ` (${hint})`);
}

/** bareCommandToForget returns the command that removes a step, or the call of another key with a run ID. */
export function bareCommandToForget(target: StepName | { runId: string }, scope: Scope): string {
  const { isTimer, runId } = scope.task as Task;
  const call = isTimer ? `--key ${quoteKey(scope)} --timer NAME` : `--run ${runId}`;
  if ('runId' in target) return `\`limpet step forget --call ${target.runId} ${call}\``;
  const { name, count } = target;
  const outer = outerStepsOf(name).map((step) => ` --in ${quoteForShell(step)}`);
  return `\`limpet step forget ${quoteForShell(ownNameOf(name))}${outer.join('')} ${call}${count > 1 ? ` --count ${count}` : ''}\``;
}

/** timerHint says where to find the name of the call's timer, which a worker doesn't know. It is empty for other calls. */
export function timerHint(scope: Scope): string {
  return (scope.task as Task).isTimer ? `\`limpet key get ${quoteKey(scope)}\` shows the timer's name` : '';
}

function quoteKey({ definition, key }: Scope): string {
  return quoteForShell(`${definition.name}/${key}`);
}

/** quoteForShell keeps a shell from expanding a name or a key, which can come from a user. */
function quoteForShell(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
