import { inspect, types } from 'node:util';
import { aDuration, invalid, isObject, show, toSeconds } from './base/options.js';

// The errors of the library, and the text with which an error travels through the cluster.

export const codes = {
  badArgument: 'limpet.bad_argument',
  badState: 'limpet.bad_state',
  cancelled: 'limpet.cancelled',
  circle: 'limpet.circle',
  crash: 'limpet.crash',
  noMethod: 'limpet.no_method',
  notRecorded: 'limpet.not_recorded',
  notStarted: 'limpet.not_started',
  stateLimit: 'limpet.state_limit',
  stepInterrupted: 'limpet.step_interrupted',
  stepRefused: 'limpet.step_refused',
  timeout: 'limpet.timeout',
  workerLost: 'limpet.worker_lost',
} as const;

/** CallError reports that a call has failed or was cancelled. */
export class CallError extends Error {
  override readonly name = 'CallError';

  constructor(
    /** Undefined for calls from a durable task, because the SDK doesn't report the ID there. */
    readonly runId: string | undefined,
    /** It is 'COMPLETED' if `hasCompleted` is true. The type lacks this value, so that a program's exhaustive checks still compile. */
    readonly status: 'FAILED' | 'CANCELLED',
    /** The error of the last attempt. */
    readonly reason: string,
    /** The code of the method's AppError, or one that begins with "limpet.", such as "limpet.timeout". */
    readonly code: string = status === 'CANCELLED' ? codes.cancelled : codes.crash,
  ) {
    const outcomes = { FAILED: `failed: ${reason}`, CANCELLED: 'was cancelled', COMPLETED: `has completed: ${reason}` };
    super(`${runId ? `run ${runId}` : 'the run'} ${outcomes[status]}`);
  }

  /** True if the call has taken effect, but its class has `record: false`, and the result is no longer known. */
  get hasCompleted(): boolean {
    return (this.status as string) === 'COMPLETED';
  }
}

/** ClusterError reports that the cluster has refused a request, or can't be reached. */
export class ClusterError extends Error {
  override readonly name = 'ClusterError';

  constructor(
    message: string,
    /** The HTTP status that matches the refusal, if a node has answered. */
    readonly status?: number,
  ) {
    super(message);
  }
}

/** NonRetryableError fails a call without further attempts. */
export class NonRetryableError extends Error {
  override name = 'NonRetryableError';
}

/** RetryAfterError fails an attempt, and delays the next one. It uses one of the method's retries. */
export class RetryAfterError extends Error {
  override name = 'RetryAfterError';
  /** @internal */
  readonly afterMs: number;

  /** `after` is a duration such as '30s'. */
  constructor(message: string, options: { after: string } & ErrorOptions) {
    super(message, options);
    if (!aDuration.accepts(options?.after))
      throw invalid('RetryAfterError', 'after', options?.after, aDuration.allowed);
    this.afterMs = toSeconds(options.after) * 1000;
  }
}

/** AppError is an expected failure of a method. Callers get its code and its message, and the call isn't retried. */
export class AppError extends NonRetryableError {
  override name = 'AppError';

  constructor(
    readonly code: string,
    message: string,
  ) {
    super(message);
    if (typeof code !== 'string' || !/^(?!limpet\.)[\w.-]{1,64}$/.test(code)) {
      const allowed = '1 to 64 of the characters a-z, A-Z, 0-9, _, . and -, and not begin with "limpet."';
      throw invalid('AppError', 'code', code, allowed);
    }
  }
}

/** BadArgumentError reports that the argument of a call doesn't fit its method. */
export class BadArgumentError extends NonRetryableError {}

/** StateError reports that stored state doesn't fit its type, or that a method has left a state that can't be stored. */
export class StateError extends NonRetryableError {
  override name = 'StateError';

  constructor(
    message: string,
    readonly code: string = codes.badState,
  ) {
    super(message);
  }
}

/** repeatsEffect is the warning that precedes the advice to forget a step or a call that may have run. */
export const repeatsEffect = 'may have taken effect, and forgetting it repeats the effect';

/**
 * StepInterrupted reports that a step with the option `atMostOnce` has begun, but has no stored outcome. Its function may
 * have taken effect. Unless the method catches it, the call fails with the code 'limpet.step_interrupted'.
 */
export class StepInterrupted extends NonRetryableError {
  override name = 'StepInterrupted';
  readonly code: string = codes.stepInterrupted;

  constructor(
    readonly stepName: string,
    /** The ID that the step's function has got. */
    readonly stepId: string,
    /** The step's name in the message, with the names of its outer steps. */
    shownName: string = show(stepName),
  ) {
    super(
      `the step ${shownName} was interrupted, and doesn't run again, because it runs at most once; ` +
        `check its outcome (its ID is ${stepId}). It ${repeatsEffect}, ` +
        'so use `limpet step forget` only if it has had no effect',
    );
  }
}

/**
 * StepError is the copy of a step's error whose class can't be rebuilt, such as an error of axios. It has the original's
 * message, and its members that are texts, numbers or booleans. Reading any other member of the original throws.
 */
export class StepError extends Error {
  /** The original's name, or the name of its class if the name was 'Error'. */
  override name = 'StepError';
  /** The original's member `type`, or else the name of its class. */
  declare readonly type: string;
  declare readonly code?: string | number;
  declare readonly status?: string | number;
  readonly [member: string]: unknown;
}

/** CircleError reports that a method has stopped waiting for a call, because that call could never have begun. */
export class CircleError extends CallError {
  constructor(runId: string, keys: readonly string[]) {
    const advice =
      "the calls of a key run one at a time, so make one of the calls with .start(), and don't ask for its result";
    super(runId, 'FAILED', `these keys wait for each other: ${keys.join(' -> ')}; ${advice}`, codes.circle);
  }
}

export function isError(value: unknown): value is Error {
  return value instanceof Error || types.isNativeError(value);
}

export function messageOf(error: unknown): string {
  return isError(error)
    ? String(error.message)
    : typeof error === 'string'
      ? error
      : inspect(error, { breakLength: 1e9 });
}

/** reasonOf returns the type and the whole message of an error. It leaves out the types that say nothing. */
export function reasonOf(error: unknown): string {
  if (!isError(error)) return messageOf(error);
  const type = error.name === 'Error' ? error.constructor.name || 'Error' : error.name;
  const members = error instanceof AggregateError ? [...error.errors].map(reasonOf).join('; ') : '';
  const message = [messageOf(error), members].filter(Boolean).join(': ');
  return message && ['Error', 'NonRetryableError'].includes(type)
    ? message
    : [type, message].filter(Boolean).join(': ');
}

export function describeTooLarge(size: number, limit: string): string {
  return `the result of ${size} bytes is too large (${limit}); store large data elsewhere, and return a reference`;
}

export function describeLargeArgument(size: number, limit: string): string {
  return (
    `the call has ${size} bytes with its argument, which is too large (${limit}); raise the nodes' setting max-message, ` +
    'or store large data elsewhere, and pass a reference'
  );
}

// Package internal/text/taskerror of the node describes the mark. Nodes cut off a longer error, and its mark with it.
const markPattern = /\n {4}at limpet: code=([\w.-]{1,64}) bytes=(\d{1,9})\+(\d{1,9})$/;
const maxMessageBytes = 256 << 10;
const maxStackBytes = 32 << 10;

/** markError returns the text that reports an error to the cluster. */
export function markError(message: string, code: string = codes.crash, stack = ''): string {
  const clean = (text: string, limit: number) => {
    const data = Buffer.from(text.replaceAll('\0', '\\0'));
    return data.toString('utf8', 0, limit) + (data.length > limit ? ' (cut off)' : '');
  };
  const [said, trace] = [clean(message, maxMessageBytes), stack && `\n${clean(stack, maxStackBytes)}`];
  return `${said}${trace}\n    at limpet: code=${code} bytes=${Buffer.byteLength(said)}+${Buffer.byteLength(trace)}`;
}

/** readMarkedError returns the error in a text from markError, or undefined for any other text. */
export function readMarkedError(runId: string | undefined, text: string): CallError | undefined {
  const mark = markPattern.exec(text);
  const data = Buffer.from(text.slice(0, mark?.index));
  if (!mark || data.length !== Number(mark[2]) + Number(mark[3])) return undefined;
  return new CallError(runId, 'FAILED', data.toString('utf8', 0, Number(mark[2])), mark[1]);
}

const codesByPrefix = new Map<string, string>([
  ['TIMED_OUT:', codes.timeout],
  ['SCHEDULE_TIMEOUT:', codes.notStarted],
  ['WORKER_LOST:', codes.workerLost],
  ['NO_METHOD:', codes.noMethod],
]);

/** guessError returns the error in the text of a failed run, for the cases in which no node can describe it. */
export function guessError(runId: string | undefined, text: string): CallError {
  if (!text) return new CallError(runId, 'CANCELLED', '');
  const code = codesByPrefix.get(text.slice(0, text.indexOf(':') + 1)) ?? codes.crash;
  return readMarkedError(runId, text) ?? new CallError(runId, 'FAILED', withoutStack(text), code);
}

/** withoutStack reads an error without a mark. Stored runs can have one: JSON from TypeScript, or text from Python and Go. */
function withoutStack(text: string): string {
  try {
    const error: unknown = JSON.parse(text);
    return isObject(error) && typeof error.message === 'string' ? error.message : text;
  } catch {
    return (text.split(/\n(?:Traceback \(|goroutine \d+ \[)/)[0] ?? text).replaceAll('\\\n', '\n');
  }
}
