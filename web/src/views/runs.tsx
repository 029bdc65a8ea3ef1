import { useEffect, useState } from 'preact/hooks';
import { call, may } from '../lib/api';
import { cli } from '../lib/cli';
import { count, duration, num, plural, shortId } from '../lib/format';
import { now, useLive } from '../lib/live';
import { savedFilters } from '../lib/prefs';
import { isLoss, isPlanned, waitText } from '../lib/reasons';
import { href, route, setQuery } from '../lib/route';
import { runTime } from '../lib/runs';
import type { RunInfo } from '../lib/types';
import { ask, say } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Ago, Card, Empty, Head, Pending, Tabs } from '../ui/parts';
import { Status, Sticky } from '../ui/status';
import { Pages, Table, type Column } from '../ui/table';
import { WorkerName } from '../ui/worker';
import { startRun } from './start';

const states = ['', 'RUNNING', 'WAITING', 'FAILED', 'COMPLETED', 'CANCELLED'];
const titles: Record<string, string> = { '': 'All', RUNNING: 'Running', WAITING: 'Waiting', FAILED: 'Failed', COMPLETED: 'Completed', CANCELLED: 'Cancelled' };
const filters = ['workflow', 'worker', 'key', 'metadata', 'id'] as const;
const hints: Record<string, string> = { workflow: 'Workflow', worker: 'Worker', key: 'Sticky key', metadata: 'Metadata k=v', id: 'Run ID' };
const ages: Record<string, number> = { '': 0, '15m': 900, '1h': 3600, '24h': 86400, '7d': 604800 };

/** How long a run took. This is a separate component, so that the clock doesn't redraw the whole table. */
export function Took({ r }: { r: RunInfo }) {
  return <span>{duration(runTime(r, num(r.finishedMs) ? 0 : now.value))}</span>;
}

/** The state of a run. If the run waits, this is the reason. */
export function RunState({ r }: { r: RunInfo }) {
  if (!r.waitsFor || isPlanned(r.waitsFor)) return <Status value={r.status} />;
  const [label, detail] = waitText(r.waitsFor, r.waitsDetail);
  return (
    <span class="state">
      <Status value={isLoss(r.waitsFor) ? 'lost' : 'QUEUED'} label={label} />
      {detail && <small class="muted">{detail}</small>}
    </span>
  );
}

export const runColumns: Column<RunInfo>[] = [
  {
    title: 'Run', class: 'main', cell: (r) => (
      <>
        <a href={href(['runs', r.id])}>{r.workflow || 'unknown workflow'}</a>
        <small class="muted"><code>{shortId(r.id)}</code></small>
      </>
    ),
  },
  { title: 'State', cell: (r) => <RunState r={r} /> },
  { title: 'Worker', from: 'medium', cell: (r) => <WorkerName id={r.pinnedTo} name={r.pinnedName} /> },
  { title: 'Sticky', from: 'wide', cell: (r) => <Sticky value={r.sticky} /> },
  { title: 'Tasks', from: 'medium', right: true, cell: (r) => <span class="figure">{r.tasks - r.open}<span class="muted">/{r.tasks}</span></span> },
  { title: 'Duration', from: 'wide', right: true, cell: (r) => <Took r={r} /> },
  { title: 'Age', right: true, cell: (r) => <Ago ms={num(r.createdMs)} /> },
];

export function Runs() {
  const q = route.value.query;
  const [cursors, setCursors] = useState<string[]>([]);
  const [picked, setPicked] = useState(new Set<string>());
  const asked = JSON.stringify(q);
  useEffect(() => {
    setCursors([]);
    setPicked(new Set());
  }, [asked]);
  const age = ages[q.since ?? ''];
  const request = {
    status: q.status, workflow: q.workflow, worker: q.worker, stickyKey: q.key, metadata: q.metadata, idPrefix: q.id,
    sinceSeconds: age ? String(age) : undefined, limit: 100, cursor: cursors.at(-1),
  };
  const { data, error } = useLive('ListRuns', request);
  const filtered = Object.keys(q).length > 0;
  const line = cli('run list', [], { status: q.status?.toLowerCase(), workflow: q.workflow, worker: q.worker, key: q.key, label: q.metadata, since: q.since === '7d' ? '168h' : q.since });
  return (
    <>
      <Head title="Runs" cli={line} json={data}>
        {may('client') && <button type="button" class="primary" onClick={() => startRun()}><Icon name="play" size={14} /> Start a run</button>}
      </Head>
      <Filters />
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.runs.length === 0 ? <NoRuns filtered={filtered} /> : (
        <Card class="flush">
          {picked.size > 0 && <Bulk picked={picked} clear={() => setPicked(new Set())} />}
          <Table label="Runs" columns={runColumns} rows={data.runs} id={(r) => r.id} href={(r) => href(['runs', r.id])}
            picked={picked} onPick={may('client') ? setPicked : undefined} />
          <Pages cursors={cursors} next={data.next ?? ''} onMove={setCursors} shown={`${plural(data.runs.length, 'run')}${data.more ? ' on this page' : ''}`} />
        </Card>
      )}
    </>
  );
}

function Filters() {
  const q = route.value.query;
  const workflows = useLive('ListWorkflows', {}).data?.workflows ?? [];
  const known = savedFilters.value.some((f) => JSON.stringify(f.query) === JSON.stringify(q));
  const save = (): void => ask({
    title: 'Save this filter', act: 'Save', fields: [{ name: 'name', label: 'Name', required: true }],
    run: async ({ name }) => { savedFilters.value = [...savedFilters.value.filter((f) => f.name !== name), { name, query: { ...q } }].slice(-12); },
  });
  return (
    <div class="filters">
      <Tabs label="State" value={q.status ?? ''} onPick={(status) => setQuery({ status })} tabs={states.map((id) => ({ id, title: titles[id] }))} />
      <div class="row">
        {filters.map((name) => (
          <input key={name} type="search" value={q[name] ?? ''} placeholder={hints[name]} aria-label={hints[name]} list={name === 'workflow' ? 'workflows' : undefined}
            spellcheck={false} onChange={(e) => setQuery({ [name]: name === 'key' ? e.currentTarget.value : e.currentTarget.value.trim() })} />
        ))}
        <datalist id="workflows">{workflows.map((w) => <option key={w.id} value={w.name} />)}</datalist>
        <select aria-label="Created within" value={q.since ?? ''} onChange={(e) => setQuery({ since: e.currentTarget.value })}>
          {Object.keys(ages).map((a) => <option key={a} value={a}>{a ? `Last ${a}` : 'Any time'}</option>)}
        </select>
        {Object.keys(q).length > 0 && !known && <button type="button" class="ghost" onClick={save}><Icon name="star" size={14} /> Save filter</button>}
      </div>
      {savedFilters.value.length > 0 && (
        <div class="row saved">
          {savedFilters.value.map((f) => (
            <span class="chip" key={f.name}>
              <a href={href(['runs'], f.query)}>{f.name}</a>
              <button type="button" class="ghost" aria-label={`Delete the filter ${f.name}`} onClick={() => { savedFilters.value = savedFilters.value.filter((x) => x !== f); }}><Icon name="close" size={12} /></button>
            </span>
          ))}
        </div>
      )}
    </div>
  );
}

function Bulk({ picked, clear }: { picked: Set<string>; clear: () => void }) {
  const each = async (method: 'CancelRun' | 'ReplayRun', done: string): Promise<void> => {
    const results = await Promise.allSettled([...picked].map((id) => call(method, { id })));
    const bad = results.filter((r): r is PromiseRejectedResult => r.status === 'rejected');
    clear();
    if (bad.length) say(`${count(bad.length)} of ${count(results.length)} failed: ${String((bad[0].reason as Error).message)}`, true);
    else say(`${plural(results.length, 'run')} ${done}.`);
  };
  const n = plural(picked.size, 'run');
  return (
    <div class="bulk">
      <b>{n} selected</b>
      <button type="button" onClick={() => ask({ title: `Cancel ${n}?`, text: 'Running tasks are told to stop, and no other task starts.', act: `Cancel ${n}`, danger: true, run: () => each('CancelRun', 'cancelled') })}>Cancel</button>
      <button type="button" onClick={() => ask({ title: `Replay ${n}?`, text: 'All tasks run again with the same input. Only finished runs can be replayed.', act: `Replay ${n}`, run: () => each('ReplayRun', 'replayed') })}>Replay</button>
      <button type="button" class="ghost" onClick={clear}>Clear selection</button>
    </div>
  );
}

function NoRuns({ filtered }: { filtered: boolean }) {
  if (filtered) return <Empty icon="search" title="No matching runs"><a href={href(['runs'])}>Show all runs</a></Empty>;
  return (
    <Empty icon="runs" title="No runs yet" commands={['limpet workflow list', "limpet run trigger WORKFLOW --input '{}'"]}>
      A run starts when a program triggers a workflow. To start one yourself:
    </Empty>
  );
}
