import { showStep } from '../base/step-name.js';
import { repeatsEffect } from '../errors.js';
import type { Scope, Task } from '../scope.js';
import type { StepName } from '../wire/generated.js';
import { keyOf } from './earlier-steps.js';
import { bareCommandToForget, timerHint } from './step-values.js';

const maxNamed = 3;
const noteStart = '\nNote: this attempt has got ';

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
    const stepNames = steps.map(({ name }) => showStep(name));
    const callNames = calls.map(([runId, title]) => `${title} (run ${runId})`);
    const answers = [listAnswers('stored error', 'step', stepNames), listAnswers('earlier outcome', 'call', callNames)];
    const isOptionUseful = !!call || !steps.every(({ isAtMostOnce }) => isAtMostOnce);
    const cures = [
      isOptionUseful && `{ independent: true }${call ? ' (for a failed call, on a step around it)' : ''}`,
      step && bareCommandToForget(step, this.scope),
      call && bareCommandToForget({ runId: call[0] }, this.scope),
    ].filter((cure) => typeof cure === 'string');
    const work = call ? (step ? 'work' : 'call') : 'step';
    // The safe ways come first, because the others can repeat a payment.
    const sentences = [
      `${answers.filter(Boolean).join(', and ')}, which didn't run again`,
      'If the failure has another cause, a retry is enough',
      isTimer && `To start over, set the timer again and return${call ? '; to poll, call a shared method' : ''}`,
      steps.some(({ isAtMostOnce }) => isAtMostOnce) && `An at-most-once step ${repeatsEffect}`,
      `Use ${join(cures, 'or')} only if the ${work} has had no effect ` +
        `and no later step, such as a fallback or an undo, depends on its ${call ? 'outcome' : 'error'}`,
      timerHint(this.scope),
    ];
    return `${noteStart}${sentences.filter(Boolean).join('. ')}.`;
  }
}

/** listAnswers returns a text such as "the stored errors of the steps 'card' and 'mail'", or an empty text without names. */
function listAnswers(answer: string, kind: string, names: readonly string[]): string {
  if (names.length === 0) return '';
  const plural = names.length > 1 ? 's' : '';
  const more = names.length > maxNamed ? [`${names.length - maxNamed} more`] : [];
  return `the ${answer}${plural} of the ${kind}${plural} ${join([...names.slice(-maxNamed), ...more], 'and')}`;
}

function join(texts: readonly string[], word: string): string {
  return texts.length > 1 ? `${texts.slice(0, -1).join(', ')} ${word} ${texts.at(-1)}` : texts.join('');
}

/** withNote appends a note to a reason, in place of the notes of the calls whose failures the reason quotes. */
export function withNote(reason: string, note: string): string {
  const [first, ...rest] = reason.split(noteStart);
  return first + rest.map((text) => text.replace(/^.*/, '')).join('') + note;
}
