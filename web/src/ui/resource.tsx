// Parts that show the amounts of resources that keys hold or wait for.
import { num, plural } from '../lib/format';
import type { ClassResource, KeyResource, WorkerResource } from '../lib/types';
import { Figure, Slots } from './parts';
import { WorkerName } from './worker';

/** Formats an amount. Amounts are whole thousandths, so nothing is lost. */
export const amount = (units: number): string => units.toLocaleString('en-US', { maximumFractionDigits: 3 });

/** The amount that all classes hold on a worker, and the worker's total. */
export function ResourceBar({ r }: { r: WorkerResource }) {
  if (!r.total) return <span class="muted">none, so no keys</span>;
  return <Slots used={r.held} total={r.total} unit={r.name} wide />;
}

export function ResourceFigure({ r }: { r: ClassResource }) {
  const [waiting, tooLarge] = [num(r.waitingKeys), num(r.tooLargeKeys)];
  const notes = [
    r.heldByOthers > 0 && `other classes hold ${amount(r.heldByOthers)}`,
    waiting > 0 && `${plural(waiting, 'key waits', 'keys wait')} for ${amount(r.waiting)}${waiting > 1 ? ' in total' : ''}`,
    tooLarge > 0 && `${plural(tooLarge, 'key fits', 'keys fit')} no worker`,
  ].filter(Boolean);
  return <Figure label={`Resource held: ${r.name}`} value={<>{amount(r.held)} <small>of {amount(r.total)}</small></>} note={notes.join('; ') || `the largest worker has ${amount(r.largestTotal)}`} />;
}

/** Shows whether room is being made for a waiting key. */
export function ResourceWait({ r }: { r: KeyResource }) {
  if (r.isTooLarge) return <b class="status wait">too large for every worker</b>;
  return r.reservedWorker ? <>room is being made on <WorkerName id={r.reservedWorker} name={r.reservedWorkerName} /></> : <>no room is reserved yet</>;
}
