import { onlyClasses } from '../lib/api';
import { cli } from '../lib/cli';
import { brief, count, duration, errorText, num, plural } from '../lib/format';
import { node as standing, useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { column } from '../lib/overview';
import { groupLabel, isPlanned, mergeGroups } from '../lib/reasons';
import { href } from '../lib/route';
import { countFailures } from '../lib/runs';
import type { ClassResource, DockedWorker, FailedRun, GetOverviewResponse, KeyRoom, NodeOverview, WaitingGroup } from '../lib/types';
import { Spark } from '../ui/chart';
import { Icon } from '../ui/icons';
import { RoomFigure } from '../ui/key';
import { Ago, Card, Empty, Figure, Head, Pending, Slots } from '../ui/parts';
import { amount } from '../ui/resource';
import { Status } from '../ui/status';
import { WorkerName } from '../ui/worker';
import { EventList } from './events';
import { refusedNote } from './refusals';
import { RunCharts, SpanTabs, useRunStats, type RunStats } from './stats';
import { NoWorkers, stateOf } from './workers';

export function Overview() {
  const { data: o, error } = useLive('GetOverview', {});
  const events = useLive('ListEvents', { limit: 6 }).data?.events ?? [];
  const stats = useRunStats();
  if (!o) return <><Head title="Overview" cli={cli('cluster status')} /><Pending error={error} /></>;
  const waiting = mergeGroups(o.waiting.filter((g) => !isPlanned(g.code) && g.code !== 'DISPATCHED_NOT_STARTED'));
  return (
    <>
      <Head title="Overview" cli={cli('cluster status')} json={o}><SpanTabs /></Head>
      {(error || stats.error) && <Pending error={error || stats.error} />}
      <Figures o={o} stats={stats} />
      <StorageProblems o={o} />
      {o.keyRoom.filter((room) => countWaitingForRoom(room) > 0 && !room.isUnlimited && num(room.needed) > num(room.max)).slice(0, 3).map((room) => <NoRoom key={room.space} room={room} />)}
      {o.keyRoom.filter(({ resource: r }) => r && (num(r.tooLargeKeys) > 0 || lacksWorkers(r))).slice(0, 3).map((room) => <NoResource key={room.space} room={room} />)}
      {num(o.slotsTotal) === 0 && <Card><NoWorkers /></Card>}
      {stats.total ? <RunCharts stats={stats} /> : !stats.error && <Pending />}
      <div class="grid two">
        <Card class="flush" title={`Waiting ${nouns().task}s`} note={<a href={href(['queue'])}>Show all</a>}>
          {waiting.length ? <ul class="rows">{waiting.slice(0, 6).map((g) => <Waits key={g.code + g.detail} g={g} />)}</ul>
            : <Empty icon="done" title={`No waiting ${nouns().task}s`}>Every {nouns().task} that is ready to run has a worker.</Empty>}
        </Card>
        <Card class="flush" title="Latest failures" note={<a href={href(['failures'])}>Show all</a>}>
          {o.failures.length ? <ul class="rows">{o.failures.map((r) => <Failure key={r.id} r={r} />)}</ul> : <Empty icon="done" title="No failures in the last hour" />}
        </Card>
      </div>
      {o.nodes.length > 0 && <div class="map">{o.nodes.map((n) => <Node key={n.name} n={n} top={Math.max(...o.nodes.map((x) => num(x.seq)))} />)}</div>}
      <Card class="flush" title="Cluster events" note={<a href={href(['events'], { view: 'cluster' })}>Show all</a>}>
        {events.length ? <EventList events={events} /> : <Empty icon="events" title="No events yet" />}
      </Card>
    </>
  );
}

function Figures({ o, stats: { span, points, total, failures } }: { o: GetOverviewResponse; stats: RunStats }) {
  const now = total ?? o.runSeries.at(-1);
  const p99 = column(o, 'assignP99Ms').at(-1) ?? 0;
  const fullest = o.keyRoom.at(0);
  const { run, task } = nouns();
  const oldest = standing.value?.oldestWaitMs ?? 0;
  return (
    <div class="figures">
      <Figure label="Running" value={<a href={href(['runs'], { status: 'RUNNING' })}>{brief(now?.running ?? 0)}</a>} note={`${count(o.slotsUsed)} of ${count(o.slotsTotal)} slots in use`}><Spark values={points.map((p) => p.running)} /></Figure>
      {fullest && <RoomFigure label={`Keys in memory: ${fullest.space}${o.keyRoom.length > 1 ? ' (fullest class)' : ''}`} room={fullest} to={href(['classes', fullest.space])} />}
      <Figure label="Waiting" value={<a href={href(['runs'], { status: 'WAITING' })}>{brief(now?.waiting ?? 0)}</a>} note={oldest ? `oldest queued ${task}: ${duration(oldest)}` : p99 ? `99% of ${task}s start within ${duration(p99)}` : `no queued ${task}s`}><Spark values={points.map((p) => p.waiting)} tone="wait" /></Figure>
      <Figure label={`Failed in the last ${span}`} value={total ? <a href={failures}>{brief(countFailures(total))}</a> : '–'} note={total && `of ${plural(total.failed + total.completed, `finished ${run}`)}${refusedNote(total)}`}><Spark values={points.map(countFailures)} tone="bad" /></Figure>
    </div>
  );
}

/** The problems of the nodes' disks. Only the leader makes backups, so an earlier failure of another node doesn't count. */
function StorageProblems({ o }: { o: GetOverviewResponse }) {
  const problems = o.nodes.flatMap((n) => [
    n.damage && [`${n.name} has damaged stored values, and ${n.repairProblem ? 'fails to repair' : 'is repairing'} them.`, [n.damage, n.repairProblem].filter(Boolean).join('; ')],
    n.erasureProblem && [`${n.name} can't erase deleted state or free enough space.`, n.erasureProblem],
    n.backupProblem && n.state.toLowerCase() === 'leader' && ['The latest automatic backup has failed.', n.backupProblem],
  ]).filter((problem) => Array.isArray(problem));
  if (o.isDiskNearlyFull) problems.unshift(['Calls that add stored state fail, because a disk is nearly full.', 'Delete keys, or free space on the disk that "limpet check" names.']);
  return <>{problems.map(([title, details]) => <p key={title} class="notice"><Icon name="alert" /><span><b>{title}</b> {details.charAt(0).toUpperCase() + details.slice(1)}</span></p>)}</>;
}

/** Leaves out the keys that wait for their disk or fit no worker, because another worker wouldn't help them. Without any worker, all keys count. */
const countWaitingForRoom = (room: KeyRoom): number => num(room.waiting) - (num(room.max) ? num(room.waitingForDisk) + num(room.resource?.tooLargeKeys) : 0);

function NoRoom({ room }: { room: KeyRoom }) {
  const waiting = countWaitingForRoom(room);
  return (
    <p class="notice">
      <Icon name="alert" />
      <span>
        <b>{plural(waiting, 'key')} of <a href={href(['classes', room.space])}>{room.space}</a> {waiting === 1 ? 'waits' : 'wait'} for room.</b>{' '}
        {num(room.max) ? `Its workers have room for ${plural(num(room.max), 'key')}, and the class needs ${count(room.needed)}. Add a worker, or raise max_keys.` : 'No worker can take new keys. Start a worker.'}
      </span>
    </p>
  );
}

const lacksWorkers = (r: ClassResource): boolean => r.missingWorkers > 0 && num(r.waitingKeys) > 0;

function NoResource({ room: { space, resource: r } }: { room: KeyRoom }) {
  if (!r) return null;
  const tooLarge = num(r.tooLargeKeys);
  const waiting = tooLarge + num(r.waitingKeys);
  return (
    <p class="notice">
      <Icon name="alert" />
      <span>
        <b>{plural(waiting, 'key')} of <a href={href(['classes', space])}>{space}</a> {waiting === 1 ? 'waits' : 'wait'} for {r.name}.</b>{' '}
        {lacksWorkers(r) && `Add ${plural(r.missingWorkers, 'worker')}, because the keys in memory can’t make room. `}
        {tooLarge > 0 && `${plural(tooLarge, 'key needs', 'keys need')} a worker with more than ${amount(r.largestTotal)}.`}
      </span>
    </p>
  );
}

function Failure({ r }: { r: FailedRun }) {
  return (
    <li><a href={href(['runs', r.id], { step: r.task })}>
      <b><Status value="FAILED" bare /></b><span class="cut" title={errorText(r.error)}>{r.workflow} {r.stickyKey && <><bdi class="tag">{r.stickyKey}</bdi> </>}<span class="muted">{errorText(r.error).split('\n', 1)[0]}</span></span><span class="muted"><Ago ms={num(r.finishedMs)} /> ago</span>
    </a></li>
  );
}

/** A node on the map of the cluster, with its workers. */
function Node({ n, top }: { n: NodeOverview; top: number }) {
  const leads = n.state.toLowerCase() === 'leader';
  const behind = top - num(n.seq);
  const gone = Boolean(n.error);
  return (
    <section class={`node ${leads ? 'leads' : ''} ${gone ? 'gone' : ''}`} aria-label={n.name}>
      <span class="joint" aria-hidden="true" />
      <div class="node-card">
        <h2>{n.name}{standing.value?.node === n.name && <span class="tag">serves this page</span>}</h2>
        <p>{gone ? <Status value="lost" label="not responding" /> : leads
          ? <span class="status run"><Icon name="leader" /> <span>leader in term {count(n.term)}</span></span>
          : <span class="status idle"><Icon name="done" /> <span>{n.voter ? 'follower' : 'non-voting'}, {behind > 50 ? `${brief(behind)} entries behind` : 'up to date'}</span></span>}
        </p>
        <p class="muted" title={n.error}>{gone ? n.error : `log entry ${count(n.seq)} · ${n.version}`}</p>
      </div>
      <ul class="docked">
        {n.workers.map((w) => <Dock key={w.id} w={w} />)}
        {num(n.moreWorkers) > 0 && <li class="muted"><a href={href(['workers'])}>{count(n.moreWorkers)} more</a></li>}
        {!n.workers.length && !gone && <li class="muted none">no workers connected</li>}
      </ul>
    </section>
  );
}

function Dock({ w }: { w: DockedWorker }) {
  const state = stateOf(w);
  return (
    <li>
      <WorkerName id={w.id} name={w.name} />
      {state === 'live' ? <span class="muted">{!onlyClasses.value && plural(num(w.pins), 'pin')}</span> : <Status value={state} />}
      <Slots used={w.used} total={w.total} />
    </li>
  );
}

function Waits({ g }: { g: WaitingGroup }) {
  return (
    <li>
      <a href={href(['queue'], { code: g.code })}>
        <b>{brief(g.count)}{g.atLeast && '+'}</b>
        <span><Status value={g.class} bare /> {groupLabel(g)} {g.detail && <span class="muted">{g.detail}</span>}</span>
        <span class="muted">{num(g.oldestMs) > 0 && duration(num(g.oldestMs))}</span>
      </a>
    </li>
  );
}
