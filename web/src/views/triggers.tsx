import type { ComponentChildren } from 'preact';
import { call, may } from '../lib/api';
import { cli } from '../lib/cli';
import { count, duration, num, plural, pretty, shortId, stamp } from '../lib/format';
import { now, useLive } from '../lib/live';
import { href, route, setQuery } from '../lib/route';
import type { FilterInfo, ScheduleInfo, WebhookInfo } from '../lib/types';
import { Copy } from '../ui/copy';
import { ask } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Ago, Card, Empty, Head, Pending, Tabs } from '../ui/parts';
import { Table, type Column } from '../ui/table';
import { showOnce } from './newtoken';

/** The screen with everything that starts runs automatically: schedules, event filters and webhooks. */
export function Triggers() {
  const { view = 'schedules', workflow } = route.value.query;
  const tabs = [{ id: 'schedules', title: 'Schedules' }, { id: 'filters', title: 'Event filters' }, { id: 'webhooks', title: 'Webhooks' }];
  const filters = (
    <div class="filters">
      <Tabs label="View" value={view} onPick={(v) => setQuery({ view: v })} tabs={tabs} />
      {view !== 'webhooks' && <div class="row"><input type="search" placeholder="Workflow" aria-label="Workflow" value={workflow ?? ''} onChange={(e) => setQuery({ workflow: e.currentTarget.value.trim() })} /></div>}
    </div>
  );
  if (view === 'webhooks') return <Webhooks>{filters}</Webhooks>;
  return view === 'filters' ? <Filters workflow={workflow}>{filters}</Filters> : <Schedules workflow={workflow}>{filters}</Schedules>;
}

interface ViewProps { workflow?: string; children: ComponentChildren }

const scheduleColumns: Column<ScheduleInfo>[] = [
  { title: 'Schedule', class: 'main', cell: (s) => <>{s.name || shortId(s.id)}<small class="muted">{s.declared ? 'declared by the workflow' : 'created by API or CLI'}</small>{s.problem && <small><span class="status bad">Can't start runs:</span> {s.problem}</small>}</> },
  { title: 'Workflow', from: 'medium', class: 'text', cell: (s) => <a href={href(['workflows', s.workflow])}>{s.workflow}</a> },
  { title: 'When', from: 'medium', class: 'text', cell: (s) => <When cron={s.cron} /> },
  { title: 'Next run', right: true, cell: (s) => <Next s={s} /> },
  {
    title: 'Last run', from: 'medium', right: true, cell: (s) => (
      <>{s.run ? <a href={href(['runs', s.run])}><Ago ms={num(s.lastMs)} /> ago</a> : <span class="muted">none</span>}{num(s.missed) > 0 && <span class="muted"> · {count(s.missed)} missed</span>}</>
    ),
  },
  {
    title: 'Actions', right: true, cell: (s) => may('client') && (
      <span class="row end">
        {s.cron && <button type="button" onClick={() => enable(s)}>{s.enabled ? 'Pause…' : 'Resume…'}</button>}
        {!s.declared && <button type="button" class="from-medium" onClick={() => dropSchedule(s)}>Delete…</button>}
      </span>
    ),
  },
];

/** A cron expression, followed by its time zone. */
function When({ cron }: { cron: string }) {
  const [, zone, fields = cron] = /^(?:CRON_)?TZ=(\S+)\s+(.*)$/.exec(cron) ?? [];
  return cron ? <><code>{fields}</code>{zone && <span class="muted"> {zone}</span>}</> : <>once</>;
}

function Next({ s }: { s: ScheduleInfo }) {
  if (!s.enabled) return <span class="status"><Icon name="pause" /> paused</span>;
  const at = num(s.nextMs);
  if (!at) return <span class="muted">–</span>;
  return <time title={stamp(at)}>in {duration(Math.ceil((at - now.value) / 1000) * 1000)}</time>;
}

function enable(s: ScheduleInfo): void {
  const act = s.enabled ? 'Pause' : 'Resume';
  ask({
    title: `${act} ${s.name}`, act,
    text: s.enabled ? `No runs of ${s.workflow} start from this schedule until you resume it.` : `Runs of ${s.workflow} start again at the next scheduled time.`,
    run: async () => { await call('SetSchedule', { schedule: s.id, enabled: !s.enabled }); },
  });
}

function dropSchedule(s: ScheduleInfo): void {
  ask({
    title: `Delete ${s.name || 'the scheduled run'}`, act: 'Delete', danger: true, text: `This schedule starts no more runs of ${s.workflow}. Runs that have already started continue.`,
    run: async () => { await call('DeleteSchedule', { schedule: s.id }); },
  });
}

function newSchedule(workflow = ''): void {
  ask({
    title: 'New schedule', act: 'Create',
    fields: [
      { name: 'workflow', label: 'Workflow', value: workflow, required: true },
      { name: 'name', label: 'Name' },
      { name: 'cron', label: 'Cron expression', value: '0 6 * * *', required: true, hint: 'Minute, hour, day, month and weekday, optionally after seconds. The time zone is UTC, unless the expression starts with one, such as TZ=Europe/Berlin.' },
      { name: 'input', label: 'Input', value: '{}', lines: 4, hint: 'JSON object' },
    ],
    run: async (v) => { await call('CreateSchedule', v); },
  });
}

function Schedules({ workflow, children }: ViewProps) {
  const { data, error } = useLive('ListSchedules', { workflow, limit: 200 });
  return (
    <>
      <Head title="Triggers" sub="Schedules that start runs." cli={cli('schedule list', [], { workflow })} json={data}>
        {may('client') && <button type="button" onClick={() => newSchedule(workflow)}><Icon name="plus" /> New schedule</button>}
      </Head>
      {children}
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.schedules.length === 0 ? (
        <Empty icon="waiting" title="No schedules" commands={["limpet schedule create WORKFLOW --name nightly --cron '0 6 * * *'"]}>Declare a cron in the workflow, create a schedule here, or run:</Empty>
      ) : (
        <Card class="flush" title="Schedules" note={`${data.more ? 'first ' : ''}${plural(data.schedules.length, 'schedule')}`}>
          <Table label="Schedules" columns={scheduleColumns} rows={data.schedules} id={(s) => s.id} />
        </Card>
      )}
    </>
  );
}

const filterColumns: Column<FilterInfo>[] = [
  { title: 'Workflow', class: 'main', cell: (f) => <><a href={href(['workflows', f.workflow])}>{f.workflow}</a><small class="muted">{f.declared ? 'declared by the workflow' : shortId(f.id)}</small></> },
  { title: 'Scope', from: 'medium', cell: (f) => f.scope },
  { title: 'Condition', class: 'text', cell: (f) => <code>{f.expression}</code> },
  { title: 'Payload', from: 'wide', class: 'text', cell: (f) => (f.payload && f.payload !== '{}' ? <code title={pretty(f.payload)}>{f.payload.slice(0, 80)}</code> : <span class="muted">–</span>) },
  { title: 'Actions', right: true, cell: (f) => may('client') && !f.declared && <button type="button" onClick={() => dropFilter(f)}>Delete…</button> },
];

function dropFilter(f: FilterInfo): void {
  ask({
    title: 'Delete event filter', act: 'Delete', danger: true, text: <>This filter (scope {f.scope}, condition <code>{f.expression}</code>) will no longer start runs of {f.workflow}.</>,
    run: async () => { await call('DeleteFilter', { filter: f.id }); },
  });
}

function newFilter(workflow = ''): void {
  ask({
    title: 'New event filter', act: 'Create',
    fields: [
      { name: 'workflow', label: 'Workflow', value: workflow, required: true },
      { name: 'scope', label: 'Scope', required: true, hint: 'Only events with this scope are checked. Their key must also trigger the workflow.' },
      { name: 'expression', label: 'Condition', value: 'true', required: true, hint: 'CEL expression over input, payload, event_key and additional_metadata, for example input.amount > 100' },
      { name: 'payload', label: 'Payload', value: '{}', lines: 3, hint: 'JSON object that the condition and the run can read' },
    ],
    run: async (v) => { await call('CreateFilter', v); },
  });
}

function Filters({ workflow, children }: ViewProps) {
  const { data, error } = useLive('ListFilters', { workflow, limit: 200 });
  return (
    <>
      <Head title="Triggers" sub="Conditions that decide which events start runs." cli={cli('filter list', [], { workflow })} json={data}>
        {may('client') && <button type="button" onClick={() => newFilter(workflow)}><Icon name="plus" /> New filter</button>}
      </Head>
      {children}
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.filters.length === 0 ? (
        <Empty icon="events" title="No event filters">An event starts a run of each workflow that its key triggers. A filter limits this to events that meet a condition.</Empty>
      ) : (
        <Card class="flush" title="Event filters" note={`${data.more ? 'first ' : ''}${plural(data.filters.length, 'filter')}`}>
          <Table label="Event filters" columns={filterColumns} rows={data.filters} id={(f) => f.id} />
        </Card>
      )}
    </>
  );
}

const webhookColumns: Column<WebhookInfo>[] = [
  { title: 'Webhook', class: 'main', cell: (w) => <>{w.name}<small class="muted">{w.source}, {w.authType}</small></> },
  { title: 'Event key', from: 'medium', class: 'text', cell: (w) => <code>{w.eventKey}</code> },
  { title: 'Scope', from: 'wide', class: 'text', cell: (w) => (w.scope ? <code>{w.scope}</code> : <span class="muted">–</span>) },
  { title: 'URL', cell: (w) => <Copy text={new URL(w.path, location.origin).href} label={`Copy the URL of ${w.name}`} /> },
  { title: 'Actions', right: true, cell: (w) => may('client') && <button type="button" onClick={() => dropWebhook(w)}>Delete…</button> },
];

interface Sender { title: string; key: string; header?: string }

/** The services that can send webhooks, with the expression for the key of their events. */
const senders: Record<string, Sender> = {
  GITHUB: { title: 'GitHub', key: "'github:' + headers['x-github-event']", header: 'X-Hub-Signature-256' },
  STRIPE: { title: 'Stripe', key: "'stripe:' + input.type" },
  SLACK: { title: 'Slack', key: "'slack:' + input.event.type" },
  LINEAR: { title: 'Linear', key: "'linear:' + input.type", header: 'Linear-Signature' },
  SVIX: { title: 'Svix', key: "'svix:' + input.type" },
  GENERIC: { title: 'Other service', key: '' },
};

function newWebhook(): void {
  const sourceOf = (v: Record<string, string>): string => Object.keys(senders).find((s) => senders[s].title === v.service) ?? 'GENERIC';
  const other = (v: Record<string, string>): boolean => sourceOf(v) === 'GENERIC';
  const own = [...crypto.getRandomValues(new Uint8Array(24))].map((b) => b.toString(16).padStart(2, '0')).join('');
  ask({
    title: 'New webhook', act: 'Create', text: 'The service sends its requests to a URL of this cluster. Each request becomes an event.',
    fields: [
      { name: 'service', label: 'Service', options: Object.values(senders).map((s) => s.title), value: 'GitHub' },
      { name: 'name', label: 'Name', required: true, hint: 'Part of the URL' },
      ...Object.entries(senders).map(([source, s]) => ({
        name: 'eventKey', label: 'Event key', value: s.key, required: true, when: (v: Record<string, string>) => sourceOf(v) === source,
        hint: "CEL expression over input (the body) and headers, for example 'order:' + input.status",
      })),
      { name: 'authType', label: 'Authentication', options: ['HMAC', 'API_KEY', 'BASIC'], value: 'HMAC', when: other, hint: 'A signature of the body, a key in a header, or a user name and password' },
      { name: 'header', label: 'Header', value: 'X-Signature', required: true, when: (v) => other(v) && v.authType !== 'BASIC', hint: 'The header with the signature or key' },
      { name: 'username', label: 'User name', required: true, when: (v) => other(v) && v.authType === 'BASIC' },
      { name: 'secret', label: 'Secret', value: own, required: true, when: (v) => other(v) || sourceOf(v) === 'GITHUB', hint: 'Enter the same secret in the settings of the service.' },
      { name: 'secret', label: 'Signing secret', required: true, when: (v) => !other(v) && sourceOf(v) !== 'GITHUB', hint: 'The service shows it in its settings.' },
    ],
    run: async ({ service, ...v }) => {
      const source = sourceOf({ service });
      const { webhook } = await call('CreateWebhook', { authType: 'HMAC', header: senders[source].header, algorithm: 'SHA256', encoding: 'HEX', ...v, source });
      if (!webhook) return;
      showOnce({
        title: `Webhook ${webhook.name} created`, text: `Enter this URL in the settings of ${source === 'GENERIC' ? 'the service' : service}. Any node of the cluster accepts the requests.`,
        values: [['URL', new URL(webhook.path, location.origin).href], ...(v.secret === own ? [['Secret', own] as [string, string]] : [])],
      });
    },
  });
}

function dropWebhook(w: WebhookInfo): void {
  ask({
    title: `Delete ${w.name}`, act: 'Delete', danger: true, text: 'Requests to its URL are refused from now on.',
    run: async () => { await call('DeleteWebhook', { name: w.name }); },
  });
}

function Webhooks({ children }: ViewProps) {
  const { data, error } = useLive('ListWebhooks', { limit: 200 });
  return (
    <>
      <Head title="Triggers" sub="HTTP requests from other services that become events." cli={cli('webhook list')} json={data}>
        {may('client') && <button type="button" onClick={newWebhook}><Icon name="plus" /> New webhook</button>}
      </Head>
      {children}
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.webhooks.length === 0 ? (
        <Empty icon="triggers" title="No webhooks">GitHub, Stripe, Slack and other services can send requests to a URL of this cluster, and so start workflows.</Empty>
      ) : (
        <Card class="flush" title="Webhooks" note={`${data.more ? 'first ' : ''}${plural(data.webhooks.length, 'webhook')}`}>
          <Table label="Webhooks" columns={webhookColumns} rows={data.webhooks} id={(w) => w.name} />
        </Card>
      )}
    </>
  );
}
