import type { Scope, Task } from '../scope.js';
import type { StepName } from '../wire/generated.js';
import { keyOf } from './earlier-steps.js';
import { commandToForget, titleOfStep } from './step-values.js';

const maxNamed = 3;
const noteStart = '\nNote: this attempt has got stored answers instead of new ones: ';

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
    const named = [
      ...steps.slice(-maxNamed).map(({ name }) => `the error of ${titleOfStep(name)}`),
      ...calls.slice(-maxNamed).map(([runId, title]) => `the outcome of the call ${title} (run ${runId})`),
    ];
    if (named.length === 0) return '';
    const more = steps.length + calls.length - named.length;
    const [step, call] = [steps.at(-1), calls.at(-1)];
    const cures = [
      step && `${commandToForget(step, this.scope)} lets the step run again`,
      steps.some(({ isAtMostOnce }) => !isAtMostOnce) &&
        "If later steps don't depend on a step's error, give it { independent: true }",
      call && `${commandToForget({ runId: call[0] }, this.scope)} lets the call start again`,
      call && 'To let each retry repeat a failed call, make it in a step with { independent: true }',
      call &&
        (this.scope.task as Task).isTimer &&
        'To poll in a timer, call a shared method, or set the timer again and return',
    ];
    return `${noteStart}${named.join(', ')}${more > 0 ? ` and ${more} more` : ''}. ${cures.filter(Boolean).join('. ')}`;
  }
}

/** withNote appends a note to a reason, in place of the notes of the calls whose failures the reason quotes. */
export function withNote(reason: string, note: string): string {
  const [first, ...rest] = reason.split(noteStart);
  return first + rest.map((text) => text.replace(/^.*/, '')).join('') + note;
}
