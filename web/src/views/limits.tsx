import { call, may } from '../lib/api';
import { cli } from '../lib/cli';
import { clock, count, duration, num, plural } from '../lib/format';
import { now, useLive } from '../lib/live';
import { href, route, setQuery } from '../lib/route';
import type { RateLimitInfo } from '../lib/types';
import { ask } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Card, Empty, Head, Pending } from '../ui/parts';
import { Table, type Column } from '../ui/table';

const windows = ['second', 'minute', 'hour', 'day', 'week', 'month', 'year'];
const spans = ['1s', '1m', '1h', '24h', '168h', '720h', '8760h'];

/** Shortens the durations of the node, which writes a minute as 1m0s. */
const short = (window: string): string => window.replace(/(?<=\D)0[ms]/g, '');

const columns: Column<RateLimitInfo>[] = [
  { title: 'Key', class: 'main', cell: (l) => <>{l.key}<small class="muted">{l.declared ? 'declared by a task' : 'created by API or CLI'}</small></> },
  { title: 'Units left', cell: (l) => <Units l={l} /> },
  { title: 'Window', from: 'medium', right: true, cell: (l) => short(l.window) },
  { title: 'Resets in', from: 'medium', right: true, cell: (l) => (num(l.refillMs) ? duration(Math.ceil((num(l.refillMs) - now.value) / 1000) * 1000) : <span class="muted">–</span>) },
  { title: 'Waiting tasks', right: true, cell: (l) => (num(l.waiting) ? <a href={href(['queue'], { code: 'RATE_LIMIT' })}>{count(l.waiting)}</a> : <span class="muted">–</span>) },
  {
    title: 'Actions', right: true, cell: (l) => may('client') && (
      <span class="row end">
        {num(l.pausedUntilMs) ? <button type="button" onClick={() => resume(l)}>Resume…</button> : <button type="button" class="from-medium" onClick={() => pause(l)}>Pause…</button>}
        {!l.declared && <button type="button" onClick={() => put(l)}>Change…</button>}
        {!l.declared && <button type="button" class="from-medium" onClick={() => drop(l)}>Delete…</button>}
      </span>
    ),
  },
];

function Units({ l }: { l: RateLimitInfo }) {
  const [left, limit] = [Math.max(0, num(l.left)), num(l.limit)];
  if (num(l.pausedUntilMs)) return <span class="tag" title={`No task can use units until ${clock(num(l.pausedUntilMs))}`}>paused for {duration(Math.max(0, num(l.pausedUntilMs) - now.value))}</span>;
  return (
    <span class="slots" title={`${count(left)} of ${count(limit)} units are left`}>
      <span class="track" aria-hidden="true"><i class={left ? '' : 'full'} style={{ width: `${limit ? Math.min(1, left / limit) * 100 : 0}%` }} /></span>
      <span class="figure">{count(left)}<span class="muted">/{count(limit)}</span></span>
    </span>
  );
}

function put(l?: RateLimitInfo): void {
  ask({
    title: l ? `Change ${l.key}` : 'New rate limit', act: l ? 'Change' : 'Create',
    text: l && 'A lower limit applies immediately, a higher one from the next window.',
    fields: [
      ...(l ? [] : [{ name: 'key', label: 'Key', required: true, hint: 'Tasks refer to the limit by this key.' }]),
      { name: 'limit', label: 'Units', value: l ? String(l.limit) : '10', required: true },
      { name: 'window', label: 'Per', options: windows, value: l ? windows[Math.max(0, spans.indexOf(short(l.window)))] : 'minute' },
    ],
    run: async (v) => { await call('PutRateLimit', { key: l?.key, ...v }); },
  });
}

const pauses: Record<string, number> = { '1 minute': 60_000, '10 minutes': 600_000, '1 hour': 3_600_000, '1 day': 86_400_000 };

function pause(l: RateLimitInfo): void {
  ask({
    title: `Pause ${l.key}`, act: 'Pause', text: 'No task can use units of this limit. Tasks that already have their units continue.',
    fields: [{ name: 'time', label: 'For', options: Object.keys(pauses), value: '10 minutes' }],
    run: async (v) => { await call('PauseRateLimit', { key: l.key, untilMs: String(Math.round(now.value + (pauses[v.time ?? ''] ?? 0))) }); },
  });
}

function resume(l: RateLimitInfo): void {
  ask({
    title: `Resume ${l.key}`, act: 'Resume', text: 'Tasks can use the remaining units at once.',
    run: async () => { await call('PauseRateLimit', { key: l.key }); },
  });
}

function drop(l: RateLimitInfo): void {
  ask({
    title: `Delete ${l.key}`, act: 'Delete', danger: true, text: 'Tasks that use this limit wait until a limit with the same key is created.',
    run: async () => { await call('DeleteRateLimit', { key: l.key }); },
  });
}

/** The screen with the rate limits: the units per time window, and the remaining units. */
export function Limits() {
  const { search } = route.value.query;
  const { data, error } = useLive('ListRateLimits', { search, limit: 200 });
  return (
    <>
      <Head title="Rate limits" sub="Units that tasks may use per time window." cli={cli('rate-limit list', [], { search })} json={data}>
        {may('client') && <button type="button" onClick={() => put()}><Icon name="plus" /> New rate limit</button>}
      </Head>
      {(search || data?.rateLimits.length !== 0) && (
        <div class="filters"><div class="row"><input type="search" placeholder="Search keys" aria-label="Search keys" value={search ?? ''} onChange={(e) => setQuery({ search: e.currentTarget.value.trim() })} /></div></div>
      )}
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.rateLimits.length === 0 ? (
        <Empty icon="limits" title="No rate limits" commands={['limpet rate-limit put KEY --limit 100 --per minute']}>A task can use units of a rate limit when it starts, for example to protect a service that it calls. To create a limit:</Empty>
      ) : (
        <Card class="flush" title="Limits" note={`${data.more ? 'first ' : ''}${plural(data.rateLimits.length, 'limit')}`}>
          <Table label="Rate limits" columns={columns} rows={data.rateLimits} id={(l) => l.key} />
        </Card>
      )}
    </>
  );
}
