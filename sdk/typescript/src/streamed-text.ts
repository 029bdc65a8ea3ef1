import { encodeChunk } from './base/values.js';
import type { Method } from './definition.js';
import type { Task } from './scope.js';

// A chunk can end with the first half of a character, which then waits for the next chunk. A half that nothing
// completes becomes U+FFFD, as in any conversion to UTF-8.

/** Text is the stream of one attempt of a call. */
interface Text {
  readonly method: Method;
  half: string;
}

const texts = new WeakMap<Task, Text>();

/** withText runs one attempt of a call, and then sends the rest of its text. */
export async function withText<T>(task: Task, method: Method, attempt: () => Promise<T>): Promise<T> {
  const text = { method, half: '' };
  texts.set(task, text);
  try {
    return await attempt();
  } finally {
    sendHalf(task, text);
  }
}

/** streamChunk sends an argument of `stream`. Without a task, it only checks the argument. */
export function streamChunk(task: Task | undefined, chunk: unknown): Promise<void> {
  const text = task && texts.get(task);
  const [encoded, isJson] = encodeChunk(chunk, (problem) => text?.method.warnOfChange(problem));
  if (!task) return Promise.resolve();
  if (!text) return task.stream(encoded, isJson); // a free run
  if (isJson) {
    sendHalf(task, text);
    return task.stream(encoded, true);
  }
  const joined = text.half + encoded;
  text.half = /[\ud800-\udbff]/.test(joined.slice(-1)) ? joined.slice(-1) : '';
  return task.stream(replaceHalves(text.half ? joined.slice(0, -1) : joined, text.method));
}

function sendHalf(task: Task, text: Text): void {
  if (text.half) task.stream(replaceHalves(text.half, text.method)).catch(() => {}); // the error also fails the call
  text.half = '';
}

function replaceHalves(text: string, method: Method): string {
  const whole = text.replace(/\p{Cs}/gu, '\ufffd');
  if (whole !== text) method.warnOfChange('the streamed text has half of a character, which arrives as U+FFFD');
  return whole;
}
