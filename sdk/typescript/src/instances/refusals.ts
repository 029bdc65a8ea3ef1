import { codes, StateError } from '../errors.js';
import { type Scope, StepScope } from '../scope.js';

// A refusal stops a method that could otherwise repeat an effect. The call fails with it even if the method catches it, and
// no further step or call of the attempt begins.

export function scopeOf(place: Scope | StepScope): Scope {
  return place instanceof StepScope ? place.scope : place;
}

/** refuse throws a refusal to the code of a place. If the attempt already has a refusal, it throws that one. */
export function refuse(place: Scope | StepScope, message: string, code: string = codes.stepRefused): never {
  scopeOf(place).refusal ??= { error: new StateError(message, code) };
  throw handOverRefusal(place);
}

export function throwIfRefused(place: Scope | StepScope): void {
  if (scopeOf(place).refusal) throw handOverRefusal(place);
}

function handOverRefusal(place: Scope | StepScope): unknown {
  const { refusal } = scopeOf(place);
  if (place instanceof StepScope) for (const step of place.chain) step.stoppedBy = refusal;
  return refusal?.error;
}
