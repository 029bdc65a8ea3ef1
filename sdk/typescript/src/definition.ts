import { show } from './base/options.js';
import type { Schema } from './base/schema.js';
import { type Chunk, decodeJson, encodeValue, parseJson, type SentChunk } from './base/values.js';
import { messageOf } from './errors.js';
import type { StateType } from './state/state-type.js';

// A checked class and its methods, as callers and workers use them. declare.ts creates them.

/** Method is a method that callers can call, with its checked options. */
export interface Method {
  readonly name: string;
  /** The name in errors, such as Chat.say. */
  readonly title: string;
  readonly fn: (this: object, argument: unknown) => unknown;
  readonly retries: number;
  readonly timeoutSeconds: number;
  readonly backoffSeconds: number | undefined;
  readonly startTimeoutSeconds: number | undefined;
  readonly save: boolean;
  readonly shared: boolean;
  readonly atMostOnce: boolean;
  readonly timerOnly: boolean;
  readonly input: Schema | undefined;
}

/** Definition is a class with its checked options. */
export interface Definition {
  /** A subclass of Stateful. */
  readonly type: new () => object;
  /** The name of the class in errors. */
  readonly title: string;
  /** The name for callers, without the SDK's namespace. */
  readonly name: string;
  readonly maxKeys: number | undefined;
  readonly idleSeconds: number | undefined;
  readonly ageSeconds: number | undefined;
  readonly neverEvicts: boolean;
  readonly keepsUntilIdle: boolean;
  readonly version: number;
  readonly isFenced: boolean;
  /** Undefined unless the class is stored. */
  readonly stateType: StateType | undefined;
  /** By the name of the list. Only an instance shows the names of the lists without a schema. */
  readonly listSchemas: ReadonlyMap<string, Schema>;
  readonly keepSeconds: number | undefined;
  readonly isRecorded: boolean;
  readonly methods: readonly Method[];
}

/** titleOf names a key in messages, such as Chat 'k'. */
export function titleOf({ title }: Definition, key: string): string {
  return `${title} ${show(key)}`;
}

/** describeTimerOnly returns the reason why a call of a method with the option timerOnly is refused. Nodes use the same words. */
export function describeTimerOnly({ title }: Method): string {
  return `${title} has the option timerOnly: only the timers of its key can call this method`;
}

/** encodeArgument returns the JSON values for the argument of a method, or undefined if there is none. */
export function encodeArgument(method: Method, [argument, ...more]: unknown[]): unknown {
  if (more.length > 0) throw new TypeError(`${method.title} accepts one argument, but got ${more.length + 1}`);
  return argument === undefined ? undefined : encodeValue(argument, 'input', `the argument of ${method.title}`);
}

export function encodeResult(method: Method, result: unknown): unknown {
  return encodeValue(result, 'output', `the result of ${method.title}`);
}

/** decodeChunk returns a chunk for a caller. It throws a TypeError if its value would change. */
export function decodeChunk(sent: SentChunk, method: Method): Chunk {
  if (!sent.isJson) return sent;
  const { isJson: _, text, ...rest } = sent;
  try {
    return { text: '', ...rest, value: decodeJson(parseJson(text), 'value', {}) };
  } catch (error) {
    throw new TypeError(`invalid streamed value of ${method.title}: ${messageOf(error)}`);
  }
}
