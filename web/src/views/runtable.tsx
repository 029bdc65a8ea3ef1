// The table of runs that several screens show. Calls of classes have no sticky strategy and no tasks in it.
import { runTitle, totalTime } from '../lib/calls';
import { duration, fineDuration, num, shortId } from '../lib/format';
import { now } from '../lib/live';
import { nouns } from '../lib/nouns';
import { isLoss, isPlanned, waitText } from '../lib/reasons';
import { href } from '../lib/route';
import { runTime } from '../lib/runs';
import type { RunInfo } from '../lib/types';
import { KeyName } from '../ui/key';
import { Ago } from '../ui/parts';
import { Status, Sticky } from '../ui/status';
import { Table, type Column } from '../ui/table';
import { WorkerName } from '../ui/worker';

/** How long a run took. This is a separate component, so that the clock doesn't redraw the whole table. */
export function Took({ r }: { r: RunInfo }) {
  return <span>{r.call?.times ? fineDuration(totalTime(r.call)) : duration(runTime(r, num(r.finishedMs) ? 0 : now.value))}</span>;
}

/** The state of a run. If the run waits, this is the reason. */
export function RunState({ r }: { r: RunInfo }) {
  if (r.refusal) return <Status value="REFUSED" label={`refused: ${r.refusal}`} />;
  if (!r.waitsFor || isPlanned(r.waitsFor)) return <Status value={r.status} />;
  const [label, detail] = waitText(r);
  return (
    <span class="state">
      <Status value={isLoss(r.waitsFor) ? 'lost' : 'QUEUED'} label={label} />
      {detail && <small class="muted">{detail}</small>}
    </span>
  );
}

/** The state of a run, with its error if it has failed. */
export function RunResult({ r }: { r: RunInfo }) {
  if (!r.failedTask && !r.error) return <RunState r={r} />;
  return (
    <span class="state failed" title={r.error}>
      {r.refusal ? <RunState r={r} /> : <Status value={r.status} label={r.failedTask && !r.call ? `failed in ${r.failedTask}` : undefined} />}
      <small class="muted clamp">{r.error}</small>
    </span>
  );
}

const columns = (): Column<RunInfo>[] => [
  {
    title: nouns().Run, class: 'main', cell: (r) => (
      <>
        <a href={href(['runs', r.id])}>{runTitle(r)}</a>
        {!r.call && <small class="muted"><code>{shortId(r.id)}</code></small>}
        {r.stickyKey && <small class="muted"><KeyName name={r.stickyKey} /></small>}
      </>
    ),
  },
  { title: 'State', cell: (r) => <RunResult r={r} /> },
  { title: 'Worker', from: 'medium', cell: (r) => <WorkerName id={r.pinnedTo} name={r.pinnedName} /> },
  { title: 'Sticky', from: 'wide', cell: (r) => !r.call && <Sticky value={r.sticky} /> },
  { title: 'Tasks', from: 'medium', right: true, cell: (r) => !r.call && <span class="figure" title="Completed tasks">{r.completed}<span class="muted">/{r.tasks}</span></span> },
  { title: 'Duration', from: 'wide', right: true, cell: (r) => <Took r={r} /> },
  { title: 'Age', right: true, cell: (r) => <Ago ms={num(r.createdMs)} /> },
];

interface Props { label: string; runs: RunInfo[]; withoutWorker?: boolean; picked?: Set<string>; onPick?: (ids: Set<string>) => void }

export function RunTable({ runs, withoutWorker, ...rest }: Props) {
  const hidden = [withoutWorker && 'Worker', ...(runs.every((r) => r.call) ? ['Sticky', 'Tasks'] : [])];
  return <Table {...rest} columns={columns().filter((c) => !hidden.includes(c.title))} rows={runs} id={(r) => r.id} href={(r) => href(['runs', r.id])} />;
}
