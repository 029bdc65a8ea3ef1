import { useEffect, useState } from 'preact/hooks';
import { call, may, onlyClasses } from '../lib/api';
import { cli } from '../lib/cli';
import { count, num, plural } from '../lib/format';
import { useLive, useSeldom } from '../lib/live';
import { nouns } from '../lib/nouns';
import { savedFilters } from '../lib/prefs';
import { href, route, setQuery } from '../lib/route';
import { ages, runFilter, sinceFlag } from '../lib/runs';
import { ask, say } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Card, Empty, Head, Pending, Tabs } from '../ui/parts';
import { Pages } from '../ui/table';
import { TextFilter, TimeFilter, WorkflowFilter } from './filters';
import { retry } from './retry';
import { RunTable } from './runtable';
import { startRun } from './start';

const states = ['', 'RUNNING', 'WAITING', 'FAILED', 'REFUSED', 'COMPLETED', 'CANCELLED'];
const titles: Record<string, string> = { '': 'All', RUNNING: 'Running', WAITING: 'Waiting', FAILED: 'Failed', REFUSED: 'Refused', COMPLETED: 'Completed', CANCELLED: 'Cancelled' };
const textFilters = () => ({ error: 'Search errors', worker: 'Worker', key: 'Key', metadata: 'Metadata k=v', id: `${nouns().Run} ID` });

export function Runs() {
  const q = route.value.query;
  const until = q.until?.replace('T', ' ');
  const line = cli('run list', [], {
    status: q.status?.toLowerCase(), workflow: q.workflow, worker: q.worker, key: q.key, label: q.metadata, error: q.error, group: q.group,
    since: sinceFlag(q), until, 'by-end': q.by === 'end' || undefined,
  });
  const [cursors, setCursors] = useState<string[]>([]);
  const [afterEmptyPages, setAfterEmptyPages] = useState('');
  const [picked, setPicked] = useState(new Set<string>());
  const move = (to: string[]): void => {
    setCursors(to);
    setAfterEmptyPages('');
  };
  const clear = (): void => setPicked(new Set());
  useEffect(() => {
    move([]);
    clear();
  }, [JSON.stringify(q)]);
  const filter = runFilter(q);
  const cursor = afterEmptyPages || cursors.at(-1);
  const { data, error } = useLive('ListRuns', { ...filter, limit: 100, cursor });
  // Counting is expensive, so it is not part of the live updates, and a list with a single page needs no count.
  const paged = Boolean(cursor || data?.more);
  const { data: total, error: countError } = useSeldom('CountRuns', 60, paged ? filter : null);
  // A call checks a limited number of runs, so a search for a rare error can begin with empty pages.
  const searching = data?.runs.length === 0 && data.next && (!total || total.more || num(total.count) > 0) ? data.next : '';
  useEffect(() => {
    if (searching && (total || countError)) setAfterEmptyPages(searching);
  }, [searching, total, countError]);
  const onPage = plural(data?.runs.length ?? 0, nouns().run);
  return (
    <>
      <Head title={`${nouns().Run}s`} cli={line} json={data}>
        {may('client') && q.status === 'FAILED' && (
          <button type="button" disabled={!data?.runs.length} onClick={() => retry({ subject: `all matching ${nouns().run}s`, request: { filter } })}><Icon name="retry" size={14} /> Retry all that match</button>
        )}
        {may('client') && !onlyClasses.value && <button type="button" class="primary" onClick={() => startRun()}><Icon name="play" size={14} /> Start a run</button>}
      </Head>
      <Filters />
      {error && <Pending error={error} />}
      {!data || searching ? !error && <Pending /> : data.runs.length === 0 && !cursors.length ? <NoRuns filtered={Object.keys(q).length > 0} /> : (
        <Card class="flush" note={q.status === 'FAILED' && <a href={href(['failures'], { since: q.since, workflow: q.workflow, error: q.error })}>Group by error</a>}
          title={!paged ? onPage : total ? `${total.more ? 'At least ' : ''}${plural(num(total.count), nouns().run)}` : countError ? 'Total unknown' : 'Counting…'}>
          {picked.size > 0 && <Bulk ids={[...picked]} clear={clear} />}
          <RunTable label={`${nouns().Run}s`} runs={data.runs} picked={picked} onPick={may('client') ? setPicked : undefined} />
          {paged && <Pages cursors={cursors} next={data.next ?? ''} onMove={move} shown={`${onPage} on this page`} />}
        </Card>
      )}
    </>
  );
}

function Filters() {
  const q = route.value.query;
  const since = q.from || q.until ? 'range' : q.since ?? '';
  const known = savedFilters.value.some((f) => JSON.stringify(f.query) === JSON.stringify(q));
  const save = (): void => ask({
    title: 'Save this filter', act: 'Save', fields: [{ name: 'name', label: 'Name', required: true }],
    run: async ({ name }) => { savedFilters.value = [...savedFilters.value.filter((f) => f.name !== name), { name, query: { ...q } }].slice(-12); },
  });
  return (
    <div class="filters">
      <Tabs label="State" value={q.status ?? ''} onPick={(status) => setQuery({ status })} tabs={states.map((id) => ({ id, title: titles[id] }))} />
      <div class="row">
        <WorkflowFilter />
        {Object.entries(textFilters()).map(([name, label]) => <TextFilter key={name} name={name} label={label} />)}
      </div>
      <div class="row">
        <select aria-label="Time" value={since} onChange={(e) => setQuery({ since: e.currentTarget.value, from: '', until: '' })}>
          <option value="">Any time</option>
          {Object.keys(ages).map((a) => <option key={a} value={a}>Last {a}</option>)}
          <option value="range">From, until…</option>
        </select>
        {(since || q.by) && (
          <select aria-label="The time applies to" value={q.by ?? ''} onChange={(e) => setQuery({ by: e.currentTarget.value })}>
            <option value="">By start</option><option value="end">By end</option>
          </select>
        )}
        {since === 'range' && <><TimeFilter name="from" label="From" /><TimeFilter name="until" label="Until" /></>}
        {q.group && (
          <span class="chip">
            <span>Failure group <code>{q.group.slice(0, 16)}</code></span>
            <button type="button" class="ghost" aria-label="Remove the filter by group" onClick={() => setQuery({ group: '' })}><Icon name="close" size={12} /></button>
          </span>
        )}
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

function Bulk({ ids, clear }: { ids: string[]; clear: () => void }) {
  const cancel = async (): Promise<void> => {
    const results = await Promise.allSettled(ids.map((id) => call('CancelRun', { id })));
    const bad = results.filter((r): r is PromiseRejectedResult => r.status === 'rejected');
    clear();
    if (bad.length) say(`${count(bad.length)} of ${count(results.length)} failed: ${String((bad[0].reason as Error).message)}`, true);
    else say(`${plural(results.length, nouns().run)} cancelled.`);
  };
  const n = plural(ids.length, nouns().run);
  return (
    <div class="bulk">
      <b>{n} selected</b>
      <button type="button" onClick={() => ask({ title: `Cancel ${n}?`, text: 'Running tasks are told to stop, and no other task starts.', act: `Cancel ${n}`, danger: true, run: cancel })}>Cancel</button>
      <button type="button" onClick={() => retry({ subject: n, request: { ids }, onStarted: clear })}>Retry</button>
      <button type="button" onClick={() => retry({ subject: n, request: { ids, allTasks: true }, onStarted: clear })}>Replay</button>
      <button type="button" class="ghost" onClick={clear}>Clear selection</button>
    </div>
  );
}

function NoRuns({ filtered }: { filtered: boolean }) {
  if (filtered) return <Empty icon="search" title={`No matching ${nouns().run}s`}><a href={href(['runs'])}>Show all {nouns().run}s</a></Empty>;
  if (onlyClasses.value) return <Empty icon="runs" title="No calls yet" commands={['limpet call CLASS/KEY METHOD']}>To make a call:</Empty>;
  return (
    <Empty icon="runs" title="No runs yet" commands={['limpet call CLASS/KEY METHOD', "limpet run trigger WORKFLOW --input '{}'"]}>
      A run starts when a program calls a class or triggers a workflow. To start one yourself:
    </Empty>
  );
}
