import { isError, messageOf, reasonOf } from '../errors.js';

// Stack traces that show the user's code, and the packages that this code has called.

/** The folder of the library, as frames spell it. It is undefined in a bundle, whose file also has the user's code. */
const libraryFolder = /^ +at (?:[^(\n]* \()?(.*[\\/])base[\\/]stack\.[jt]s:\d/m.exec(String(new Error().stack))?.[1];
const nodeInternal = /(?:at (?:async )?|\()node:/;
/** Built-in functions and the library's dependencies appear only if the user's code has called them. */
const dependency = /\((?:<anonymous>|native|index \d+)\)$|[\\/]node_modules[\\/]@(?:hatchet-dev|opentelemetry)[\\/]/;
/** These modules of the library start methods, hooks and other steps. Frames after them don't belong to the step. */
const stepRunner = /[\\/](?:instances[\\/][\w-]+|times)\.[jt]s:\d/;
const maxErrors = 20;
const notes = new WeakMap<Error, string>();

/** addNote adds a line to the stack of an error, and to the result of stackOf. The message doesn't change. */
export function addNote(error: Error, note: string): void {
  notes.set(error, `    ${note}`);
  error.stack = `${error.stack}\n    ${note}`;
}

/** stackOf returns the frames of an error, and of its causes and members. It is empty if none belongs to the user's code. */
export function stackOf(error: unknown, seen = new Set<unknown>()): string {
  if (!isError(error) || seen.has(error) || seen.size >= maxErrors) return '';
  seen.add(error);
  const note = notes.get(error);
  const frames = [...userFrames(error), ...(note ? [note] : [])];
  const members: unknown[] = error instanceof AggregateError ? [...error.errors] : [];
  if (frames.length === 0 && members.length === 0) return stackOf(error.cause, seen); // such as the error of a hook
  const causes = [...members, error.cause].flatMap((cause) => {
    const stack = stackOf(cause, seen);
    return stack ? [`  caused by ${reasonOf(cause)}`, stack] : [];
  });
  return [...frames, ...causes].join('\n');
}

function userFrames(error: Error): string[] {
  const [stack, message] = [String(error.stack ?? ''), messageOf(error)];
  const first = stack.indexOf('\n    at ', stack.indexOf(message) + message.length);
  const frames: string[] = [];
  let keptCount = 0; // the frames up to the last frame of the user's code
  for (const frame of first < 0 ? [] : stack.slice(first + 1).split('\n')) {
    if (libraryFolder && frame.includes(libraryFolder)) {
      if (keptCount > 0 && stepRunner.test(frame)) break;
      frames.length = keptCount;
    } else if (!nodeInternal.test(frame) && frame !== notes.get(error)) {
      frames.push(frame);
      if (!dependency.test(frame)) keptCount = frames.length;
    }
  }
  return frames.slice(0, keptCount);
}
