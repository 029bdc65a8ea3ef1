import { codes, StateError } from '../errors.js';
import type { Scope, StepStore, Task } from '../scope.js';
import { maxNoteBytes } from '../state/limits.js';

/**
 * putNote stores JSON with the key of a stored class at once, so that it stays if the call fails or is cancelled. Later
 * calls get it as `task.note`, until the call that has stored it last commits. It throws if the attempt is over.
 */
export async function putNote(scope: Scope, json: string): Promise<void> {
  const task = scope.task as Task;
  const size = Buffer.byteLength(json);
  if (size > maxNoteBytes) {
    throw new StateError(`the note of the key has ${size} bytes, but the limit is ${maxNoteBytes}`, codes.stateLimit);
  }
  task.signal.throwIfAborted();
  const store = task.steps as StepStore;
  if ((await store.putNote(json)).isStale) store.cancelAttempt();
  task.signal.throwIfAborted();
}
