// Carries out the calls of a retry or a replay. Each call of RetryRuns handles a part of the runs.
import { CallError } from './api';
import { num } from './format';
import type { RequestOf, RetryNote, RetryRunsResponse } from './types';

export type RetryRequest = RequestOf<'RetryRuns'>;

/** The sum of the responses so far. */
export interface Totals {
  runs: number;
  tasks: number;
  keptTasks: number;
  skipped: RetryNote[];
  notes: RetryNote[];
  /** Cursor with which the previewed retry begins. */
  start: string;
  /** Cursor of the next call. */
  next: string;
  /** Whether the last part has been handled. */
  done: boolean;
  /** Error of the latest call while that call is being repeated; empty otherwise. */
  trouble: string;
  /** Whether a call has failed. The node may have handled its runs, which the sums then lack. */
  uncertain: boolean;
}

export const noTotals: Totals = { runs: 0, tasks: 0, keptTasks: 0, skipped: [], notes: [], start: '', next: '', done: false, trouble: '', uncertain: false };

/** Adds up the notes with the same code, and keeps the first example of each. */
function mergeNotes(notes: RetryNote[]): RetryNote[] {
  const byCode = new Map<string, RetryNote>();
  for (const n of notes) {
    const known = byCode.get(n.code);
    byCode.set(n.code, known ? { ...known, runs: String(num(known.runs) + num(n.runs)) } : n);
  }
  return [...byCode.values()];
}

/** Reports whether a call can succeed later. Errors without a code come from the network or from a proxy. */
const isTemporary = (e: unknown): boolean =>
  !(e instanceof CallError) || (e.code ? /^(Unavailable|ResourceExhausted|DeadlineExceeded)$/.test(e.code) : !e.status || e.status > 500);

/**
 * Calls send for each part from the cursor from.next on, and passes the new totals to report after each call. It repeats
 * a call after a temporary error, and throws other errors. It returns after the last part, or as soon as isStopped
 * returns true and no call is under way.
 */
export async function eachPart(
  send: (cursor: string) => Promise<RetryRunsResponse>, from: Totals, report: (t: Totals) => void, isStopped: () => boolean, firstPauseMs = 250,
): Promise<Totals> {
  let t = from;
  for (let failures = 0; !t.done && !isStopped();) {
    try {
      const r = await send(t.next);
      failures = 0;
      t = {
        ...t, runs: t.runs + r.runs.length, tasks: t.tasks + num(r.tasks), keptTasks: t.keptTasks + num(r.keptTasks),
        skipped: mergeNotes([...t.skipped, ...r.skipped]), notes: mergeNotes([...t.notes, ...r.notes]),
        start: t.start || r.start, next: r.next, done: !r.next, trouble: '',
      };
      report(t);
    } catch (e) {
      if (!isTemporary(e)) throw e;
      t = { ...t, trouble: (e as Error).message, uncertain: true };
      report(t);
      await new Promise((resume) => { setTimeout(resume, firstPauseMs * 2 ** Math.min(3, failures++)); });
    }
  }
  return t;
}
