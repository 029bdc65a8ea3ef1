import { call, may } from '../lib/api';
import { count, duration, errorText, num, plural, pretty, shortId, stamp } from '../lib/format';
import { now, useLarge } from '../lib/live';
import { href } from '../lib/route';
import type { RunInfo, StepInfo, TaskRunInfo } from '../lib/types';
import { ask } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Card, Pending } from '../ui/parts';
import { Status } from '../ui/status';
import { LongText } from '../ui/text';

/** The steps of a call, or of a durable task: what it waits for, its child runs, and the values that it remembers. */
export function DurableSteps({ run, t }: { run: RunInfo; t: TaskRunInfo }) {
  const { data, error } = useLarge('ListSteps', { id: run.id, task: t.id, limit: 500 });
  if (!data) return <Pending error={error} />;
  const current = data.steps.filter((s) => !s.replaced).sort((a, b) => num(a.number) - num(b.number));
  const replaced = data.steps.filter((s) => s.replaced);
  return (
    <Card title="Steps" class="flush" note={<span class="muted">{plural(current.length, 'step')}</span>}>
      <ol class="log durable">{current.map((s) => <Row key={`${s.branch}/${s.number}`} run={run} s={s} />)}</ol>
      {data.next && <p class="steps-more muted">The command <code>limpet run steps {shortId(run.id)}</code> lists all steps.</p>}
      {replaced.length > 0 && (
        <details class="steps-more">
          <summary>{plural(replaced.length, 'replaced step')}</summary>
          <ol class="log durable replaced">{replaced.map((s) => <Row key={`${s.branch}/${s.number}`} run={run} s={s} />)}</ol>
        </details>
      )}
    </Card>
  );
}

const passedErrors: Record<string, string | undefined> = { RAISED: 'has raised an error', CANCELLED: 'was cancelled', CALL_FAILED: 'has failed' };

function Row({ run, s }: { run: RunInfo; s: StepInfo }) {
  const open = s.status === 'OPEN' || s.status === 'RUNNING';
  const isInterrupted = s.status === 'INTERRUPTED';
  const isOfMethod = s.kind === 'STEP';
  const passed = passedErrors[s.status];
  const left = num(s.sleepsUntilMs) - now.value;
  return (
    <li class={s.status === 'FAILED' || s.status === 'UNSTORABLE' || isInterrupted || s.isUnused ? 'bad' : ''}>
      <span class="nowrap"><Status value={s.status} bare /> {s.number}</span>
      <span class="what">
        {s.label && !isOfMethod && <b>{s.label}: </b>}
        {s.childRun ? <a href={href(['runs', s.childRun])}>{s.text}</a> : s.text}
        {s.label && isOfMethod && !passed && <span class="muted">, {s.label}</span>}
        {s.isFromEarlierAttempt && <span class="muted">, from {s.attempt ? `attempt ${s.attempt}` : 'an earlier run'}</span>}
        {isInterrupted && <span class="result">It has begun, but its outcome is unknown. It doesn’t run again.</span>}
        {s.isUnused && <span class="result">Unused: the call has completed without asking for this step, so its effect may have happened twice.</span>}
        {passed && <span class="result">It {passed}, and the method has gone on. {s.label && 'Later attempts get this again.'}</span>}
        {s.status === 'UNSTORABLE' && <span class="muted">, has returned a result that can’t be stored</span>}
        {s.stepId && s.label && !passed && <code class="result">ID {s.stepId}</code>}
        {open && num(s.sleepsUntilMs) > 0 && <span class="muted">, {left > 0 ? `${duration(left)} left` : 'ends now'}</span>}
        {s.status === 'WITHDRAWN' && <span class="muted">, failed and is taken again</span>}
        {s.error && <pre>{errorText(s.error)}</pre>}
        {s.result && s.kind !== 'WAIT' && <Result text={s.result} />}
        {s.result && s.kind === 'WAIT' && !s.result.includes('"sleep_duration"') && <Result text={s.result} />}
      </span>
      <time title={`Started ${stamp(num(s.startedMs))}`}>{isInterrupted || s.status === 'CANCELLED' || s.status === 'CALL_FAILED' ? '' : duration((open ? now.value : num(s.endedMs)) - num(s.startedMs))}</time>
      {may('client') && !s.replaced && !isOfMethod
        ? <button type="button" class="ghost" title="Run again from here" aria-label={`Run again from step ${s.number}`} onClick={() => branch(run, s)}><Icon name="retry" size={14} /></button>
        : <span />}
    </li>
  );
}

function Result({ text }: { text: string }) {
  if (text.length < 100) return <code class="result">{text}</code>;
  return <details><summary>Result, {count(text.length)} characters</summary><LongText text={pretty(text)} /></details>;
}

function branch(run: RunInfo, s: StepInfo): void {
  ask({
    title: `Run again from step ${s.number}?`, act: 'Run again',
    text: `The task ${s.task} starts again. It receives the results of the earlier steps, and takes step ${s.number} and all later steps again.`,
    run: async () => { await call('ReplayRun', { id: run.id, fromStep: s.number, task: s.taskRun }); return 'The task starts again.'; },
  });
}

/** Asks whether an evicted task should return to a worker before its wait ends. */
export function restore(run: string, t: TaskRunInfo): void {
  ask({
    title: 'Restore this task?', act: 'Restore',
    text: 'The task returns to a worker now, receives the results of its earlier steps, and continues to wait there.',
    run: async () => { await call('RestoreRun', { id: run, task: t.id }); return 'The task is queued.'; },
  });
}
