import { cli } from '../lib/cli';
import { count, duration, num, plural, shortId, stamp } from '../lib/format';
import { useLive } from '../lib/live';
import { href } from '../lib/route';
import { runTime } from '../lib/runs';
import type { RunInfo, WorkflowVersion } from '../lib/types';
import { Ago, Card, Empty, Facts, Figure, Head, Pending } from '../ui/parts';
import { Sticky, toneOf } from '../ui/status';
import { Table, type Column } from '../ui/table';
import { WorkflowGraph } from './graph';
import { runColumns } from './runs';
import { onLostLabel, WorkflowActs } from './workflows';

/** The number of runs from which the failure rate is calculated. */
const looked = 200;

const versionColumns: Column<WorkflowVersion>[] = [
  { title: 'Version', class: 'main', cell: (v) => <>{count(v.number)}<small class="muted"><code>{shortId(v.id)}</code></small></> },
  { title: 'Tasks', right: true, cell: (v) => v.tasks },
  { title: 'Recent runs', right: true, cell: (v) => count(v.runs) },
  { title: 'Age', right: true, cell: (v) => <Ago ms={num(v.createdMs)} /> },
];

/** The page of a workflow: its graph, its latest runs and their failure rate, and its versions. */
export function Workflow({ name }: { name: string }) {
  const { data, error } = useLive('ListWorkflows', { name });
  const runs = useLive('ListRuns', { workflow: name, limit: looked }).data?.runs;
  const w = data?.workflows[0];
  const line = cli('run list', [], { workflow: name });
  if (!w) return <><Head title={name} cli={line} />{data ? <Empty icon="workflows" title="Workflow not found"><a href={href(['workflows'])}>Show all workflows</a></Empty> : <Pending error={error} />}</>;
  const versions = w.history ?? [];
  return (
    <>
      <Head title={<>{w.name} {w.sticky !== 'NONE' && <Sticky value={w.sticky} />}</>} cli={line} json={w} sub={<>
        <span>{plural(w.definition?.length ?? 0, 'task')}</span>
        <span>{w.workers ? plural(w.workers, 'worker') : <b class="status bad">no worker can run it</b>}</span>
        {w.pause && <span class="status wait">paused, {count(w.pause.waiting)} waiting</span>}
      </>}><WorkflowActs w={w} /></Head>
      {error && <Pending error={error} />}
      {runs ? <Rates runs={runs} name={name} /> : <Pending />}
      {w.definition && w.definition.length > 0 && <Card title="Graph" class="flush"><WorkflowGraph tasks={w.definition} /></Card>}
      <Card class="flush" title="Latest runs" note={<a href={href(['runs'], { workflow: name })}>Show all</a>}>
        {runs?.length ? <Table label="Latest runs" columns={runColumns} rows={runs.slice(0, 10)} id={(r) => r.id} href={(r) => href(['runs', r.id])} /> : <Empty icon="runs" title="No runs yet" />}
      </Card>
      <div class="grid two">
        <Card class="flush" title="Versions" note={`${plural(num(w.versions), 'version')} registered`}><Table label="Versions" columns={versionColumns} rows={versions} id={(v) => v.id} /></Card>
        <Card title="Settings">
          <Facts rows={[
            ['Lost worker', w.sticky !== 'NONE' && (w.sticky === 'HARD' ? onLostLabel(w) : 'run moves')], ['Latest version', versions[0] && stamp(num(versions[0].createdMs))],
            ['Sticky key', w.stickyKey?.expression && <><code>{w.stickyKey.expression}</code> in <a href={href(['keys'], { space: w.stickyKey.space })}>{w.stickyKey.space}</a></>],
            ['Notes', w.notes.join('; ')],
          ]} />
        </Card>
      </div>
    </>
  );
}

function Rates({ runs, name }: { runs: RunInfo[]; name: string }) {
  const over = runs.filter((r) => r.status === 'COMPLETED' || r.status === 'FAILED');
  const failed = over.filter((r) => r.status === 'FAILED').length;
  const lasting = over.map((r) => runTime(r)).sort((a, b) => a - b);
  const waiting = runs.filter((r) => r.waitsFor).length;
  const open = runs.filter((r) => !num(r.finishedMs)).length;
  const share = over.length ? (failed / over.length) * 100 : 0;
  return (
    <div class="figures">
      <Figure label="Failure rate" value={over.length ? `${share > 0 && share < 10 ? share.toFixed(1) : Math.round(share)}%` : '–'}
        note={failed ? <a href={href(['runs'], { workflow: name, status: 'FAILED' })}>{count(failed)} of the latest {plural(over.length, 'run')} failed</a> : over.length ? `none of the latest ${plural(over.length, 'run')} failed` : 'no finished runs'} />
      <Figure label="Duration (median)" value={lasting.length ? duration(lasting[Math.floor((lasting.length - 1) / 2)]) : '–'} note={lasting.length > 0 && `longest ${duration(lasting[lasting.length - 1])}`} />
      <Figure label="Unfinished" value={count(open)} note={waiting ? <a href={href(['runs'], { workflow: name, status: 'WAITING' })}>{count(waiting)} waiting</a> : 'none waiting'} />
      {over.length > 1 && <Figure label="Latest runs" value={<Bars runs={over.slice(0, 40).reverse()} />} note="height: duration" />}
    </div>
  );
}

/** A bar for the duration of each run, the oldest run first. */
function Bars({ runs }: { runs: RunInfo[] }) {
  const top = Math.max(...runs.map((r) => runTime(r)), 1);
  return (
    <span class="run-bars" role="img" aria-label="Durations of the latest runs">
      {runs.map((r) => <i key={r.id} class={toneOf(r.status)} style={{ height: `${10 + (runTime(r) / top) * 90}%` }} title={`${r.status.toLowerCase()} in ${duration(runTime(r))}`} />)}
    </span>
  );
}
