import { isMethodOf } from '../lib/calls';
import { shortId } from '../lib/format';
import { reasonLabel } from '../lib/reasons';
import { href } from '../lib/route';
import type { PinInfo } from '../lib/types';
import { KeyName } from '../ui/key';
import { Lasting } from '../ui/parts';
import { Status, Sticky } from '../ui/status';
import type { Column } from '../ui/table';
import { WorkerName } from '../ui/worker';

/** Returns "call" for the call of a method, and otherwise the strategy of the pin. */
export const pinKind = (p: PinInfo): string => (isMethodOf(p.workflow, p.stickyKey) ? 'call' : p.strategy);

export function PinKind({ p }: { p: PinInfo }) {
  return pinKind(p) === 'call' ? <span class="tag">call</span> : <Sticky value={p.strategy} />;
}

/** The columns for a list of pins. The page of a worker omits the worker column. */
export function pinColumns(worker: boolean, at: number): Column<PinInfo>[] {
  const all: (Column<PinInfo> | false)[] = [
    { title: 'Run', class: 'main', cell: (p) => <><a href={href(['runs', p.runId], { tab: 'pin' })}>{p.workflow || 'unknown workflow'}</a><small class="muted"><code>{shortId(p.runId)}</code></small></> },
    { title: 'Sticky', cell: (p) => <PinKind p={p} /> },
    { title: 'Key', from: 'wide', cell: (p) => (p.stickyKey ? <KeyName name={p.stickyKey} /> : <span class="muted">–</span>) },
    worker && { title: 'Worker', cell: (p) => <WorkerName id={p.worker} name={p.workerName} /> },
    {
      title: 'Wait reason', from: 'medium', cell: (p) => (p.waitingTask
        ? <span title={p.why}><Status value="QUEUED" label={p.whyLabel || reasonLabel(p.whyCode)} /></span>
        : <span class="muted">not waiting</span>),
    },
    { title: 'Moved', from: 'wide', right: true, cell: (p) => (p.moves ? `${p.moves}×` : <span class="muted">never</span>) },
    { title: 'Pinned for', right: true, cell: (p) => <Lasting seconds={p.ageSeconds} at={at} /> },
  ];
  return all.filter((c) => c !== false);
}
