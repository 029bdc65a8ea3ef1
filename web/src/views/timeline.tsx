import { useState } from 'preact/hooks';
import { duration, hue, plural } from '../lib/format';
import { now } from '../lib/live';
import { isFinal } from '../lib/runs';
import { attempts, lanes, scale, type Attempt, type Phase, type Scale } from '../lib/timeline';
import type { TaskRunInfo } from '../lib/types';
import { Card, Empty, Tabs } from '../ui/parts';
import { Status } from '../ui/status';
import { WorkerName } from '../ui/worker';

interface Props { tasks: TaskRunInfo[]; current: string; onPick: (t: TaskRunInfo) => void }

const percent = (x: number): string => `${(x * 100).toFixed(3)}%`;
const most = 200;

/** Shows when each task waited and ran. There is a row for each task, or a group of rows for each worker. */
export function Timeline({ tasks, current, onPick }: Props) {
  const [by, setBy] = useState('step');
  const [collapse, setCollapse] = useState(true);
  const going = tasks.some((t) => !isFinal(t.status));
  const shown = tasks.slice(0, most).map((t) => attempts(t, going ? now.value : Date.now()));
  const all = shown.flat();
  if (!all.length) return <Card title="Timeline"><Empty icon="waiting" title="No task has been queued yet" /></Card>;
  const s = scale(all, collapse);
  return (
    <Card class="flush timeline" title="Timeline" note={
      <span class="row">
        <label class="check"><input type="checkbox" checked={collapse} onChange={() => setCollapse(!collapse)} /> Hide idle time</label>
        <Tabs label="Group by" value={by} onPick={setBy} tabs={[{ id: 'step', title: 'Tasks' }, { id: 'worker', title: 'Workers' }]} />
      </span>
    }>
      <div class="bars">
        <Axis s={s} />
        {by === 'step'
          ? shown.map((list, i) => list.length > 0 && (
            <button type="button" class="bar-row" key={tasks[i].id} aria-pressed={tasks[i].id === current} onClick={() => onPick(tasks[i])}>
              <span class="label"><Status value={tasks[i].status} bare /><span>{tasks[i].name}</span></span>
              <span class="lane">{list.map((a) => <Bar key={a.attempt} a={a} s={s} phases={a.phases} />)}</span>
              <span class="took">{total(list)}</span>
            </button>
          ))
          : lanes(all).map((l) => (
            <div class="bar-row" key={l.worker}>
              <span class="label"><WorkerName id={l.worker} name={l.name} /></span>
              <span class="lanes">
                {l.rows.map((row, i) => <span class="lane" key={i}>{row.map((a) => <Bar key={a.task.id + a.attempt} a={a} s={s} phases={a.phases.filter((p) => p.kind !== 'wait')} named />)}</span>)}
              </span>
              <span class="took">{plural(l.rows.flat().length, 'task')}</span>
            </div>
          ))}
      </div>
      <p class="legend muted"><span><i class="phase wait" /> queued</span><span><i class="phase sent" /> sent to worker</span><span><i class="phase run hue0" /> running (colour of the worker)</span></p>
    </Card>
  );
}

function total(list: Attempt[]): string {
  const from = list[0].phases[0].from;
  return duration((list.at(-1)?.phases.at(-1)?.to ?? from) - from);
}

function Axis({ s }: { s: Scale }) {
  return (
    <div class="bar-row axis" aria-hidden="true">
      <span class="label" />
      <span class="lane">
        {s.ticks.map((t) => <span key={t.x} style={{ left: percent(t.x) }}>{t.text}</span>)}
        {s.breaks.map((b) => <i key={b.x} class="break" style={{ left: percent(b.x), width: percent(b.width) }} title={`${duration(b.ms)} hidden`} />)}
      </span>
      <span class="took" />
    </div>
  );
}

const verbs: Record<Phase['kind'], string> = { wait: 'queued for', sent: 'sent to worker, not started for', run: 'ran for' };

function Bar({ a, s, phases, named }: { a: Attempt; s: Scale; phases: Phase[]; named?: boolean }) {
  return (
    <>
      {phases.map((p) => (
        <i key={p.from + p.kind} class={`phase ${p.kind} ${p.kind === 'run' ? `hue${hue(a.workerName || a.worker)}` : ''} ${a.failed ? 'ended-bad' : ''}`}
          style={{ left: percent(s.at(p.from)), width: percent(s.at(p.to) - s.at(p.from)) }}
          title={`${a.task.name}: ${verbs[p.kind]} ${duration(p.to - p.from)}${a.workerName && p.kind !== 'wait' ? ` on ${a.workerName}` : ''}${a.attempt ? `, attempt ${a.attempt + 1}` : ''}${a.failed ? `; ${a.endText}` : ''}`}>
          {named && p.kind === 'run' && <span>{a.task.name}</span>}
        </i>
      ))}
    </>
  );
}
