// The list of keys, the latest call first, and below it the room that the workers have for keys.
import { useState } from 'preact/hooks';
import { onlyClasses } from '../lib/api';
import { splitKey } from '../lib/calls';
import { cli } from '../lib/cli';
import { count, num, plural } from '../lib/format';
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { reasonLabel } from '../lib/reasons';
import { href, route, setQuery } from '../lib/route';
import type { ListStickyKeysResponse, StickyKeyInfo } from '../lib/types';
import { KeyHolder, KeyName, WorkerRooms } from '../ui/key';
import { Ago, Card, Empty, Head, Pending } from '../ui/parts';
import { Status } from '../ui/status';
import { Pages, Table, type Column } from '../ui/table';

const pageKeys = 25;
const states = [['busy', 'busy'], ['idle', 'idle'], ['closing', 'leaving its worker'], ['stuck', 'can’t be saved'], ['unbound', 'waiting for a worker'], ['stored', 'not in memory']];

function KeyState({ k }: { k: StickyKeyInfo }) {
  const note = k.closingReason || (k.waitsFor && reasonLabel(k.waitsFor));
  const status = <Status value={k.state} label={states.find(([state]) => state === k.state)?.[1]} />;
  return note ? <span class="state">{status}<small class="muted">{note}</small></span> : status;
}

const columns = (): Column<StickyKeyInfo>[] => [
  { title: 'Key', class: 'main', cell: (k) => <KeyName name={k.name} /> },
  { title: 'Last used', cell: (k) => (num(k.lastUseMs) ? <Ago ms={num(k.lastUseMs)} past /> : 'now') },
  { title: 'State', class: 'wraps', cell: (k) => <KeyState k={k} /> },
  { title: 'Worker', from: 'medium', cell: (k) => <KeyHolder k={k} isQuiet={k.state === 'idle'} /> },
  { title: `Unfinished ${nouns().run}s`, from: 'medium', right: true, cell: (k) => count(num(k.startedRuns) + num(k.waitingRuns)) },
];

interface Filter { prefix?: string; space?: string; worker?: string; state?: string }

export function Keys() {
  const { prefix, space, worker, state } = route.value.query;
  const filter = { prefix, space, worker, state };
  const spaceLabel = onlyClasses.value ? 'Class' : 'Class or space';
  // A position belongs to one filter.
  const filterId = JSON.stringify(filter);
  const [paging, setPaging] = useState({ filterId, cursors: [] as string[] });
  const cursors = paging.filterId === filterId ? paging.cursors : [];
  const { data, error } = useLive('ListStickyKeys', { ...filter, byLastUse: true, limit: pageKeys, cursor: cursors.at(-1) });
  const totals = useLive('ListStickyKeys', { space, worker, limit: 1 }).data;
  const waiting = num(totals?.unbound);
  return (
    <>
      <Head title="Keys" sub="The keys that workers hold or that have stored data, the most recently used first." cli={cli('key list', [], { recent: true, prefix, space, worker, state })} json={data} />
      <div class="filters"><div class="row">
        <input type="search" placeholder="Name: chat/1" aria-label="Start of a name" title="The start of a name, with its class" spellcheck={false} value={prefix ?? ''} onChange={(e) => setQuery({ prefix: e.currentTarget.value })} />
        <input type="search" placeholder={spaceLabel} aria-label={spaceLabel} value={space ?? ''} onChange={(e) => setQuery({ space: e.currentTarget.value.trim() })} />
        <input type="search" placeholder="Worker" aria-label="Worker" value={worker ?? ''} onChange={(e) => setQuery({ worker: e.currentTarget.value.trim() })} />
        <select aria-label="State" value={state ?? ''} onChange={(e) => setQuery({ state: e.currentTarget.value })}>
          <option value="">Any state</option>{states.map(([value, title]) => <option key={value} value={value}>{title}</option>)}
        </select>
      </div></div>
      {(error || !data) && <Pending error={error} />}
      {waiting > 0 && <p class="notice"><a href={href(['keys'], { space, state: 'unbound' })}>{plural(waiting, 'key waits', 'keys wait')} for a worker</a></p>}
      {data?.hidesStoredKeys && <p class="notice info">Stored keys without a worker are not listed, because listing them requires the role client.</p>}
      {data?.lacksParkedKeys && <p class="notice info">Stored keys without recent calls are not listed, because there are too many to sort. To find one, type the start of its name.</p>}
      {data && (data.keys.length > 0 || cursors.length > 0 ? (
        <Card class="flush">
          <Table label="Keys" columns={columns()} rows={data.keys} id={(k) => k.name} href={(k) => href(['keys', k.name])} />
          <Pages cursors={cursors} next={data.next} onMove={(to) => setPaging({ filterId, cursors: to })} shown={`${plural(data.keys.length, 'key')} on this page`} />
        </Card>
      ) : !data.lacksParkedKeys && (!data.hidesStoredKeys || Object.values(filter).some(Boolean)) && <NoKeys filter={filter} />)}
      {data && totals && <Spaces data={totals} rows={space ? 100 : 8} />}
    </>
  );
}

function NoKeys({ filter }: { filter: Filter }) {
  const { prefix = '' } = filter;
  if (!Object.values(filter).some(Boolean)) {
    return <Empty icon="key" title="No keys in memory or stored" commands={['limpet call CLASS/KEY METHOD']}>The page <a href={href(['runs'])}>{nouns().Run}s</a> has the keys of earlier {nouns().run}s. To call a key:</Empty>;
  }
  return (
    <Empty icon="search" title="No matching keys">
      {prefix && !prefix.includes('/') && 'A name begins with its class and a slash. '}
      {splitKey(prefix).every(Boolean) && <>You can still open <KeyName name={prefix} />. </>}
      <a href={href(['keys'])}>Show all keys</a>
    </Empty>
  );
}

const shownSpaces = 12;

/** A card for each of the largest spaces, with up to `rows` workers. */
function Spaces({ data, rows }: { data: ListStickyKeysResponse; rows: number }) {
  const totals = new Map([...data.workers.map((w) => [w.space, 0] as const), ...data.spaces.map((s) => [s.space, num(s.keys)] as const)]);
  if (!totals.size) return null;
  return (
    <>
      <div class="grid two">
        {[...totals].sort((a, b) => b[1] - a[1]).slice(0, shownSpaces).map(([space, total]) => (
          <Card key={space} title={<a href={href(['keys'], { space })}>Workers of <span class="key">{space}</span></a>} note={plural(total, 'key')}>
            <WorkerRooms workers={data.workers.filter((w) => w.space === space)} rows={rows} />
          </Card>
        ))}
      </div>
      {(totals.size > shownSpaces || data.moreWorkers) && <p class="muted">Some {onlyClasses.value ? 'classes' : 'spaces'} or workers are not shown. Use a filter to see them.</p>}
    </>
  );
}
