// Functions for runs and task runs.
import { num } from './format';
import type { CallMinute, CallStats, ListRunsRequest, RunInfo, RunPoint } from './types';

const final = new Set(['COMPLETED', 'FAILED', 'CANCELLED', 'SKIPPED']);

/** Reports whether a run or task run with this status has ended. */
export const isFinal = (status: string): boolean => final.has(status);

/** Returns the status that a run is shown with. A call that has ended with an AppError is REFUSED, not FAILED. */
export const shownStatus = (r: RunInfo): string => (r.refusal ? 'REFUSED' : r.status);

/** Returns the number of failed runs without the refused calls, which the node counts among them. */
export const countFailures = (counts?: CallMinute | CallStats | RunPoint | null): number => num(counts?.failed) - num(counts?.refused);

/** Returns how long a run took, in ms. If it has not finished, this is the time until now. */
export const runTime = (r: RunInfo, now = 0): number => (num(r.finishedMs) || now) - (num(r.startedMs) || num(r.createdMs));

/** The values of the filter `since`, in seconds. */
export const ages: Record<string, number> = { '15m': 900, '1h': 3600, '24h': 86400, '7d': 604800 };

type Query = Record<string, string | undefined>;

/** Returns a local time such as 2026-12-26T14:00 in ms, or undefined if there is no valid time after 1970. */
function timeMs(text = ''): string | undefined {
  const ms = Date.parse(text);
  return ms > 0 ? String(ms) : undefined;
}

/**
 * Returns the filter for the query of an address. Lists, counts and retries all use it, so they select the same runs.
 * The type requires all fields, but the node accepts a request without them.
 */
export const runFilter = (q: Query): ListRunsRequest => ({
  status: q.status, workflow: q.workflow, worker: q.worker, stickyKey: q.key, metadata: q.metadata, idPrefix: q.id, error: q.error, group: q.group,
  sinceSeconds: ages[q.since ?? '']?.toString(), sinceMs: timeMs(q.from), untilMs: timeMs(q.until), byEnd: q.by === 'end' || undefined,
  withoutRefused: q.status === 'FAILED' || undefined,
}) as ListRunsRequest;

/** Returns the value of the flag --since for the query of an address. */
export const sinceFlag = (q: Query): string | undefined => q.from?.replace('T', ' ') ?? (ages[q.since ?? ''] ? q.since : undefined);
