// Statistics about pins: how unevenly they are distributed, and how many slots are idle because of them.
import { num } from './format';
import type { PinInfo, WorkerInfo } from './types';

/** Adds up the slots of a worker, without those for shared calls, which would make a full worker look idle. */
export function ofSlots(w: WorkerInfo): { used: number; total: number } {
  const slots = w.slots.filter((x) => x.type !== 'limpet.shared');
  return { used: slots.reduce((s, x) => s + x.used, 0), total: slots.reduce((s, x) => s + x.total, 0) };
}

export interface Column { worker: string; name: string; info?: WorkerInfo; pins: PinInfo[]; more: number }

/** Returns a column for each worker, with at most `cells` of its pins. The worker with the most pins is first. */
export function columns(workers: WorkerInfo[], pins: PinInfo[], cells: number): Column[] {
  const out = new Map<string, Column>();
  for (const w of workers) out.set(w.id, { worker: w.id, name: w.name, info: w, pins: [], more: num(w.pins) });
  for (const p of pins) {
    const c = out.get(p.worker) ?? { worker: p.worker, name: p.workerName || p.worker.slice(0, 8), pins: [], more: 0 };
    out.set(p.worker, c);
    if (c.pins.length < cells) c.pins.push(p);
    else if (!c.info) c.more++;
  }
  for (const c of out.values()) if (c.info) c.more = Math.max(0, c.more - c.pins.length);
  return [...out.values()].sort((a, b) => b.pins.length + b.more - a.pins.length - a.more || a.name.localeCompare(b.name));
}

export interface Skew {
  /** The highest number of pins on one worker, divided by the mean of all workers. */
  ratio: number;
  hottest?: WorkerInfo;
  /** Number of HARD runs with a task that waits for its worker. */
  waiting: number;
  /** Number of idle slots on other workers while these runs wait. */
  idle: number;
}

export function skew(workers: WorkerInfo[], pins: PinInfo[]): Skew {
  const live = workers.filter((w) => w.lease === 'live' && w.mode === 'active');
  const total = live.reduce((s, w) => s + num(w.pins), 0);
  const hottest = live.reduce<WorkerInfo | undefined>((a, w) => (num(w.pins) > num(a?.pins) ? w : a), undefined);
  const stuck = pins.filter((p) => p.strategy === 'HARD' && p.waitingTask && p.whyCode.startsWith('PIN_'));
  const wanted = new Set(stuck.map((p) => p.worker));
  const idle = live.filter((w) => !wanted.has(w.id)).reduce((s, w) => s + ofSlots(w).total - ofSlots(w).used, 0);
  return { ratio: total ? num(hottest?.pins) / (total / live.length) : 0, hottest, waiting: stuck.length, idle: stuck.length ? idle : 0 };
}

/** Returns the pins to lost workers. Tasks that wait for these workers fail after their schedule timeout. */
export const orphaned = (pins: PinInfo[]): PinInfo[] => pins.filter((p) => /^(lost|unknown)/.test(p.lease));

/** Returns the status of the worker that a run is pinned to, without its mode. */
export const workerStatusOf = (p: PinInfo): string => (p.workerStatus || p.lease).split(',')[0] ?? '';
