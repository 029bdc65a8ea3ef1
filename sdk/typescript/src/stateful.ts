import type { Context } from './base/sdk-types.js';
import { encodeChunk } from './base/values.js';
import { NonRetryableError } from './errors.js';
import { currentStep, isLateWork, type Scope, type StepScope, sharedScopeOf, type Task } from './scope.js';
import type { KeyState } from './state/key-state.js';

/** Binding connects an instance to its key, and to the task that has the key's turn. Shared calls have only scopes. */
export interface Binding {
  readonly key: string;
  readonly fence: number;
  task: Task | undefined;
  /** The running method or hook. */
  scope?: Scope | undefined;
  /** Set before the instance of a stored class is created. */
  state?: KeyState;
  /** Is called instead of sending text that belongs to no running call. */
  dropText(): void;
  /** Only a trial has it. It returns the object that the constructors of the subclasses get as `this`. */
  readonly wrap?: ((instance: Stateful) => Stateful) | undefined;
}

// A variable passes the binding to the constructor, so that subclasses need no constructor of their own.
let nextBinding: Binding | undefined;

/** bindingOf is for Stored. A member of Stateful could collide with a member of a user's subclass. */
export let bindingOf: (instance: Stateful) => Binding;

/** construct creates an instance whose field initializers can already read the key and the fence. */
export function construct(type: new () => object, binding: Binding): Stateful {
  nextBinding = binding;
  try {
    return new type() as Stateful;
  } finally {
    nextBinding = undefined;
  }
}

/**
 * Stateful is the base of classes that have one instance for each key. Callers can call all methods of a subclass,
 * except for the hooks and for methods whose names start with `#` or `_`.
 */
export abstract class Stateful {
  readonly #binding: Binding;

  /** The latest call of a method with the option `save`. Store it with the state, and restore it in `load`. */
  lastCall: string | null = null;

  static {
    bindingOf = (instance) => instance.#binding;
  }

  constructor() {
    if (!nextBinding) {
      throw new TypeError(`only a worker can create a ${new.target.name}; in tests, use FakeCluster of limpet/testing`);
    }
    this.#binding = nextBinding;
    nextBinding = undefined;
    // biome-ignore lint/correctness/noConstructorReturn: only this lets a trial see the fields of a subclass
    if (this.#binding.wrap) return this.#binding.wrap(this);
  }

  /** Runs before the first call, when the key arrives at the worker. */
  load?(): unknown;

  /**
   * Runs before the key leaves, after each call with the option `save`, and before it if other methods have run. A class
   * with this hook needs the option `saves`. If it fails while the key leaves, it is tried again until it succeeds or throws
   * a `NonRetryableError`.
   */
  save?(): unknown;

  /** Runs once whenever the instance leaves memory, with or without a save, and also if `load` has failed. */
  close?(): unknown;

  get key(): string {
    return this.#binding.key;
  }

  /** A number that grows whenever the key is given to a worker. A store should refuse writes with a lower fence. */
  get fence(): number {
    return this.#binding.fence;
  }

  /** The ID of the current call's run. All attempts of a call have the same ID. */
  get runId(): string {
    return this.#task('runId').runId;
  }

  /** Aborts when the current call is cancelled or times out. The key's next call waits until the method returns, unless it is shared. */
  get signal(): AbortSignal {
    return this.#task('signal').signal;
  }

  /** The published SDK's context of the current call. */
  get context(): Context<unknown> {
    const { context } = this.#task('context');
    if (!context)
      throw new Error(
        'context is missing in a save without a free run; in a test, pass a mock in the option context of FakeCluster',
      );
    return context;
  }

  /**
   * Sends text, or any other JSON value except null, to the caller. The call ends only after all chunks have been sent.
   * Background work that `load` has started streams to the running call.
   */
  stream(chunk: string | number | boolean | object): Promise<void> {
    const task = isLateWork(this, this.key) ? undefined : this.#currentTask;
    const sending = streamChunk(task, chunk);
    if (!task) this.#binding.dropText();
    sending.catch(() => {}); // the error also fails the call, so a method needn't await this promise
    return sending;
  }

  get #currentTask(): Task | undefined {
    return (sharedScopeOf(this.#binding) ?? this.#binding).task;
  }

  #task(member: string): Task {
    const task = this.#currentTask;
    if (!task) throw new Error(`${member} is available only during a call, load or save`);
    return task;
  }
}

// A chunk can end with the first half of a character, which then waits for the next chunk. A half that nothing completes
// would arrive as U+FFFD, so it is an error.

/** Text is the stream of one attempt of a call. */
interface Text {
  half: string;
}

const texts = new WeakMap<Task, Text>();

const anyHalf = /\p{Cs}/u;
const firstHalfAtEnd = /[\ud800-\udbff]$/;

/** withText runs one attempt of a call. */
export async function withText<T>(task: Task, attempt: () => Promise<T>): Promise<T> {
  texts.set(task, { half: '' });
  return attempt();
}

/** checkTextEnd throws if the text of a method that has returned ends inside a character. */
export function checkTextEnd(task: Task): void {
  checkCharacters(texts.get(task)?.half ?? '');
}

function checkCharacters(text: string): void {
  if (!anyHalf.test(text)) return;
  throw new NonRetryableError(
    'the streamed text has half of a character (a lone surrogate), which would arrive as U+FFFD: ' +
      'cut texts between characters, or write `this.stream(text.toWellFormed())`',
  );
}

/** streamChunk sends an argument of `stream`. Without a task, it only checks the argument. */
function streamChunk(task: Task | undefined, chunk: unknown): Promise<void> {
  const [encoded, isJson] = encodeChunk(chunk);
  if (!task) return Promise.resolve();
  const half = texts.get(task)?.half ?? '';
  checkCharacters(isJson ? half : (half + encoded).replace(firstHalfAtEnd, ''));
  const step = currentStep();
  return streamEncoded(task, step?.scope.task === task ? step : undefined, encoded, isJson);
}

/** dropText discards the further text of an attempt, because a replayed step lacks chunks. The step's outer steps lack them too. */
export function dropText(task: Task, outer: StepScope | undefined): void {
  for (const step of outer?.chain ?? []) step.lacksChunks = true;
  task.dropText?.();
}

/** streamEncoded sends a result of encodeChunk, and records it in the step, if there is one. */
export function streamEncoded(
  task: Task,
  step: StepScope | undefined,
  encoded: string,
  isJson: boolean,
): Promise<void> {
  if (encoded) step?.recordChunk(encoded, isJson);
  const text = texts.get(task);
  if (!text) return task.stream(encoded, isJson); // a free run
  if (isJson) {
    if (text.half) task.stream(replaceHalves(text.half)).catch(() => {}); // the error also fails the call
    text.half = '';
    return task.stream(encoded, true);
  }
  const joined = text.half + encoded;
  text.half = firstHalfAtEnd.test(joined.slice(-1)) ? joined.slice(-1) : '';
  return task.stream(replaceHalves(text.half ? joined.slice(0, -1) : joined));
}

/** replaceHalves is for the replay of a step, whose stored chunks can have halves from an earlier release. */
function replaceHalves(text: string): string {
  return text.replace(/\p{Cs}/gu, '\ufffd');
}
