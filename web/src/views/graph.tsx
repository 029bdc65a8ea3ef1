import type { ComponentChildren } from 'preact';
import { useEffect, useMemo, useState } from 'preact/hooks';
import { place, type Step } from '../lib/dag';
import { duration, hue, num, plural } from '../lib/format';
import { isPlanned, reasonLabel } from '../lib/reasons';
import { isFinal } from '../lib/runs';
import type { TaskRunInfo, WorkflowTask } from '../lib/types';
import { useFade } from '../ui/fade';
import { Status, toneOf } from '../ui/status';

const sizes = { across: { w: 168, h: 54 }, down: { w: 138, h: 54 } };
/** The maximum number of tasks in a graph. Larger graphs are hard to read, and their layout takes seconds. */
const most = 400;

interface Box { tone?: string; stripe?: string; name: ComponentChildren; note: string }
interface Props { steps: Step[]; box: (i: number) => Box; current?: string; onPick?: (i: number) => void }

/** A graph of tasks, with lines from each task to those that depend on it. */
function Graph({ steps, box, current, onPick }: Props) {
  const [down, setDown] = useState(false);
  const [ref, fade] = useFade((width) => setDown(width < 520));
  const size = down ? sizes.down : sizes.across;
  // The layout only depends on names and parents, so it doesn't change when a task changes its status.
  const shape = JSON.stringify(steps.slice(0, most).map(({ id, name, parents }) => ({ id, name, parents })));
  const plan = useMemo(() => place(JSON.parse(shape) as Step[], size, down), [shape, down]);
  useEffect(() => {
    // The graph can be wider than the window, so scroll to the selected task.
    const [view, step] = [ref.current, ref.current?.querySelector<HTMLElement>('[aria-pressed=true]')];
    if (view && step) view.scrollTo(step.offsetLeft - (view.clientWidth - step.offsetWidth) / 2, step.offsetTop - (view.clientHeight - step.offsetHeight) / 2);
    fade();
  }, [current, plan]);
  return (
    <div class="graph fades" ref={ref} onScroll={fade} tabIndex={0} role="group" aria-label="Tasks and their parents">
      <div class="canvas" style={{ width: `${plan.width}px`, height: `${plan.height}px` }}>
        <svg width={plan.width} height={plan.height} aria-hidden="true">{plan.lines.map((d) => <path key={d} d={d} />)}</svg>
        {plan.boxes.map((b, i) => {
          const shown = i < steps.length ? box(i) : undefined;
          if (!shown) return null;
          const same = { class: `step ${shown.tone ?? ''}`, style: { left: `${b.x}px`, top: `${b.y}px`, width: `${size.w}px`, height: `${size.h}px` }, title: `${steps[i].name}: ${shown.note}` };
          const text = <><i class={`stripe ${shown.stripe ?? ''}`} aria-hidden="true" /><span class="name">{shown.name}</span><span class="muted">{shown.note}</span></>;
          return onPick ? <button type="button" key={b.id} {...same} aria-pressed={b.id === current} onClick={() => onPick(i)}>{text}</button> : <div key={b.id} {...same}>{text}</div>;
        })}
      </div>
      {steps.length > most && <p class="muted">Showing the first {most} of {steps.length} tasks.</p>}
    </div>
  );
}

/** The graph of a run's tasks. The stripe of a task has the colour of its worker. */
export function RunGraph({ tasks, current, onPick }: { tasks: TaskRunInfo[]; current: string; onPick: (t: TaskRunInfo) => void }) {
  const box = (i: number): Box => {
    const t = tasks[i];
    return { tone: toneOf(isAwaiting(t) ? 'QUEUED' : t.status), stripe: t.workerName ? `hue${hue(t.workerName)}` : '', name: <><TaskStatus t={t} bare /><span>{t.name}</span></>, note: note(t, tasks) };
  };
  return <Graph steps={tasks.map((t) => ({ id: t.id, name: t.name, parents: t.parents ?? [] }))} box={box} current={current} onPick={(i) => onPick(tasks[i])} />;
}

// A task that waits for an event may need attention. A task that waits only for its parents needs none.
const isAwaiting = (t: TaskRunInfo): boolean => t.status === 'BLOCKED' && Boolean(t.whyCode) && !isPlanned(t.whyCode);

export function TaskStatus({ t, bare }: { t: TaskRunInfo; bare?: boolean }) {
  return isAwaiting(t) ? <Status value="QUEUED" label="waiting" bare={bare} /> : <Status value={t.status} bare={bare} />;
}

/** Returns the names of the parents that a task still waits for. */
export const openParents = (t: TaskRunInfo, tasks: TaskRunInfo[]): string[] => tasks.filter((p) => (t.parents?.includes(p.id) || t.parents?.includes(p.name)) && !isFinal(p.status)).map((p) => p.name);

function note(t: TaskRunInfo, tasks: TaskRunInfo[]): string {
  if (t.status === 'QUEUED' || t.status === 'BACKOFF' || t.status === 'BLOCKED' || t.status === 'EVICTED') {
    const code = t.whyCode || 'PARENTS_PENDING';
    if (isPlanned(code)) return t.parents?.length ? `after ${openParents(t, tasks).join(', ') || 'its parents'}` : 'if a task fails';
    return code === 'CONDITIONS_PENDING' && t.whyDetail ? t.whyDetail : reasonLabel(code);
  }
  const ran = num(t.startedMs) && num(t.finishedMs) ? ` · ${duration(num(t.finishedMs) - num(t.startedMs))}` : '';
  return `${t.workerName || t.status.toLowerCase()}${ran}`;
}

/** The graph of a workflow's definition. */
export function WorkflowGraph({ tasks }: { tasks: WorkflowTask[] }) {
  const box = (i: number): Box => {
    const t = tasks[i];
    const facts = [...t.conditions, t.onFailure ? 'if a task fails' : '', t.retries ? plural(t.retries, 'retry', 'retries') : '', `timeout ${short(t.timeout)}`];
    return { name: <span>{t.name}</span>, note: facts.filter(Boolean).join(', ') };
  };
  return <Graph steps={tasks.map((t) => ({ id: t.name, name: t.name, parents: t.parents }))} box={box} />;
}

/** Shortens a duration of Go: 1h0m0s becomes 1h. */
const short = (text: string): string => text.replace(/m0s$/, 'm').replace(/h0m$/, 'h');
