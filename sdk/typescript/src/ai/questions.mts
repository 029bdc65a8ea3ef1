import { createHash } from 'node:crypto';
import type { ModelMessage } from 'ai';
import { StateError } from '../errors.js';
import { Steps } from '../instances/steps.js';
import { StepScope } from '../scope.js';
import type { Run } from './owner.mjs';
import { showUserMessage } from './turn.mjs';

// A later attempt finds the steps of a run by the run's number. If runs began in another order, one run would get the
// payments of another, so each stored answer has the hash of its question.

/** hashQuestion returns a hash of the last user's message. It omits the instructions, which often contain the time. */
export function hashQuestion(messages: readonly ModelMessage[]): string {
  const question = messages.filter(({ role }) => role === 'user').slice(-1);
  const json = JSON.stringify(question.flatMap(showUserMessage));
  return createHash('sha1').update(json).digest('hex').slice(0, 12);
}

/**
 * checkQuestion compares a run's question with that of its stored answer. An only run may have another question, for example
 * one with the time, because no other run can own its steps. If a second run follows, checkOrder throws.
 */
export function checkQuestion(run: Run, stored: string): void {
  run.hasOtherQuestion ||= stored !== run.question;
  if (run.hasOtherQuestion && run.owner.runs.length > 1) refuse(run);
}

/** refuse throws a StateError, which also ends the run of an outer agent. */
function refuse(run: Run): never {
  throw new StateError(
    `run ${run.number} of an agent had another question in an earlier attempt, so its stored steps don't fit. If the ` +
      'question can change, compute it in a step. If runs can begin in another order, give each run a step of its own',
  );
}

/**
 * checkOrder must precede the requests of a run. It stores the questions as soon as there is a second run. Otherwise, a
 * run that has paid could later get the number of a run without a stored answer, and pay again.
 */
export async function checkOrder(run: Run): Promise<void> {
  const { call, place, scope, runs } = run.owner;
  if (run.number === 1) {
    const name = (place instanceof StepScope ? place.innerPrefix : '') + run.nameStep('question');
    if (!scope.task?.hasSteps || !(await Steps.of(scope).wasStored(name))) return;
  }
  // Before the question is stored: otherwise, the next attempt would take the swapped order for the right one.
  const swapped = runs.find(({ hasOtherQuestion }) => hasOtherQuestion);
  if (swapped) refuse(swapped);
  const checks = runs.slice(0, run.number).map((one) => {
    const { question } = one;
    if (question === undefined) return undefined;
    one.checking ??= call
      .step(one.nameStep('question'), () => question)
      .then((stored) => {
        if (stored !== question) refuse(one);
      });
    return one.checking;
  });
  await Promise.all(checks);
}
