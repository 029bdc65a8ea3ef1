import { useState } from 'preact/hooks';
import { onlyClasses } from '../lib/api';
import { cli } from '../lib/cli';
import { count, num, plural } from '../lib/format';
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { reasonLabel } from '../lib/reasons';
import { go, href, route, setQuery } from '../lib/route';
import type { ListStickyKeysResponse, StickyKeyInfo } from '../lib/types';
import { KeyHolder, KeyName, KeyRoom } from '../ui/key';
import { Ago, Card, Empty, Head, Pending } from '../ui/parts';
import { Status } from '../ui/status';
import { Pages, Table, type Column } from '../ui/table';

const columns = (): Column<StickyKeyInfo>[] => [
  { title: 'Key', class: 'main', cell: (k) => <KeyName name={k.name} /> },
  { title: 'State', cell: (k) => (k.waitsFor || k.closingReason ? <span class="state"><Status value={k.state} /><small class="muted">{k.closingReason || reasonLabel(k.waitsFor)}</small></span> : <Status value={k.state} />) },
  { title: 'Worker', cell: (k) => <KeyHolder k={k} /> },
  { title: 'Warm', from: 'wide', cell: (k) => (k.warm && !k.workerLost ? 'yes' : k.worker ? 'no' : '–') },
  { title: `Unfinished ${nouns().run}s`, from: 'medium', right: true, cell: (k) => count(num(k.startedRuns) + num(k.waitingRuns)) },
  { title: onlyClasses.value ? 'In memory for' : 'Held for', from: 'medium', right: true, cell: (k) => <Ago ms={num(k.sinceMs)} /> },
];

export function Keys() {
  const { space, worker, state } = route.value.query;
  const filter = { space, worker, state };
  const spaceLabel = onlyClasses.value ? 'Class' : 'Class or space';
  const { data, error } = useLive('ListStickyKeys', { ...filter, limit: 100 });
  return (
    <>
      <Head title="Keys" sub={`The keys in the memory of workers${onlyClasses.value ? '' : ', of classes and of sticky workflows'}.`} cli={cli('key list', [], filter)} json={data} />
      <div class="filters"><div class="row">
        <input type="search" placeholder={spaceLabel} aria-label={spaceLabel} value={space ?? ''} onChange={(e) => setQuery({ space: e.currentTarget.value.trim() })} />
        <input type="search" placeholder="Worker" aria-label="Worker" value={worker ?? ''} onChange={(e) => setQuery({ worker: e.currentTarget.value.trim() })} />
        <select aria-label="State" value={state ?? ''} onChange={(e) => setQuery({ state: e.currentTarget.value })}>
          <option value="">Any state</option>{['idle', 'busy', 'closing'].map((s) => <option key={s}>{s}</option>)}<option value="unbound">no worker</option>
        </select>
        <input type="search" placeholder="Open a key" aria-label="Open a key" title="Type its full name, such as chat/17, and press Enter" onKeyDown={(e) => e.key === 'Enter' && go(['keys', e.currentTarget.value])} />
      </div></div>
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : (
        <>
          {num(data.unbound) > 0 && <p class="notice"><a href={href(['keys'], { space, state: 'unbound' })}>{plural(num(data.unbound), 'key waits', 'keys wait')} for a worker</a></p>}
          <Spaces data={data} rows={space ? 100 : 8} />
          {data.keys.length > 0 || data.more ? <List key={`${space}/${worker}/${state}`} filter={filter} /> : space || worker || state
            ? <Empty icon="search" title="No matching keys"><a href={href(['keys'])}>Show all keys</a></Empty>
            : <Empty icon="key" title="No keys in memory" commands={['limpet call CLASS/KEY METHOD']}>A call of a class loads its key into a worker. To make a call:</Empty>}
        </>
      )}
    </>
  );
}

const shownSpaces = 12;

/** A card for each of the largest spaces, with up to `rows` workers. The workers with the most keys come first. */
function Spaces({ data, rows }: { data: ListStickyKeysResponse; rows: number }) {
  const totals = new Map([...data.workers.map((w) => [w.space, 0] as const), ...data.spaces.map((s) => [s.space, num(s.keys)] as const)]);
  if (!totals.size) return null;
  return (
    <>
      <div class="grid two">
        {[...totals].sort((a, b) => b[1] - a[1]).slice(0, shownSpaces).map(([space, total]) => {
          const workers = data.workers.filter((w) => w.space === space).sort((a, b) => num(b.keys) - num(a.keys));
          return (
            <Card key={space} title={<a class="key" href={href(['keys'], { space })}>{space}</a>} note={plural(total, 'key')}>
              {workers.slice(0, rows).map((w) => <KeyRoom key={w.worker} s={w}><KeyHolder k={w} /></KeyRoom>)}
              {workers.length > rows && <p class="muted">and {plural(workers.length - rows, 'more worker')}</p>}
            </Card>
          );
        })}
      </div>
      {(totals.size > shownSpaces || data.moreWorkers) && <p class="muted">Some spaces or workers are not shown. Use a filter to see them.</p>}
    </>
  );
}

/** The pages of the list. The first page shares its query with the screen. */
function List({ filter }: { filter: { space?: string; worker?: string; state?: string } }) {
  const [cursors, setCursors] = useState<string[]>([]);
  const { data, error } = useLive('ListStickyKeys', { ...filter, limit: 100, cursor: cursors.at(-1) });
  if (!data) return <Pending error={error} />;
  return (
    <Card class="flush">
      <Table label="Keys" columns={columns().filter((c) => !onlyClasses.value || c.title !== 'Warm')} rows={data.keys} id={(k) => k.name} href={(k) => href(['keys', k.name])} />
      <Pages cursors={cursors} next={data.next} onMove={setCursors} shown={`${plural(data.keys.length, 'key')} on this page`} />
    </Card>
  );
}
