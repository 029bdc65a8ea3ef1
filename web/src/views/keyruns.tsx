// The lists of runs on the page of a key.
import { useEffect, useState } from 'preact/hooks';
import { call } from '../lib/api';
import { runTitle, startedBy, totalTime } from '../lib/calls';
import { num } from '../lib/format';
import { useLive, type Feed } from '../lib/live';
import { href } from '../lib/route';
import { runFilter } from '../lib/runs';
import type { ListRunsRequest, ListRunsResponse, RunInfo } from '../lib/types';
import { Ago, Card, Pending, Tabs } from '../ui/parts';
import { Pages, Table, type Column } from '../ui/table';
import { CallTimes } from '../ui/times';
import { RunResult, RunTable, Took } from './runtable';

/** A table of the runs of one key. The bars of all calls have the same scale, so that slow calls stand out. */
export function KeyRuns({ label, runs }: { label: string; runs: RunInfo[] }) {
  if (!runs.every((r) => r.call)) return <RunTable label={label} runs={runs} />;
  const scale = Math.max(...runs.map((r) => totalTime(r.call)));
  const columns: Column<RunInfo>[] = [
    {
      title: 'Call', class: 'main slim', cell: (r) => (
        <><a href={href(['runs', r.id])}>{r.call?.method || runTitle(r)}</a><small class="muted" title={startedBy(r.call)}><Ago ms={num(r.createdMs)} past />{startedBy(r.call) && <>, <bdi>{startedBy(r.call)}</bdi></>}</small></>
      ),
    },
    { title: 'State', cell: (r) => <RunResult r={r} /> },
    { title: 'Time', class: 'with-times', cell: (r) => (num(r.finishedMs) ? <CallTimes call={r.call} scale={scale} /> : <Took r={r} />) },
  ];
  return <Table label={label} columns={columns} rows={runs} id={(r) => r.id} href={(r) => href(['runs', r.id])} />;
}

/**
 * Returns a live page of runs. The node checks a limited number of runs for each request, so the page can be empty although more
 * follow. The later pages are then searched once, while the empty page stays live for new runs.
 */
function useRunPage(request: Partial<ListRunsRequest>): Omit<Feed<ListRunsResponse>, 'at'> {
  const live = useLive('ListRuns', request);
  const [found, setFound] = useState<Omit<Feed<ListRunsResponse>, 'at'>>({});
  const mustSearch = live.data?.runs.length === 0 && Boolean(live.data.next);
  useEffect(() => {
    if (!mustSearch) return undefined;
    let isStale = false;
    const search = async (): Promise<void> => {
      let data = live.data;
      while (!isStale && data?.next && !data.runs.length) data = await call('ListRuns', { ...request, cursor: data.next });
      if (!isStale) setFound({ data });
    };
    search().catch((e: Error) => isStale || setFound({ error: e.message }));
    return () => {
      isStale = true;
      setFound({});
    };
  }, [mustSearch, JSON.stringify(request)]);
  return mustSearch ? found : live;
}

const filters = [{ id: 'COMPLETED,FAILED,CANCELLED', title: 'All' }, { id: 'FAILED', title: 'Failed' }];
const callFilters = [...filters, { id: 'REFUSED', title: 'Refused' }];

export function FinishedRuns({ name, noun }: { name: string; noun: 'calls' | 'runs' }) {
  const [status, setStatus] = useState(filters[0].id);
  const [cursors, setCursors] = useState<string[]>([]);
  const { data, error } = useRunPage({ ...runFilter({ key: name, status }), limit: 10, cursor: cursors.at(-1) });
  const pick = (id: string): void => {
    setStatus(id);
    setCursors([]);
  };
  return (
    <Card class="flush" title={`Finished ${noun}`} note={<Tabs label="State" tabs={noun === 'calls' ? callFilters : filters} value={status} onPick={pick} />}>
      {(error || !data) && <Pending error={error} />}
      {data && (data.runs.length ? <KeyRuns label={`Finished ${noun}`} runs={data.runs} />
        : <p class="inset muted">The history has no {cursors.length ? 'earlier' : status === filters[0].id ? 'finished' : status.toLowerCase()} {noun} of this key.</p>)}
      {(data?.next || cursors.length > 0) && <Pages cursors={cursors} next={data?.next ?? ''} onMove={setCursors} shown={`Page ${cursors.length + 1}, newest first`} />}
    </Card>
  );
}
