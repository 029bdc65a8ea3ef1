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
