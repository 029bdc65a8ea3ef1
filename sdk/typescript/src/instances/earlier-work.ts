import { outerStepsOf, prefixInside } from '../base/step-name.js';
import { untilAborted, within } from '../base/waiting.js';
import { repeatsEffect } from '../errors.js';
import { type Scope, stepStatuses, type Task } from '../scope.js';
import type { ChildKeyInfo, MethodStep, StepName } from '../wire/generated.js';
import { idOfStep, isAtMostOnce } from './earlier-steps.js';
import { decodeChildCounts, type StoredCounts } from './step-errors.js';
import { commandToForget, titleOfStep } from './step-values.js';

/** Parallel branches get this long to ask for their work. */
const patienceMs = 10_000;
const idLength = 36;

/**
 * EarlierWork knows which steps and calls of earlier attempts this attempt has asked for.
 *
 * If a deploy has renamed a step that runs at most once, or the argument of such a call has a new timestamp, the work looks
 * new, and would pay again. So new work of this kind begins only after the attempt has asked for all earlier work of this kind.
 */
export class EarlierWork {
  /** By the stored name, the highest count that the attempt has asked for. */
  readonly #requestedSteps = new Map<string, number>();
  readonly #requestedCalls = new Set<string>();
  /** The results of prefixInside for the steps that the store has answered. Their inner steps and calls aren't missed. */
  readonly #answered = new Set<string>();
  #steps: readonly MethodStep[] = [];
  #stepsById: Map<string, StepName> | undefined;
  /** The work that runs at most once. hasUnasked removes entries from the end until it finds an unasked one. */
  #unaskedSteps: StepName[] = [];
  #unaskedCalls: ChildKeyInfo[] = [];
  readonly #waiters = new Set<() => void>();

  constructor(private readonly scope: Scope) {}

  setSteps(steps: readonly MethodStep[]): void {
    this.#steps = steps;
    this.#unaskedSteps = steps.filter(isAtMostOnce).reverse();
  }

  setCalls(calls: readonly ChildKeyInfo[]): void {
    // No later attempt can ask for the call of a hook. Release 0.4.0 has given those calls a bare UUID.
    const isOfHook = (key: string) => key.startsWith('hook-') || key.length === idLength;
    this.#unaskedCalls = calls.filter((call) => call.isAtMostOnce && !call.isContinued && !isOfHook(call.key));
  }

  noteStep({ name, count }: StepName): void {
    this.#requestedSteps.set(name, Math.max(count, this.#requestedSteps.get(name) ?? 0));
    this.#wake();
  }

  noteCall(childKey: string): void {
    this.#requestedCalls.add(childKey);
    this.#wake();
  }

  noteAnswer(step: StepName): void {
    this.#answered.add(prefixInside(step));
    this.#wake();
  }

  wasAsked({ name, count }: StepName): boolean {
    return count <= (this.#requestedSteps.get(name) ?? 0) || this.#isInsideAnswered(name);
  }

  /** True while the attempt hasn't asked for all earlier work that runs at most once. */
  get hasUnasked(): boolean {
    const [steps, calls] = [this.#unaskedSteps, this.#unaskedCalls];
    while (steps.length > 0 && this.wasAsked(steps.at(-1) as StepName)) steps.pop();
    while (calls.length > 0 && this.#wasCallAsked((calls.at(-1) as ChildKeyInfo).key)) calls.pop();
    return steps.length > 0 || calls.length > 0;
  }

  /** awaitAsking waits until nothing is unasked. If the time ends first, it returns the refusal for the work `title`. */
  async awaitAsking(title: string): Promise<string | undefined> {
    if (!this.hasUnasked) return undefined;
    let wake = () => {};
    const asked = new Promise<void>((resolve) => {
      wake = resolve;
    });
    this.#waiters.add(wake);
    await within(patienceMs, untilAborted(asked, [(this.scope.task as Task).signal])).finally(() =>
      this.#waiters.delete(wake),
    );
    if (!this.hasUnasked) return undefined;
    const [step, call] = [this.#unaskedSteps.at(-1), this.#unaskedCalls.at(-1) as ChildKeyInfo];
    const earlier = step ? titleOfStep(step.name) : `a call of ${call.workflow} (run ${call.runId})`;
    return (
      `${title} runs at most once, and can't begin: an earlier attempt has begun ${earlier}, which also runs at most ` +
      "once, and this attempt hasn't asked for it. If both are the same work, deploy code that uses the old name or " +
      `the old argument. The earlier work ${repeatsEffect}, so use ${commandToForget(step ?? call, this.scope)} ` +
      'only if it has had no effect'
    );
  }

  #wake(): void {
    if (this.#waiters.size > 0 && !this.hasUnasked) for (const wake of this.#waiters) wake();
  }

  #wasCallAsked(childKey: string): boolean {
    if (this.#requestedCalls.has(childKey)) return true;
    this.#stepsById ??= new Map(
      this.#steps.flatMap(namesIn).map((step) => [idOfStep(this.scope.task as Task, step), step]),
    );
    const step = this.#stepsById.get(childKey.slice(0, idLength));
    return !!step && this.#isInsideAnswered(prefixInside(step));
  }

  #isInsideAnswered(name: string): boolean {
    let prefix = '';
    return outerStepsOf(name).some((outer) => {
      prefix += `${outer}\0`;
      return this.#answered.has(prefix);
    });
  }
}

/** namesIn returns a stored step, and for an error also the unfinished inner steps that have made calls. */
function namesIn(entry: MethodStep): StepName[] {
  const withInner = (step: StepName, counts: StoredCounts | undefined): StepName[] => [
    step,
    ...(counts?.[2] ?? []).flatMap(([name, count, inner]) =>
      withInner({ name: prefixInside(step) + name, count }, inner),
    ),
  ];
  return withInner(entry, entry.status === stepStatuses.done ? undefined : decodeChildCounts(entry));
}
