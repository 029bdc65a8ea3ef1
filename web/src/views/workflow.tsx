import { cli } from '../lib/cli';
import { count, duration, num, percent, plural, shortId, stamp } from '../lib/format';
import { useLive } from '../lib/live';
import { href } from '../lib/route';
import { countFailures } from '../lib/runs';
import type { WorkflowVersion } from '../lib/types';
import { Ago, Card, Empty, Facts, Figure, Head, Pending } from '../ui/parts';
import { Sticky } from '../ui/status';
import { Table, type Column } from '../ui/table';
import { WorkflowGraph } from './graph';
import { refusedNote } from './refusals';
import { RunTable } from './runtable';
import { RunCharts, SpanTabs, useRunStats, type RunStats } from './stats';
import { onLostLabel, WorkflowActs } from './workflows';

const versionColumns: Column<WorkflowVersion>[] = [
  { title: 'Version', class: 'main', cell: (v) => <>{count(v.number)}<small class="muted"><code>{shortId(v.id)}</code></small></> },
  { title: 'Tasks', right: true, cell: (v) => v.tasks },
  { title: 'Recent runs', right: true, cell: (v) => count(v.runs) },
  { title: 'Age', right: true, cell: (v) => <Ago ms={num(v.createdMs)} /> },
];

const lostWorkerOfClass = <>The key moves to another worker, and its calls continue there. Under <code>limpet agent --state disk</code>, the key stays, and its calls wait for the restart.</>;

/** The page of a workflow: its failure rate and charts, its graph, its latest runs and its versions. */
export function Workflow({ name }: { name: string }) {
  const { data, error } = useLive('ListWorkflows', { name });
  const runs = useLive('ListRuns', { workflow: name, limit: 10 }).data?.runs;
  const stats = useRunStats(name);
  const w = data?.workflows[0];
  const line = cli('run list', [], { workflow: name });
  if (!w) return <><Head title={name} cli={line} />{data ? <Empty icon="workflows" title="Workflow not found"><a href={href(['workflows'])}>Show all workflows</a></Empty> : <Pending error={error} />}</>;
  const versions = w.history ?? [];
  return (
    <>
      <Head title={<>{w.name} {w.sticky !== 'NONE' && !w.className && <Sticky value={w.sticky} />}</>} cli={line} json={w} sub={<>
        {w.className ? <span>{w.name === `${w.className}-free` ? 'saves and closes the keys' : 'a method'} of the class <a href={href(['classes', w.className])}>{w.className}</a></span>
          : <span>{plural(w.definition?.length ?? 0, 'task')}</span>}
        <span>{w.workers ? plural(w.workers, 'worker') : <b class="status bad">no worker can run it</b>}</span>
        {w.pause && <span class="status wait">paused, {count(w.pause.waiting)} waiting</span>}
      </>}><SpanTabs /><WorkflowActs w={w} /></Head>
      {error && <Pending error={error} />}
      <Rates stats={stats} name={name} />
      <RunCharts stats={stats} />
      {!w.className && w.definition && w.definition.length > 0 && <Card title="Graph" class="flush"><WorkflowGraph tasks={w.definition} /></Card>}
      <Card class="flush" title="Latest runs" note={<><a href={href(['failures'], { workflow: name })}>Failures</a> · <a href={href(['runs'], { workflow: name })}>Show all</a></>}>
        {!runs ? <Pending /> : runs.length ? <RunTable label="Latest runs" runs={runs} /> : <Empty icon="runs" title="No runs yet" />}
      </Card>
      <div class="grid two">
        <Card class="flush" title="Versions" note={`${plural(num(w.versions), 'version')} registered`}><Table label="Versions" columns={versionColumns} rows={versions} id={(v) => v.id} /></Card>
        <Card title="Settings">
          <Facts rows={[
            ['Lost worker', w.className ? lostWorkerOfClass : w.sticky !== 'NONE' && (w.sticky === 'HARD' ? onLostLabel(w) : 'run moves')],
            ['Latest version', versions[0] && stamp(num(versions[0].createdMs))],
            ['Sticky key', !w.className && w.stickyKey?.expression && <><code>{w.stickyKey.expression}</code> in <a href={href(['keys'], { space: w.stickyKey.space })}>{w.stickyKey.space}</a></>],
            ['Notes', w.notes.join('; ')],
          ]} />
        </Card>
      </div>
    </>
  );
}

function Rates({ stats: { span, total, failures, error }, name }: { stats: RunStats; name: string }) {
  if (!total) return <Pending error={error} />;
  const { waiting } = total;
  const failed = countFailures(total);
  const ended = total.completed + total.failed;
  return (
    <div class="figures">
      <Figure label={`Failure rate in the last ${span}`} value={ended ? percent(failed, ended) : '–'}
        note={<>{failed ? <a href={failures}>{count(failed)} of {plural(ended, 'run')} failed</a> : ended ? `none of ${plural(ended, 'run')} failed` : 'no finished runs'}{refusedNote(total)}</>} />
      <Figure label="Duration (median)" value={ended ? duration(total.medianMs) : '–'} note={ended > 0 && `95% within ${duration(total.p95Ms)}`} />
      <Figure label="Unfinished" value={count(total.running + waiting)} note={waiting ? <a href={href(['runs'], { workflow: name, status: 'WAITING' })}>{count(waiting)} waiting</a> : 'none waiting'} />
    </div>
  );
}
