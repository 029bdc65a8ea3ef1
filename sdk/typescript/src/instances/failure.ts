import { adapterIfUsed } from '../adapter/sdk.js';
import {
  AppError,
  BadArgumentError,
  CircleError,
  codes,
  NonRetryableError,
  RetryAfterError,
  reasonOf,
  StateError,
  StepInterrupted,
} from '../errors.js';

/** Failure is what an error of a method means for its call. */
export interface Failure {
  readonly code: string;
  readonly reason: string;
  readonly isFinal: boolean;
  readonly retryAfterMs?: number | undefined;
}

export function describeFailure(error: unknown): Failure {
  if (error instanceof AppError || error instanceof StateError || error instanceof StepInterrupted) {
    return { code: error.code, reason: error.message, isFinal: true };
  }
  if (error instanceof BadArgumentError) return { code: codes.badArgument, reason: error.message, isFinal: true };
  return {
    code: codes.crash,
    reason: reasonOf(error),
    isFinal: error instanceof NonRetryableError || error instanceof CircleError || !!adapterIfUsed()?.isFinal(error),
    retryAfterMs: error instanceof RetryAfterError ? error.afterMs : undefined,
  };
}

/**
 * givesUpChanges reports whether the error of Hooks.save says that no retry can help, as a NonRetryableError does.
 * Other final errors, such as an AppError from a helper that methods use too, must not cost an instance its changes.
 */
export function givesUpChanges(error: unknown): boolean {
  if (!(error instanceof Error) || error instanceof AppError || error.cause instanceof CircleError) return false;
  const { isFinal, code } = describeFailure(error.cause);
  return isFinal && code === codes.crash;
}
