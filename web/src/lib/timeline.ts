// Calculates the timeline of a run: the phases of its attempts, and a time scale that can shorten long idle periods.
import { duration, num } from './format';
import type { TaskRunInfo } from './types';

export interface Phase { kind: 'wait' | 'sent' | 'run'; from: number; to: number }

export interface Attempt {
  task: TaskRunInfo;
  attempt: number;
  worker: string;
  workerName: string;
  phases: Phase[];
  /** How the attempt ended, such as COMPLETED. Empty while it is running. */
  end: string;
  /** Description of the end, for example that the worker was lost. */
  endText: string;
  /** Error message of the attempt; empty if it has none. */
  error: string;
  /** Time at which a replay or retry started the task again after this attempt; 0 if none has. */
  replayedMs: number;
  /** Whether the attempt failed, or its worker was lost. */
  failed: boolean;
}

const ends = new Set(['COMPLETED', 'FAILED', 'CANCELLED', 'SKIPPED', 'TIMED_OUT', 'SCHEDULING_TIMED_OUT', 'REASSIGNED', 'REPLAYED', 'EVICTED']);
const begins: Record<string, Phase['kind']> = { QUEUED: 'wait', ASSIGNED: 'sent', STARTED: 'run' };

/** Returns the attempts of a task run. Without events, they are calculated from the times of the task run. */
export function attempts(task: TaskRunInfo, now: number): Attempt[] {
  const events = task.events?.length ? task.events : ownTimes(task);
  const out: Attempt[] = [];
  let cur: Attempt | undefined;
  const close = (at: number): void => {
    const last = cur?.phases.at(-1);
    if (last && last.to === Infinity) last.to = Math.max(at, last.from);
  };
  for (const e of events) {
    const at = num(e.atMs);
    const kind = begins[e.code];
    if (kind) {
      if (!cur || cur.end || kind === 'wait') {
        close(at);
        cur = { task, attempt: e.attempt, worker: '', workerName: '', phases: [], end: '', endText: '', error: '', replayedMs: 0, failed: false };
        out.push(cur);
      }
      close(at);
      cur.phases.push({ kind, from: at, to: Infinity });
      if (e.worker) [cur.worker, cur.workerName] = [e.worker, e.workerName];
    } else if (ends.has(e.code) && cur && !cur.end) {
      close(at);
      [cur.end, cur.endText, cur.error] = [e.code, e.text, e.error];
      cur.failed = /FAILED|TIMED_OUT/.test(e.code) || e.cause === 'LEASE_LOST';
    }
    if (e.code === 'REPLAYED' && cur) cur.replayedMs = at;
  }
  close(now);
  return out.filter((a) => a.phases.length > 0);
}

function ownTimes(t: TaskRunInfo): TaskRunInfo['events'] {
  const at = (code: string, atMs: number): TaskRunInfo['events'] =>
    atMs ? [{ atMs: String(atMs), code, attempt: t.attempt, cause: '', text: '', error: '', worker: t.worker, workerName: t.workerName }] : [];
  return [
    ...at('QUEUED', num(t.queuedMs)), ...at('ASSIGNED', num(t.assignedMs)), ...at('STARTED', num(t.startedMs)),
    ...at(t.status, num(t.finishedMs)),
  ];
}

export interface Scale {
  /** Returns the position of a time, from 0 to 1. */
  at: (ms: number) => number;
  breaks: { x: number; width: number; ms: number }[];
  ticks: { x: number; text: string }[];
}

const breakWidth = 0.04;

/** Returns a time scale for the attempts. If collapse is true, it shortens periods in which no worker did anything. */
export function scale(list: Attempt[], collapse: boolean): Scale {
  const phases = list.flatMap((a) => a.phases);
  const from = Math.min(...phases.map((p) => p.from));
  const to = Math.max(...phases.map((p) => p.to), from + 1);
  const gaps = collapse ? idle(phases, from, to) : [];
  const cut = gaps.reduce((sum, g) => sum + g.to - g.from, 0);
  const perMs = (1 - gaps.length * breakWidth) / Math.max(1, to - from - cut);
  const at = (ms: number): number => {
    let x = (Math.min(Math.max(ms, from), to) - from) * perMs;
    for (const g of gaps) {
      if (ms <= g.from) break;
      const inside = Math.min(ms, g.to) - g.from;
      x += (inside / (g.to - g.from)) * breakWidth - inside * perMs;
    }
    return x;
  };
  return { at, breaks: gaps.map((g) => ({ x: at(g.from), width: breakWidth, ms: g.to - g.from })), ticks: ticks(from, to, at, gaps) };
}

function idle(phases: Phase[], from: number, to: number): { from: number; to: number }[] {
  const busy = phases.filter((p) => p.kind !== 'wait').sort((a, b) => a.from - b.from);
  const worked = busy.reduce((sum, p) => sum + p.to - p.from, 0);
  const least = Math.max(2000, worked / 2);
  const out: { from: number; to: number }[] = [];
  let reached = from;
  for (const p of [...busy, { from: to, to }]) {
    if (p.from - reached > least) out.push({ from: reached, to: p.from });
    reached = Math.max(reached, p.to);
  }
  return out.slice(0, 8);
}

const steps = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1e3, 2e3, 5e3, 1e4, 15e3, 3e4, 6e4, 12e4, 3e5, 6e5, 18e5, 36e5, 72e5, 216e5, 864e5];

function ticks(from: number, to: number, at: (ms: number) => number, gaps: { from: number; to: number }[]): Scale['ticks'] {
  const shown = to - from - gaps.reduce((sum, g) => sum + g.to - g.from, 0);
  const step = steps.find((s) => shown / s <= 6) ?? 864e5;
  const out: Scale['ticks'] = [{ x: 0, text: '0' }];
  for (let t = step, n = 0; t <= to - from && n < 10_000; t += step, n++) {
    const x = at(from + t);
    if (gaps.some((g) => from + t > g.from && from + t < g.to)) continue;
    if (x - out[out.length - 1].x >= 0.1 && x < 0.88) out.push({ x, text: duration(t) });
  }
  return out;
}

export interface Lane { worker: string; name: string; rows: Attempt[][] }

/** Groups the attempts by worker. Attempts that overlap are in different rows. */
export function lanes(list: Attempt[]): Lane[] {
  const out = new Map<string, Lane>();
  const begin = (a: Attempt): number => a.phases.find((p) => p.kind !== 'wait')?.from ?? Infinity;
  for (const a of list.filter((x) => x.worker).sort((x, y) => begin(x) - begin(y))) {
    const lane = out.get(a.worker) ?? { worker: a.worker, name: a.workerName || a.worker.slice(0, 8), rows: [] };
    out.set(a.worker, lane);
    const row = lane.rows.find((r) => (r.at(-1)?.phases.at(-1)?.to ?? 0) <= begin(a));
    if (row) row.push(a);
    else lane.rows.push([a]);
  }
  return [...out.values()].sort((a, b) => a.name.localeCompare(b.name));
}
