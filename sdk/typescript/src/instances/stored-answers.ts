import { showStep } from '../base/step-name.js';
import { repeatsEffect } from '../errors.js';
import type { Scope, Task } from '../scope.js';
import type { StepName } from '../wire/generated.js';
import { keyOf } from './earlier-steps.js';
import { bareCommandToForget, timerHint } from './step-values.js';

const maxNamed = 3;
const noteStart = '\nNote: this attempt has got ';
const noLaterStep = 'no later step, such as a fallback or an undo, depends on its';

/** StoredAnswers remembers the stored errors and the earlier calls that an attempt has got, to explain why a retry can't help. */
export class StoredAnswers {
  readonly #errors = new Map<string, StepName & { readonly isAtMostOnce: boolean }>();
  /** The title of each call, by its run ID. */
  readonly #calls = new Map<string, string>();

  constructor(private readonly scope: Scope) {}

  noteError({ name, count }: StepName, isAtMostOnce: boolean): void {
    this.#errors.set(keyOf({ name, count }), { name, count, isAtMostOnce });
  }

  /** noteResult records that a retry of a step has succeeded, so that its stored errors can't be the cause. */
  noteResult(step: StepName): void {
    if (this.#errors.size > 0) this.#errors.delete(keyOf(step));
  }

  noteCall(runId: string, title: string): void {
    this.#calls.set(runId, title);
  }

  /** describe returns the note for a failed attempt, or an empty text. It names the latest answers, and begins a new line. */
  describe(): string {
    const [steps, calls] = [[...this.#errors.values()], [...this.#calls]];
    const [step, call] = [steps.at(-1), calls.at(-1)];
    if (!step && !call) return '';
    const { isTimer } = this.scope.task as Task;
    const answers = [
      step &&
        `the stored error of the step ${list(steps.map(({ name }) => showStep(name)))}, whose function didn't run again`,
      call &&
        `the earlier outcome of the call ${list(calls.map(([runId, title]) => `${title} (run ${runId})`))}, which wasn't made again`,
    ];
    const option = steps.every(({ isAtMostOnce }) => isAtMostOnce) ? '' : '{ independent: true } or ';
    // The safe ways come first, because the others can repeat a payment.
    const sentences = [
      answers.filter(Boolean).join(', and '),
      'If the failure has another cause, a retry is enough',
      isTimer && 'To start from the top, set the timer again and return',
      isTimer && call && 'To poll, call a shared method',
      steps.some(({ isAtMostOnce }) => isAtMostOnce) && `An at-most-once step ${repeatsEffect}`,
      step &&
        `Use ${option}${bareCommandToForget(step, this.scope)} only if the step has had no effect and ${noLaterStep} error`,
      call && `The call ${repeatsEffect}`,
      call &&
        `Use ${bareCommandToForget({ runId: call[0] }, this.scope)}, or a step with { independent: true } around a call ` +
          `that fails, only if it has had no effect and ${noLaterStep} outcome`,
      timerHint(this.scope),
    ];
    return `${noteStart}${sentences.filter(Boolean).join('. ')}.`;
  }
}

function list(names: readonly string[]): string {
  return names.slice(-maxNamed).join(', ') + (names.length > maxNamed ? ` and ${names.length - maxNamed} more` : '');
}

/** withNote appends a note to a reason, in place of the notes of the calls whose failures the reason quotes. */
export function withNote(reason: string, note: string): string {
  const [first, ...rest] = reason.split(noteStart);
  return first + rest.map((text) => text.replace(/^.*/, '')).join('') + note;
}
