import { may } from '../lib/api';
import { cli } from '../lib/cli';
import { clock, count, num, shortId, stamp, words } from '../lib/format';
import { useLive } from '../lib/live';
import { href, route, setQuery } from '../lib/route';
import type { AuditInfo, ClusterEvent, EventEffect } from '../lib/types';
import { Icon, type IconName } from '../ui/icons';
import { Ago, Card, Empty, Head, Pending, Tabs } from '../ui/parts';
import { Status } from '../ui/status';
import { Table, type Column } from '../ui/table';

/** Labels of events whose codes use words that only the code explains. */
const labels: Record<string, string> = { LEASE_LIVE: 'worker connected', LEASE_SUSPECT: 'worker disconnected', LEASE_LOST: 'worker lost' };

const icons: Record<string, IconName> = { election: 'leader', node: 'overview', lease: 'workers', pin: 'pins', key: 'key', act: 'settings' };
const types = [
  { id: '', title: 'All' }, { id: 'election', title: 'Elections' }, { id: 'node', title: 'Nodes' }, { id: 'lease', title: 'Workers' },
  { id: 'pin', title: 'Pins' }, { id: 'key', title: 'Keys' }, { id: 'act', title: 'Operator actions' },
];

export function Events() {
  const { type = '', view = 'pushed' } = route.value.query;
  if (view === 'audit') return <Audit />;
  return view === 'cluster' ? <Log type={type} /> : <Pushed />;
}

function Views({ value }: { value: string }) {
  const tabs = [{ id: 'pushed', title: 'Your events' }, { id: 'cluster', title: 'Cluster' }, ...(may('operate') ? [{ id: 'audit', title: 'Audit log' }] : [])];
  return <Tabs label="View" value={value} onPick={(view) => setQuery({ view, type: undefined })} tabs={tabs} />;
}

const pushedColumns: Column<ClusterEvent>[] = [
  { title: 'Event', class: 'main', cell: (e) => <><b>{e.text}</b><small class="muted"><code>{shortId(e.subject)}</code></small></> },
  { title: 'Payload', from: 'wide', class: 'text', cell: (e) => <code class="muted">{e.payload}</code> },
  { title: 'Effects', class: 'text', cell: (e) => (e.effects?.length ? <Effects list={e.effects} /> : <span class="muted">none</span>) },
  { title: 'Age', right: true, cell: (e) => <Ago ms={num(e.atMs)} /> },
];

/** The effects of an event. If there are many, the others are shown after a click. */
function Effects({ list }: { list: EventEffect[] }) {
  const first = list.length > 5 ? 3 : list.length;
  const show = (some: EventEffect[]) => <ul class="plain">{some.map((x) => <Effect key={x.run + x.workflow + x.outcome} x={x} />)}</ul>;
  return <>{show(list.slice(0, first))}{first < list.length && <details><summary>{count(list.length - first)} more</summary>{show(list.slice(first))}</details>}</>;
}

function Effect({ x }: { x: EventEffect }) {
  if (!x.run) return <li class="muted">{x.workflow || 'a deleted workflow'} not started: {x.text}</li>;
  return <li>{x.status && <Status value={x.status} bare />} {x.outcome === 'WOKE' ? 'woke' : 'started'} <a href={href(['runs', x.run])}>{x.workflow || shortId(x.run)}</a></li>;
}

/** The events that clients and webhooks have sent, with the runs that they started or woke. */
function Pushed() {
  const { data, error } = useLive('ListEvents', { types: ['push'], limit: 100 });
  return (
    <>
      <Head title="Events" sub="Events from clients and webhooks, with the runs that they started or woke." cli={cli('events', [], { type: 'push' })} json={data}><Views value="pushed" /></Head>
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.events.length === 0 ? (
        <Empty icon="events" title="No events yet" commands={['limpet event push KEY --payload \'{}\'']}>Events start workflows and wake runs that wait for them. To send one:</Empty>
      ) : <Card class="flush"><Table label="Events" columns={pushedColumns} rows={data.events} id={(e) => e.subject} /></Card>}
    </>
  );
}

function Log({ type }: { type: string }) {
  const { data, error } = useLive('ListEvents', { types: type ? [type] : [], limit: 200 });
  return (
    <>
      <Head title="Events" sub="Elections, workers, pins, unsaved keys and operator actions, newest first." cli={cli('events', [], { type })} json={data}><Views value="cluster" /></Head>
      <div class="filters"><Tabs label="Type" tabs={types} value={type} onPick={(t) => setQuery({ type: t })} /></div>
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.events.length === 0 ? <Empty icon="events" title="No events of this type" /> : <Card class="flush"><EventList events={data.events} /></Card>}
    </>
  );
}

export function EventList({ events }: { events: ClusterEvent[] }) {
  return (
    <ol class="log events">
      {events.map((e) => (
        <li key={`${e.seq}${e.code}${e.subject}`}>
          <time title={stamp(num(e.atMs))}>{clock(num(e.atMs))}</time>
          <b><Icon name={icons[e.type] ?? 'info'} size={14} /> {labels[e.code] ?? words(e.code)}</b>
          <span class="what">{e.text}{link(e)}</span>
        </li>
      ))}
    </ol>
  );
}

function link(e: ClusterEvent) {
  const to: Record<string, string> = { run: 'runs', worker: 'workers' };
  if (e.kind === 'key') return <> <a href={href(['runs'], { key: e.subject })}>show runs</a></>;
  return to[e.kind] && e.subject ? <> <a href={href([to[e.kind], e.subject])}>show</a></> : null;
}

const columns: Column<AuditInfo>[] = [
  { title: 'Time', cell: (a) => <time title={stamp(num(a.atMs))}>{stamp(num(a.atMs)).slice(5)}</time> },
  { title: 'Token', from: 'medium', class: 'cut', cell: (a) => a.actor },
  { title: 'Action', class: 'main', cell: (a) => <>{words(a.action)}<small class="muted">{a.target}</small></> },
  { title: 'Change', from: 'medium', class: 'cut', cell: (a) => (a.from || a.to ? `${a.from || '–'} → ${a.to || '–'}` : '') },
  { title: 'Reason', class: 'text', cell: (a) => a.reason || <span class="muted">none</span> },
];

function Audit() {
  const { data, error } = useLive('ListAudit', { limit: 200 });
  return (
    <>
      <Head title="Audit log" sub="Changes made by operators, newest first." cli={cli('audit')} json={data}><Views value="audit" /></Head>
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.acts.length === 0 ? (
        <Empty icon="settings" title="No operator actions yet" commands={["limpet worker pause WORKER --reason 'a look at its disk'"]}>Changes that are made in the dashboard or with the command line appear here, with the name of the token. For example:</Empty>
      ) : <Card class="flush"><Table label="Audit log" columns={columns} rows={data.acts} id={(a) => `${a.seq}`} /></Card>}
    </>
  );
}
