import { useMemo } from 'preact/hooks';
import { call, may } from '../lib/api';
import { loadMethod, member, runTitle, splitKey, startedBy } from '../lib/calls';
import { cli } from '../lib/cli';
import { bytes, clock, duration, errorText, num, plural, pretty, shortId, shortTaskId, stamp } from '../lib/format';
import { useLarge, useLive, type Feed } from '../lib/live';
import { workerStatusOf } from '../lib/pins';
import { isLoss, isPlanned } from '../lib/reasons';
import { href, route, setQuery } from '../lib/route';
import { shownStatus } from '../lib/runs';
import { attempts } from '../lib/timeline';
import type { GetRunResponse, RunInfo, TaskRunInfo } from '../lib/types';
import { Copy } from '../ui/copy';
import { ask } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { KeyName } from '../ui/key';
import { Ago, Card, Empty, Facts, Head, Pending, Tabs } from '../ui/parts';
import { Status, Sticky } from '../ui/status';
import { TextCard } from '../ui/text';
import { CallTimes } from '../ui/times';
import { Why } from '../ui/why';
import { WorkerName } from '../ui/worker';
import { DurableSteps, restore } from './durable';
import { openParents, RunGraph, TaskStatus } from './graph';
import { Logs } from './logs';
import { movePin, releasePin } from './pinactions';
import { retry } from './retry';
import { RunState, Took } from './runtable';
import { Timeline } from './timeline';

/** The libraries register this number for a task that is tried until it succeeds. */
const endlessRetries = 1e9;

const tabs = [
  { id: 'steps', title: 'Tasks' }, { id: 'events', title: 'Events' }, { id: 'logs', title: 'Logs' },
  { id: 'data', title: 'Input & output' }, { id: 'pin', title: 'Pin' },
];

const callTabs = [{ id: 'steps', title: 'Call' }, ...tabs.slice(1, -1)];

/** A response of GetRun, which always contains the run. */
type RunDetails = GetRunResponse & { run: RunInfo };

export function Run({ id }: { id: string }) {
  const { data, error } = useLarge('GetRun', { id, events: true, streamed: true }) as Feed<RunDetails>;
  const tab = route.value.query.tab ?? 'steps';
  if (!data) return <><Head title="Run" sub={<code>{shortId(id)}</code>} cli={cli('run get', [id])} /><Pending error={error} /></>;
  const { run, tasks } = data;
  return (
    <>
      <Head title={<>{run.call ? runTitle(run) : <a href={href(['workflows', run.workflow])}>{run.workflow}</a>} <RunState r={run} /></>} cli={tab === 'logs' ? cli('run logs', [shortId(run.id)], { follow: true }) : cli('run get', [shortId(run.id)])} json={data} sub={<Sub run={run} tasks={tasks} />}>
        {may('client') && <Acts data={data} />}
      </Head>
      {error && <Pending error={error} />}
      {!run.call && <Lost data={data} />}
      <Restarted run={run} />
      {data.warnings?.map((text) => <p class="notice" key={text}><Icon name="alert" /><span><b>Warning:</b> {text}</span></p>)}
      <Tabs label="Parts of the run" tabs={run.call ? callTabs : tabs} value={tab} onPick={(t) => setQuery({ tab: t === 'steps' ? undefined : t })} />
      {tab === 'steps' && (run.call && tasks[0] ? <Call data={data} t={tasks[0]} /> : <Steps data={data} />)}
      {tab === 'events' && <Events tasks={tasks} />}
      {tab === 'logs' && <Logs run={run.id} isClass={Boolean(run.call)} />}
      {tab === 'data' && <Data data={data} />}
      {tab === 'pin' && <PinTab data={data} />}
    </>
  );
}

function Sub({ run, tasks }: { run: RunInfo; tasks: TaskRunInfo[] }) {
  return (
    <>
      <span class="nowrap"><code title={run.id}>{shortId(run.id)}</code><Copy text={run.id} label="Copy ID" /></span>
      <span>created <Ago ms={num(run.createdMs)} past /></span>
      {num(run.replayedMs) > 0 && <span>started again <Ago ms={num(run.replayedMs)} /> ago</span>}
      <span>{num(run.finishedMs) ? 'took' : num(run.startedMs) ? 'running for' : 'waiting for'} <Took r={run} /></span>
      {!run.call && <span>{plural(tasks.length, 'task')}</span>}
      {run.stickyKey && <span>{run.freesKey && !run.call ? 'frees the key' : 'key'} <KeyName name={run.stickyKey} /></span>}
      {run.pinnedTo && !run.call && <span><Sticky value={run.sticky} /> pinned to <WorkerName id={run.pinnedTo} name={run.pinnedName} /></span>}
    </>
  );
}

const lossEnds = new Set(['PIN_LOST', 'LEASE_LOST', 'REQUEUES']);

/** A warning if the run waits for a lost worker or has failed because of it, with the actions that help. */
function Lost({ data: { run, pin, tasks } }: { data: RunDetails }) {
  const failed = run.status === 'FAILED' && tasks.some((t) => t.status === 'FAILED' && (lossEnds.has(t.events.at(-1)?.cause ?? '') || isLoss(t.whyCode)));
  const lost = !num(run.finishedMs) && pin && /^(lost|unknown)/.test(pin.lease) ? pin : null;
  const worker = useLive('GetWorker', lost?.strategy === 'HARD' ? { worker: lost.worker } : null).data?.worker;
  if (!failed && !lost) return null;
  const name = lost && (lost.workerName || shortId(lost.worker));
  const hard = lost?.strategy === 'HARD';
  const mayMove = may('operate') && !run.stickyKey; // a run with a key stays with its key
  return (
    <section class={`notice alert ${failed || hard ? 'bad' : ''}`} aria-label="Lost worker">
      <Icon name="alert" />
      <div>
        <p><b>{lost ? `Worker ${name} ${{ stopped: 'has stopped', drained: 'has drained' }[workerStatusOf(lost)] ?? 'is lost'}${hard && lost.waitingTask ? ', and the run waits for it' : ''}.` : 'The run failed because its worker was lost.'}</b>
          {lost && lost.failsInSeconds > 0 && <> The task {lost.waitingTask} fails in {duration(lost.failsInSeconds * 1000)}.</>}</p>
        {failed && <p>Replay the run to run all its tasks again on another worker.</p>}
        {lost && !hard && <p>The next task can run on another worker, without the state that {name} had. Replay the run if its tasks need that state.</p>}
        {hard && (
          <ul>
            {worker?.status === 'drained' && worker.drained && <li><b>Resume</b> <a href={href(['workers', worker.id])}>the worker</a> if its process still runs. The run then continues there.</li>}
            {worker?.identity && <li><b>Restart</b> the worker if its state is on disk. The run then continues there.</li>}
            {run.stickyKey ? <li><b>Release</b> the key <KeyName name={run.stickyKey} /> if its runs can work without the state.</li> : mayMove ? (<>
              <li><b>Move</b> the run if you have copied its state to another worker.</li>
              <li><b>Release</b> the run if its next tasks can work without the state.</li>
            </>) : <li>An operator can move the run to another worker, or release it.</li>}
            {may('client') && <li><b>Replay</b> the run to run all its tasks again on another worker.</li>}
          </ul>
        )}
        <div class="row">
          {lost && mayMove && <button type="button" onClick={() => movePin(lost)}>Move…</button>}
          {lost && hard && mayMove && <button type="button" onClick={() => releasePin(lost)}>Release…</button>}
          {may('client') && !run.freesKey && <button type="button" onClick={() => replay(run)}><Icon name="play" size={12} /> Replay…</button>}
        </div>
      </div>
    </section>
  );
}

/** A note if the run has started again because its worker was lost. */
function Restarted({ run }: { run: RunInfo }) {
  if (!run.restarts) return null;
  return (
    <p class="notice">
      <Icon name="retry" />
      <span><b>{run.restarts === 1 ? 'The run has started again on another worker.' : `The run has started again ${run.restarts} times on another worker.`}</b> {run.restarts > 1 ? 'Latest reason' : 'Reason'}: {run.restartReason}</span>
    </p>
  );
}

/** Replays a run. RetryRuns accepts only finished runs, so a run that waits for a lost worker needs ReplayRun. */
function replay(run: RunInfo): void {
  if (num(run.finishedMs)) {
    retry({ subject: 'this run', request: { ids: [run.id], allTasks: true } });
    return;
  }
  ask({
    title: 'Replay this run?', text: 'All tasks run again with the same input. If the run is pinned to a lost worker, the pin is removed.', act: 'Replay',
    run: async () => { await call('ReplayRun', { id: run.id }); return 'The run starts again.'; },
  });
}

function Acts({ data }: { data: RunDetails }) {
  const { run, idempotencyKey, keyUntilMs } = data;
  const over = num(run.finishedMs) > 0;
  const free = over && num(keyUntilMs) > 0 && (
    <button type="button" class="from-medium" onClick={() => ask({
      title: 'Release the idempotency key?', act: 'Release', text: `The run holds the key "${idempotencyKey}" until ${stamp(num(keyUntilMs))}. After the release, another run can start with it.`,
      run: async () => { await call('ReleaseKey', { run: run.id }); return 'Key released.'; },
    })}>Release key</button>
  );
  return over ? (<>
    {free}
    {!run.freesKey && !run.call && <button type="button" onClick={() => replay(run)}><Icon name="play" size={12} /> Replay</button>}
    {!run.freesKey && !run.refusesRetry && !run.refusal && run.status !== 'COMPLETED' && (
      <button type="button" class="primary" onClick={() => retry({ subject: 'this run', request: { ids: [run.id] } })}><Icon name="retry" size={14} /> Retry</button>
    )}
  </>) : (
    <button type="button" onClick={() => ask({
      title: 'Cancel this run?', text: 'Running tasks are told to stop, and no other task starts.', act: 'Cancel the run', danger: true,
      run: async () => { await call('CancelRun', { id: run.id }); },
    })}><Icon name="cancelled" size={14} /> Cancel</button>
  );
}

// Returns the task that people most likely look for when they open the run.
function first(tasks: TaskRunInfo[]): TaskRunInfo | undefined {
  for (const s of ['FAILED', 'QUEUED', 'BACKOFF', 'EVICTED', 'RUNNING', 'ASSIGNED']) {
    const t = tasks.find((x) => x.status === s);
    if (t) return t;
  }
  return tasks.find((x) => x.status === 'BLOCKED' && !isPlanned(x.whyCode)) ?? tasks.at(-1);
}

function Steps({ data }: { data: RunDetails }) {
  const asked = route.value.query.step;
  const step = data.tasks.find((t) => t.id === asked || t.name === asked) ?? data.tasks.find((t) => t.name === data.run.failedTask) ?? first(data.tasks);
  const pick = (t: TaskRunInfo): void => setQuery({ step: t.name });
  if (!step) return <Empty icon="runs" title="This run has no tasks" />;
  // The error of the run stays while the user looks at other tasks, so that the graph doesn't move under the pointer.
  const failed = step.error ? step : data.tasks.find((t) => t.status === 'FAILED' && t.error);
  return (
    <>
      {failed && <TextCard title={`Error of ${failed.name}`} text={errorText(failed.error)} class="error" />}
      <div class="split">
        <div class="stack">
          {data.tasks.length > 1 && <Card title="Graph" class="flush"><RunGraph tasks={data.tasks} current={step.id} onPick={pick} /></Card>}
          <Timeline tasks={data.tasks} current={step.id} onPick={pick} />
          {step.steps ? <DurableSteps key={step.id} run={data.run} t={step} /> : null}
          <Streamed t={step} />
          <EarlierAttempts t={step} />
        </div>
        <StepPanel key={step.id} run={data.run.id} t={step} tasks={data.tasks} />
      </div>
    </>
  );
}

/** The call of a method, or the run with which a key leaves memory. `t` is its only task. */
function Call({ data: { run, input }, t }: { data: RunDetails; t: TaskRunInfo }) {
  const [space] = splitKey(run.stickyKey);
  const method = run.call?.method;
  const continuedBy = run.call?.continuedBy;
  const hasEnded = num(run.finishedMs) > 0;
  const isUnrecorded = run.refusesRetry && !run.call?.timer && !continuedBy;
  const hasValues = Boolean(method) && method !== loadMethod;
  const [argument, result] = useMemo(() => [member(input, 'input'), member(t.output, 'output')], [input, t.output]);
  return (
    <div class="split">
      <div class="stack">
        {isUnrecorded && <p class="notice info"><Icon name="info" /><span>The class doesn’t record its calls, so the history keeps no argument, result, error, log or value of a step.</span></p>}
        {method === loadMethod && <p class="notice info"><Icon name="info" /><span>This call only loads the key, for a request at one of its ports. The request itself leaves no run.</span></p>}
        {continuedBy && <p class="notice info"><Icon name="info" /><span>Its caller has tried again, and <a href={href(['runs', continuedBy])}>another call</a> has taken over its steps.</span></p>}
        {t.error && t.whyCode !== 'HELD_IN_DOUBT' && <TextCard title={run.refusal ? 'Reason' : 'Error'} text={errorText(t.error)} class={run.refusal ? '' : 'error'} />}
        {hasEnded ? <Card title="Time" note={<Took r={run} />} class="all-times"><CallTimes call={run.call} /></Card>
          : run.waitsFor && <Card title="Why the call waits"><Why id={t.id} kind="task" /></Card>}
        {hasValues && (argument || !isUnrecorded) && <TextCard title="Argument" text={argument} />}
        {t.steps > 0 && <DurableSteps run={run} t={t} />}
        <Streamed t={t} />
        {hasValues && run.status === 'COMPLETED' && (result || !isUnrecorded) && <TextCard title="Result" text={result} />}
        <EarlierAttempts t={t} />
      </div>
      <Card>
        <Facts rows={[
          ['Class', <a href={href(['classes', space])}>{space}</a>],
          ['Key', <KeyName name={run.stickyKey} />],
          ['Method', method && <a href={href(['workflows', run.workflow])}>{method}</a>],
          ['Started by', startedBy(run.call)],
          ['Arrived', stamp(num(run.createdMs))],
          ['Worker', t.worker && t.status !== 'QUEUED' && <WorkerName id={t.worker} name={t.workerName} />],
          ['Attempt', t.attempt > 0 && t.attempt + 1],
        ]} />
        {t.children?.length > 0 && <Children runs={t.children} />}
      </Card>
    </div>
  );
}

function Children({ runs }: { runs: RunInfo[] }) {
  return (
    <div>
      <h3>Child runs</h3>
      <ul class="plain">
        {runs.map((c) => <li key={c.id}><Status value={shownStatus(c)} bare /> <a href={href(['runs', c.id])}>{runTitle(c)}</a> {c.stickyKey ? <KeyName name={c.stickyKey} /> : <code class="muted">{shortId(c.id)}</code>}</li>)}
      </ul>
    </div>
  );
}

function Streamed({ t }: { t: TaskRunInfo }) {
  if (!t.streamed) return null;
  return <TextCard title={`Streamed text of ${t.name}`} text={t.streamed} note={num(t.streamedOmitted) ? `The first ${bytes(t.streamedOmitted)} are omitted.` : ''} />;
}

/** Limits the list of earlier attempts, because a durable task has another attempt after each eviction. */
const maxAttempts = 20;

/** The attempts before the current one, newest first. */
function EarlierAttempts({ t }: { t: TaskRunInfo }) {
  const earlier = attempts(t, 0).filter((a) => a.end && a.attempt < t.attempt).reverse();
  if (!earlier.length) return null;
  return (
    <Card class="flush" title={`Earlier attempts of ${t.name}`} note={earlier.length > maxAttempts && `latest ${maxAttempts} of ${earlier.length}`}>
      <ol class="attempts">
        {earlier.slice(0, maxAttempts).map((a) => {
          const { from, to } = a.phases[a.phases.length - 1];
          const [firstLine, ...rest] = errorText(a.error).trim().split('\n');
          return (
            <li key={`${a.attempt} ${from}`}>
              <div class="row">
                <b>#{a.attempt + 1}</b><Status value={a.failed ? 'FAILED' : a.end} />{a.worker && <WorkerName id={a.worker} name={a.workerName} />}
                <span class="muted">{stamp(from)}, for {duration(to - from)}</span>
                {a.replayedMs > 0 && <span class="tag">started again {stamp(a.replayedMs)}</span>}
              </div>
              {rest.length ? <details><summary><code>{firstLine}</code></summary><pre class="error">{rest.join('\n')}</pre></details>
                : firstLine ? <pre>{firstLine}</pre> : a.end !== 'COMPLETED' && <p class="muted">{a.endText}</p>}
            </li>
          );
        })}
      </ol>
    </Card>
  );
}

function StepPanel({ run, t, tasks }: { run: string; t: TaskRunInfo; tasks: TaskRunInfo[] }) {
  const parents = openParents(t, tasks);
  const ran = num(t.startedMs) && num(t.finishedMs) ? num(t.finishedMs) - num(t.startedMs) : 0;
  const tries = t.attempt + 1 - (t.evictions ?? 0); // the cluster also counts the attempts after evictions
  return (
    <aside class="card panel" aria-label={`Task ${t.name}`}>
      <div class="card-head"><h2>{t.name}</h2><TaskStatus t={t} /></div>
      {t.status === 'EVICTED' && (
        <div class="stack">
          <p>{t.whyCode === 'CONDITIONS_PENDING' ? 'The task has left its worker, and returns when one of its waits ends.' : 'The task has left its worker, and tries again after a pause.'}</p>
          {may('client') && <div class="row"><button type="button" onClick={() => restore(run, t)}><Icon name="retry" size={14} /> Restore now…</button></div>}
        </div>
      )}
      {t.status === 'BLOCKED' && parents.length > 0 ? <p>Starts after {parents.join(', ')}.</p> : <Why id={t.id} kind="task" />}
      <Facts rows={[
        ['Worker', t.worker && t.status !== 'QUEUED' && t.status !== 'EVICTED' && <WorkerName id={t.worker} name={t.workerName} />],
        ['Key state', t.keyState], ['Fence', num(t.fence) > 0 && <code>{t.fence}</code>],
        ['Attempt', t.retries && t.retries < endlessRetries && !t.events.some((e) => e.code === 'REPLAYED') ? `${tries} of ${t.retries + 1}` : tries],
        ['Evicted', t.evictions ? plural(t.evictions, 'time') : ''],
        ['Queued for', num(t.assignedMs) && num(t.queuedMs) ? duration(num(t.assignedMs) - num(t.queuedMs)) : ''],
        ['Duration', ran ? duration(ran) : ''],
        ['ID', <span class="nowrap"><code title={t.id}>{shortTaskId(t.id)}</code><Copy text={t.id} label="Copy ID" /></span>],
      ]} />
      {t.output && <details open={t.output.length < 400}><summary>Output</summary><pre tabIndex={0}>{pretty(t.output)}</pre></details>}
      {t.children?.length > 0 && <Children runs={t.children} />}
    </aside>
  );
}

function Events({ tasks }: { tasks: TaskRunInfo[] }) {
  const all = useMemo(
    () => tasks.flatMap((t) => t.events.map((e) => ({ t, e }))).sort((a, b) => num(a.e.atMs) - num(b.e.atMs)).slice(-1000),
    [tasks],
  );
  if (!all.length) return <Empty icon="events" title="No events yet" />;
  return (
    <Card class="flush">
      <ol class="log">
        {all.map(({ t, e }, i) => (
          <li key={i} class={e.code === 'FAILED' || e.code === 'TIMED_OUT' ? 'bad' : ''}>
            <time title={stamp(num(e.atMs))}>{clock(num(e.atMs), true)}</time>
            <b>{t.name}{e.attempt > 0 && <span class="muted"> #{e.attempt + 1}</span>}</b>
            <span class="what">{e.text}{e.error && <pre>{errorText(e.error)}</pre>}</span>
            <code class="muted">{e.code}</code>
          </li>
        ))}
      </ol>
    </Card>
  );
}

function Data({ data }: { data: RunDetails }) {
  const block = (title: string, text: string) => <TextCard key={title} title={title} text={pretty(text)} />;
  return (
    <div class="grid two">
      {block('Input', data.input)}
      {block('Metadata', data.metadata)}
      {data.tasks.filter((t) => t.output).map((t) => block(`Output of ${t.name}`, t.output))}
      {data.tasks.map((t) => <Streamed key={t.id} t={t} />)}
    </div>
  );
}

function PinTab({ data }: { data: RunDetails }) {
  const { run, pin } = data;
  if (!pin) {
    return (
      <Empty icon="pins" title="This run is not pinned">
        {run.sticky === 'NONE' || !run.sticky ? 'The workflow is not sticky, so each task can run on any worker. To run all tasks on the same worker, declare the workflow SOFT or HARD.' : 'A run is pinned when its first task gets a worker. The pin is removed when the run ends.'}
      </Empty>
    );
  }
  return (
    <div class="grid two">
      <Card title="Pin" note={<Sticky value={pin.strategy} />}>
        <Facts rows={[
          ['Worker', <WorkerName id={pin.worker} name={pin.workerName} />], ['Worker state', pin.workerStatus || pin.lease], ['Reason', pin.cause],
          ['Pinned for', duration(pin.ageSeconds * 1000)], ['Moved', plural(pin.moves, 'time')], ['Ran elsewhere', plural(pin.overflows, 'task')],
        ]} />
        {may('operate') && !run.stickyKey && (
          <div class="row">
            <button type="button" onClick={() => movePin(pin)}>Move…</button>
            <button type="button" onClick={() => releasePin(pin)}>Release…</button>
          </div>
        )}
      </Card>
      <Card title="Why this worker"><Why id={run.id} kind="pin" /></Card>
    </div>
  );
}
