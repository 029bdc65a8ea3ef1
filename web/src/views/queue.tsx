import { isMethodOf } from '../lib/calls';
import { cli } from '../lib/cli';
import { count, duration, num, plural } from '../lib/format';
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { groupLabel, isPlanned, mergeGroups } from '../lib/reasons';
import { href, route, setQuery } from '../lib/route';
import type { WaitingGroup, WaitingTask } from '../lib/types';
import { KeyName } from '../ui/key';
import { Card, Empty, Head, Pending } from '../ui/parts';
import { Status } from '../ui/status';
import { Table, type Column } from '../ui/table';
import { sentence, Why, withCode } from '../ui/why';

const columns = (): Column<WaitingTask>[] => [
  {
    title: nouns().Task, class: 'main', cell: (t) => (
      <>
        <a href={href(['runs', t.runId], { step: t.task })}>{t.task}</a>
        {!isMethodOf(t.workflow, t.stickyKey) && <small class="muted">{t.workflow}</small>}
        {t.stickyKey && <small class="muted"><KeyName name={t.stickyKey} /></small>}
      </>
    ),
  },
  { title: 'Reason', from: 'medium', class: 'text', cell: (t) => <span class="clamp" title={t.why}>{withCode(sentence(t.why))}</span> },
  { title: 'Queued for', right: true, cell: (t) => (num(t.waitsMs) > 0 ? duration(num(t.waitsMs)) : <span class="muted">–</span>) },
  { title: 'Fails in', right: true, cell: (t) => (t.failsInSeconds > 0 ? duration(t.failsInSeconds * 1000) : <span class="muted">never</span>) },
];

/** The screen with the waiting tasks, grouped by the reason for which they wait. */
export function Queue() {
  const { code = '', task } = route.value.query;
  const { data, error } = useLive('ListWaiting', { code, limit: 100 });
  // If no reason is selected, this is the same call, and the node makes it only once.
  const every = useLive('ListWaiting', { code: '', limit: 100 }).data ?? data;
  // Tasks that wait only for their parents are no problem, and there can be many of them.
  const all = mergeGroups(every?.groups.filter((g) => !isPlanned(g.code)) ?? []);
  const title = `Waiting ${nouns().task}s`;
  const tasks = data?.tasks.filter((t) => !isPlanned(t.code)) ?? [];
  return (
    <>
      <Head title="Queue" sub={`${title}, grouped by reason.`} cli={cli('explain', [], { code })} json={data} />
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : all.length === 0 ? (
        <Empty icon="done" title={`No waiting ${nouns().task}s`}>Every {nouns().task} that is ready to run has a worker.</Empty>
      ) : (
        <>
          <div class="reasons">{all.map((g) => <Group key={g.code + g.detail} g={g} picked={code === g.code} />)}</div>
          <div class="split">
            <Card class="flush" title={all.filter((g) => g.code === code).map(groupLabel).join(', ') || title} note={shownOf(tasks.length, all.filter((g) => !code || g.code === code))}>
              <Table label={title} columns={columns()} rows={tasks} id={(t) => t.taskRunId} current={task} />
            </Card>
            <Picked tasks={tasks} id={task} />
          </div>
        </>
      )}
    </>
  );
}

/** Returns the number of listed tasks as text, and the number of all tasks in the groups if not all are listed. */
function shownOf(listed: number, groups: WaitingGroup[]): string {
  const total = groups.reduce((n, g) => n + num(g.count), 0);
  const more = groups.some((g) => g.atLeast);
  return total > listed || more ? `${count(listed)} of ${count(total)}${more ? '+' : ''} ${nouns().task}s` : plural(listed, nouns().task);
}

function Group({ g, picked }: { g: WaitingGroup; picked: boolean }) {
  return (
    <button type="button" class={`group ${g.class}`} aria-pressed={picked} onClick={() => setQuery({ code: picked ? undefined : g.code, task: undefined })}>
      <b>{count(g.count)}{g.atLeast && '+'}</b>
      <span><Status value={g.class} bare /> {groupLabel(g)}</span>
      <span class="muted">{g.detail ? `${g.detail} · ` : ''}{num(g.oldestMs) > 0 ? `longest ${duration(num(g.oldestMs))}` : 'not queued yet'}</span>
    </button>
  );
}

function Picked({ tasks, id }: { tasks: WaitingTask[]; id?: string }) {
  const t = tasks.find((x) => x.taskRunId === id) ?? tasks[0];
  if (!t) return null;
  return (
    <aside class="card panel" aria-label="Why it waits">
      <div class="card-head"><h2>{t.task}</h2><a href={href(['runs', t.runId], { step: t.task })}>{t.workflow}</a></div>
      <Why key={t.taskRunId} id={t.taskRunId} kind="task" />
    </aside>
  );
}
