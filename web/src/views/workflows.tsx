import { call, may } from '../lib/api';
import { cli } from '../lib/cli';
import { count, plural } from '../lib/format';
import { useLive } from '../lib/live';
import { href } from '../lib/route';
import type { WorkflowInfo } from '../lib/types';
import { ask } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Card, Empty, Head, Pending } from '../ui/parts';
import { Sticky } from '../ui/status';
import { Table, type Column } from '../ui/table';
import { startRun } from './start';

/** The values of on_lost, with a short label and a description. */
const policies: Record<string, { label: string; about: string }> = {
  wait: { label: 'run waits', about: 'wait until the worker is back or the schedule timeout ends' },
  fail: { label: 'run fails', about: 'fail the run immediately' },
  repin: { label: 'run moves', about: 'continue on another worker, without the state of the lost worker' },
  restart: { label: 'run starts again', about: 'run all tasks again on another worker, up to 3 times' },
};

export const onLostLabel = (w: WorkflowInfo): string => policies[w.onLost]?.label ?? w.onLost;

const columns: Column<WorkflowInfo>[] = [
  {
    title: 'Workflow', class: 'main', cell: (w) => (
      <><a href={href(['workflows', w.name])}>{w.name}</a><small class="muted">{plural(w.tasks, 'task')}{w.pause && `, paused, ${count(w.pause.waiting)} waiting`}</small></>
    ),
  },
  { title: 'Sticky', cell: (w) => <Sticky value={w.sticky} /> },
  { title: 'Workers', right: true, cell: (w) => (w.workers ? w.workers : <span class="status bad"><Icon name="alert" /> none</span>) },
  { title: 'If the worker is lost', from: 'medium', cell: (w) => (w.sticky === 'HARD' ? onLostLabel(w) : <span class="muted">run moves</span>) },
  { title: 'Notes', from: 'wide', class: 'text', cell: (w) => w.notes.map((n) => <p key={n} class="muted">{n}</p>) },
  {
    title: 'Actions', right: true, cell: (w) => <span class="row end"><WorkflowActs w={w} /></span>,
  },
];

export function WorkflowActs({ w }: { w: WorkflowInfo }) {
  return (
    <>
      {may('operate') && w.sticky === 'HARD' && !w.className && <button type="button" class="from-medium" onClick={() => policy(w)}>Policy…</button>}
      {may('client') && <button type="button" class={w.className ? '' : 'from-medium'} onClick={() => (w.pause ? unpause(w) : pause(w))}>{w.pause ? 'Unpause' : 'Pause…'}</button>}
      {may('client') && !w.className && <button type="button" onClick={() => startRun(w.name)}><Icon name="play" size={12} /> Start</button>}
    </>
  );
}

function policy(w: WorkflowInfo): void {
  ask({
    title: `If the worker of a ${w.name} run is lost`, act: 'Change',
    text: Object.entries(policies).map(([name, p]) => `${name}: ${p.about}.`).join(' '),
    fields: [{ name: 'onLost', label: 'Action', options: Object.keys(policies), value: w.onLost }],
    run: async (v) => { await call('SetWorkflowPolicy', { workflow: w.name, onLost: v.onLost }); },
  });
}

function pause(w: WorkflowInfo): void {
  ask({
    title: `Pause ${w.name}`, act: 'Pause',
    text: 'No new tasks of the workflow start until it is unpaused. Running tasks continue.',
    fields: [
      { name: 'queueTtl', label: 'Cancel tasks that are queued for longer than', hint: 'For example 24h. Leave it empty to keep them.' },
      { name: 'crons', label: 'Cron runs while paused', options: ['queue', 'drop'], value: 'queue' },
      { name: 'scheduled', label: 'Other scheduled runs', options: ['queue', 'drop'], value: 'queue' },
    ],
    run: async (v) => { await call('PauseWorkflow', { workflow: w.name, ...v }); },
  });
}

function unpause(w: WorkflowInfo): void {
  ask({
    title: `Unpause ${w.name}`, act: 'Unpause', text: 'Waiting tasks start as soon as workers have room.',
    run: async () => { await call('UnpauseWorkflow', { workflow: w.name }); },
  });
}

export function Workflows() {
  const { data, error } = useLive('ListWorkflows', {});
  const workflows = data?.workflows.filter((w) => !w.className) ?? [];
  const classes = new Set(data?.workflows.map((w) => w.className).filter(Boolean)).size;
  return (
    <>
      <Head title="Workflows" cli={cli('workflow list')} json={data} />
      {error && <Pending error={error} />}
      {classes > 0 && <p class="notice info"><Icon name="classes" /><span>The methods of {plural(classes, 'class', 'classes')} are under <a href={href(['classes'])}>Classes</a>.</span></p>}
      {!data ? !error && <Pending /> : workflows.length === 0 ? !classes && (
        <Empty icon="workflows" title="No workflows registered" commands={['set -a; . ./.limpet-dev/env; set +a', 'python translate.py']}>A worker registers its workflows when it starts. Copy one from <a href="/docs/workflows/quickstart">the quickstart</a>, and start it:</Empty>
      ) : <Card class="flush"><Table label="Workflows" columns={columns} rows={workflows.slice(0, 500)} id={(w) => w.id} /></Card>}
    </>
  );
}
