import { currentScope, type Task } from '../scope.js';
import { describeDrop } from '../wire/assignment.js';
import { type FakeCall, maxMessage } from './fake-call.js';
import type { FakeEvents } from './fake-events.js';

/** maxTextBytes limits the streamed text of a call, and separately the text that its steps record. */
export const maxTextBytes = 8 << 20;

/** textSinkFor passes the text of one attempt to its readers and watchers, and drops it at the limits of a real cluster. */
export function textSinkFor(
  call: FakeCall,
  events: FakeEvents,
  signal: AbortSignal,
): Required<Pick<Task, 'stream' | 'dropText'>> {
  let bytes = 0;
  let isDropped = false;
  const dropText = () => {
    if (isDropped || signal.aborted) return;
    isDropped = true;
    call.add({ text: '', restart: false, dropped: true });
    events.dropText(call);
  };
  const stream = async (text: string, isJson = false) => {
    if (isDropped || signal.aborted || !text) return;
    const size = Buffer.byteLength(text);
    bytes += size + 1;
    if (size > maxMessage)
      currentScope()?.warn(describeDrop(`a chunk has ${size} bytes, but max-message is ${maxMessage}`));
    if (size > maxMessage || bytes > maxTextBytes) return dropText();
    call.add({ text, restart: false, ...(isJson && { isJson }) });
    events.addChunk(call, text, isJson);
  };
  return { stream, dropText };
}
