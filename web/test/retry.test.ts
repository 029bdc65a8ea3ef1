import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CallError } from '../src/lib/api';
import { eachPart, noTotals } from '../src/lib/retry';
import type { RetryRunsResponse } from '../src/lib/types';

const part = (next: string, exampleRun: string): RetryRunsResponse => ({
  runs: ['a', 'b'], tasks: '2', keptTasks: '4', workflows: [], notes: [], skipped: [{ code: 'STATE_GONE', runs: '3', exampleRun, text: '' }], next, start: 'start',
});

/** Runs eachPart against a list of responses and errors, and returns the totals and the cursors of the calls. */
async function play(responses: (RetryRunsResponse | Error)[], maxCalls = Infinity) {
  const cursors: string[] = [];
  const send = async (cursor: string): Promise<RetryRunsResponse> => {
    const r = responses[cursors.push(cursor) - 1];
    if (r instanceof Error) throw r;
    return r;
  };
  return { totals: await eachPart(send, noTotals, () => undefined, () => cursors.length >= maxCalls, 0), cursors };
}

test('the parts of a retry are added up', async () => {
  const { totals } = await play([part('2', 'first'), part('', 'second')]);
  assert.deepEqual(totals, { ...noTotals, runs: 4, tasks: 4, keptTasks: 8, start: 'start', done: true, skipped: [{ code: 'STATE_GONE', runs: '6', exampleRun: 'first', text: '' }] });
});

test('a call is repeated with the same cursor only after a temporary error', async () => {
  for (const e of [new CallError('', 503, 'Unavailable'), new CallError('', 429, 'ResourceExhausted'), new CallError('', 0), new CallError('', 502), new TypeError('cut off')]) {
    const { totals, cursors } = await play([part('2', ''), e, part('', '')]);
    assert.deepEqual([cursors, totals.runs, totals.uncertain, totals.trouble], [['', '2', '2'], 4, true, '']);
  }
  for (const e of [new CallError('', 403, 'PermissionDenied'), new CallError('', 501, 'Unimplemented'), new CallError('', 404)]) await assert.rejects(play([e]), e);
});

test('a stopped retry counts the call that was under way, and keeps its cursor', async () => {
  const { totals } = await play([part('2', ''), part('', '')], 1);
  assert.deepEqual([totals.runs, totals.next, totals.done], [2, '2', false]);
});
