// Short names for the codes that say why a task waits. docs/reference/reasons.md describes the codes.
import { num, words } from './format';
import type { RunInfo, WaitingGroup } from './types';

const labels: Record<string, string> = {
  PARENTS_PENDING: 'Waiting for parents',
  CONDITIONS_PENDING: 'Waiting for event or time',
  CODE_CHANGED: 'Held, code has changed',
  STEP_NOT_REPEATED: 'Step not repeated',
  STEP_WAITS_FOR_ROOM: 'No room for next step',
  STEPS_INTERRUPTED: 'Interrupted by worker',
  WORKFLOW_PAUSED: 'Workflow paused',
  RETRY_BACKOFF: 'Waiting to retry',
  HELD_IN_DOUBT: 'Held after a restore',
  WORKER_SUSPECT: 'Worker not connected',
  DISPATCHED_NOT_STARTED: 'Waiting for worker to start it',
  CONCURRENCY_LIMIT: 'Concurrency limit reached',
  BATCH_PENDING: 'Waiting for batch',
  RATE_LIMIT: 'Waiting for rate limit',
  PIN_WORKER_LOST: 'Pinned worker gone',
  PIN_STATE_GONE: 'State of the run lost',
  PIN_AFFINITY_CONFLICT: 'Pinned worker unsuitable',
  PIN_STREAM_DOWN: 'Pinned worker disconnected',
  PIN_WORKER_DRAINING: 'Drain of pinned worker',
  PIN_WORKER_PAUSED: 'Pinned worker paused',
  PIN_WORKER_FULL: 'Pinned worker full',
  KEY_CLOSING: 'Key closing',
  KEY_STUCK: 'Key can’t be saved',
  KEY_WORKER_AWAY: 'Worker of key away',
  NO_ROOM_FOR_KEY: 'No room for key',
  KEY_TOO_LARGE: 'Key too large',
  NO_WORKER_WITH_RESOURCE: 'No worker with the resource',
  WAITING_FOR_DISK: 'Waiting for disk of folder',
  NEWER_VERSION_AWAITED: 'Waiting for newest version',
  BEHIND_IN_QUEUE: 'Behind other tasks',
  NO_WORKER_REGISTERED: 'No worker registered',
  NO_WORKER_ALIVE: 'No active worker',
  NO_WORKER_FOR_ALL_TASKS: 'No worker for all tasks',
  AFFINITY_UNMET: 'No worker with these labels',
  SLOT_COST_TOO_BIG: 'No worker large enough',
  SLOTS_FULL: 'All workers full',
  SLOTS_TAKEN: 'All slots in use',
  LEASE_NOT_LIVE: 'Worker disconnected',
  WORKER_DRAINED: 'Worker drained',
  WORKER_DRAINING: 'Worker draining',
  WORKER_PAUSED: 'Worker paused',
  STEP_STREAM_CLOSED: 'Stream of steps closed',
  ACTION_MISSING: 'Task not registered',
  LABEL_MISSING: 'Label missing',
  SLOTS_TOO_FEW: 'Too few slots',
  PINNED_ELSEWHERE: 'Run pinned to another worker',
};

/** The labels that differ for calls of classes, unless the node sends a label. */
const callLabels: Record<string, string> = {
  CONCURRENCY_LIMIT: 'Waiting for its turn',
  WORKFLOW_PAUSED: 'Method paused',
  KEY_CLOSING: 'Key leaving memory',
  BEHIND_IN_QUEUE: 'Behind other calls',
  PIN_WORKER_FULL: 'Waiting for a slot',
  PIN_WORKER_LOST: 'Worker of key gone',
  PIN_STREAM_DOWN: 'Worker of key disconnected',
};

/** Reports whether a reason needs no attention, because the tasks start by themselves when their parents have ended. */
export const isPlanned = (code: string): boolean => code === 'PARENTS_PENDING';

/** Reports whether a reason means that the worker of a run is gone. */
export const isLoss = (code = ''): boolean => code === 'PIN_WORKER_LOST' || code === 'PIN_STATE_GONE';

/** Returns the short name of the reason why a run waits and what it is about, for example "Waiting for event" and "order:approved". */
export function waitText({ waitsFor: code, waitsDetail: detail = '', waitsLabel, waitsBehind, call }: RunInfo): [label: string, detail: string] {
  if (waitsLabel) return [waitsLabel, waitsBehind && `behind ${waitsBehind}`];
  if (call) return [reasonLabel(code, true), ''];
  if (code !== 'CONDITIONS_PENDING' || !detail) return [reasonLabel(code), detail];
  return detail === 'sleep' ? ['Sleeping', ''] : detail.startsWith('event ') ? ['Waiting for event', detail.slice(6)] : [reasonLabel(code), detail];
}

/** Returns the short name of a reason. If this page does not know the code, because the node is newer, it returns the words of the code. */
export const reasonLabel = (code: string, isCall = false): string => (isCall ? callLabels[code] : undefined) ?? labels[code] ?? words(code).replace(/^./, (c) => c.toUpperCase());

export const groupLabel = (g: WaitingGroup): string => g.label || reasonLabel(g.code, Boolean(g.subject));

/** Merges the groups that wait for the same reason, for example for different workers. They keep their order. A group of calls gets its class or method as detail. */
export function mergeGroups(groups: WaitingGroup[]): WaitingGroup[] {
  const byLabel = new Map<string, WaitingGroup[]>();
  for (const g of groups) byLabel.set(groupLabel(g), [...(byLabel.get(groupLabel(g)) ?? []), { ...g, detail: g.subject || g.detail }]);
  return [...byLabel.values()].map((same) => (same.length === 1 ? same[0] : {
    ...same[0], detail: `${same[0].detail} and ${same.length - 1} more`, count: String(same.reduce((n, g) => n + num(g.count), 0)),
    atLeast: same.some((g) => g.atLeast), oldestMs: String(Math.max(...same.map((g) => num(g.oldestMs)))),
  }));
}
