import { useEffect, useState } from 'preact/hooks';
import { call, may, onlyClasses } from '../lib/api';
import { cli } from '../lib/cli';
import { count, duration, num, plural, shortId, words } from '../lib/format';
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { href } from '../lib/route';
import type { DrainInfo, PlanDrainResponse, SetModeRequest, WorkerInfo } from '../lib/types';
import { Copy } from '../ui/copy';
import { ask } from '../ui/dialog';
import { DiskId, diskSpaceFact } from '../ui/disk';
import { Icon } from '../ui/icons';
import { KeyName, KeyRoom, Traffic } from '../ui/key';
import { Card, Facts, Head, Lasting, Left, Pending, Slots } from '../ui/parts';
import { amount, ResourceBar } from '../ui/resource';
import { Status } from '../ui/status';
import { Table } from '../ui/table';
import { sentence, Why } from '../ui/why';
import { pinColumns } from './pinlist';
import { RunTable } from './runtable';
import { nodeOf, stateOf } from './workers';

export function Worker({ id }: { id: string }) {
  const { data, error, at } = useLive('GetWorker', { worker: id });
  const runs = useLive('ListRuns', { worker: id, limit: 20 });
  if (!data?.worker) return <><Head title="Worker" sub={<code>{shortId(id)}</code>} cli={cli('worker get', [id])} /><Pending error={error} /></>;
  const w = data.worker;
  return (
    <>
      <Head title={<>{w.name} <Status value={stateOf(w)} /></>} cli={cli('worker get', [w.name])} json={data} sub={
        <>
          <span class="nowrap"><code title={w.id}>{shortId(w.id)}</code><Copy text={w.id} label="Copy ID" /></span>
          <span>{nodeOf(w) ? `connected to ${nodeOf(w)}` : 'not connected'}</span>
          <span>{w.lease === 'suspect' ? 'disconnected' : w.status ?? w.lease} for <Lasting seconds={w.leaseSeconds} at={at} /></span>
        </>
      }>
        {may('operate') && <Acts w={w} />}
      </Head>
      {error && <Pending error={error} />}
      {data.drain && w.mode === 'draining' && <DrainPanel d={data.drain} at={at} />}
      {w.quietSeconds > 0 && <p class="notice"><Icon name="info" /> <span>This worker was lost too often. For another <Left seconds={w.quietSeconds} at={at} />, it gets tasks only if no other worker can take them.</span></p>}
      {w.warnings?.map((text) => <p class="notice" key={text}><Icon name="alert" /> <span>{sentence(text)}</span></p>)}
      <div class="grid two">
        <Card title="Slots">
          {w.slots.map((s) => <div class="slot-row" key={s.type}><span>{s.type || 'default'}</span><Slots used={s.used} total={s.total} wide /></div>)}
          <Facts rows={[
            [`Running ${nouns().task}s`, count(w.running)], ['Pinned runs', !onlyClasses.value && count(w.pins)], ['Identity', w.identity || 'none (a restart registers a new worker)'],
            ['Disk', w.disk && <DiskId id={w.disk} />], ['Folders', data.disk && `${count(data.disk.hardKeys)} HARD, ${count(data.disk.softKeys)} SOFT`],
            diskSpaceFact(data.disk),
            ['SDK', w.sdk], ['Lease epoch', !onlyClasses.value && count(w.epoch)], ['State reason', w.reason],
            ['Labels', w.labels.length > 0 && <span class="tags">{w.labels.map((l) => <span class="tag" key={l}>{l}</span>)}</span>],
          ]} />
          <details><summary>{plural(w.actions.length, 'action')}</summary><ul class="plain">{w.actions.map((a) => <li key={a}><code>{a}</code></li>)}</ul></details>
        </Card>
        <Card title={`Why ${nouns().task}s wait`}><Why id={w.id} kind="worker" /></Card>
      </div>
      {data.resources.length > 0 && (
        <Card title="Resources">
          {data.resources.map((r) => <div class="slot-row" key={r.name}><span>{r.name}</span><ResourceBar r={r} /></div>)}
          {data.reservedFor.map((r) => <p key={r.key}>Room is being made for <KeyName name={r.key} />, which needs {amount(r.amount)} {r.name}.</p>)}
        </Card>
      )}
      {w.keySpaces?.length > 0 && (
        <Card title="Keys in memory" note={<a href={href(['keys'], { worker: w.id })}>Show all</a>}>
          {w.keySpaces.slice(0, 20).map((s) => <KeyRoom key={s.space} s={s} hidesTotal><span class="key">{s.space}</span>{s.version > 0 && <span class="muted"> version {s.version}</span>}</KeyRoom>)}
        </Card>
      )}
      {data.pins.length > 0 && !onlyClasses.value && (
        <Card class="flush" title="Pinned runs" note={data.morePins ? <a href={href(['pins'], { worker: w.name, view: 'list' })}>Show all</a> : count(data.pins.length)}>
          <Table label="Pinned runs" columns={pinColumns(false, at)} rows={data.pins} id={(p) => p.runId} href={(p) => href(['runs', p.runId], { tab: 'pin' })} />
        </Card>
      )}
      {runs.data && runs.data.runs.length > 0 && (
        <Card class="flush" title={`Latest ${nouns().run}s`} note={<a href={href(['runs'], { worker: w.name })}>Show all</a>}>
          <RunTable label={`Latest ${nouns().run}s`} runs={runs.data.runs} withoutWorker />
        </Card>
      )}
    </>
  );
}

const untilIdle = 'Keep until idle';

function Acts({ w }: { w: WorkerInfo }) {
  const set = async (mode: 'ACTIVE' | 'PAUSED' | 'DRAINING', more: Partial<SetModeRequest> = {}): Promise<void> => { await call('SetMode', { worker: w.id, mode: `WORKER_MODE_${mode}`, ...more }); };
  if (w.status === 'stopped' && !w.identity) return null; // it never returns
  if (w.mode !== 'active') {
    return <button type="button" class="primary" onClick={() => ask({ title: `Resume ${w.name}?`, text: 'The worker gets new tasks again.', act: 'Resume', run: () => set('ACTIVE') })}><Icon name="play" size={14} /> Resume</button>;
  }
  return (
    <>
      <button type="button" onClick={() => ask({
        title: `Pause ${w.name}?`, act: 'Pause', fields: [{ name: 'reason', label: 'Reason' }],
        text: 'The worker gets no new tasks. Running tasks continue. Runs stay pinned, and HARD runs wait until the worker is resumed.', run: (v) => set('PAUSED', v),
      })}><Icon name="pause" size={14} /> Pause</button>
      <button type="button" onClick={() => ask({
        title: `Drain ${w.name}?`, act: 'Drain', danger: true, text: <Plan worker={w.id} />,
        fields: [{ name: 'minutes', label: 'Deadline in minutes', value: '10', hint: 'At the deadline, the worker leaves even if it still has runs. Leave empty for no deadline.' }, { name: 'reason', label: 'Reason' },
          { name: 'keys', label: 'Sticky keys', options: ['Hand over now', untilIdle], when: () => num(w.keys) > 0 }],
        run: (v) => set('DRAINING', { deadlineMs: String(Math.round(num(v.minutes) * 60_000)), reason: v.reason, keys: v.keys === untilIdle ? 'DRAIN_KEYS_UNTIL_IDLE' : undefined }),
      })}><Icon name="power" size={14} /> Drain</button>
    </>
  );
}

const outcomes: Record<string, [one: string, many: string]> = {
  finishes: ['finishes on this worker', 'finish on this worker'], moves: ['moves to another worker', 'move to another worker'],
  waits: ['waits for a free slot on another worker', 'wait for a free slot on another worker'], times_out: ['fails: no other worker can take it', 'fail: no other worker can take them'],
};

/** Predicts what would happen if the worker were drained now. */
function Plan({ worker }: { worker: string }) {
  const [plan, setPlan] = useState<PlanDrainResponse | null>(null);
  useEffect(() => {
    call('PlanDrain', { worker }).then(setPlan, () => undefined);
  }, [worker]);
  return (
    <>
      <p>The worker gets no new runs. It leaves when its running tasks and its HARD runs have finished.</p>
      {plan && plan.outcomes.length > 0 && <ul>{plan.outcomes.map((o) => <li key={o.code}><b>{plural(num(o.count), 'run')}</b> {outcomes[o.code]?.[num(o.count) === 1 ? 0 : 1] ?? words(o.code)}</li>)}</ul>}
      {plan && plan.outcomes.length === 0 && <p class="muted">No run uses this worker now.</p>}
      {plan?.keys?.slice(0, 5).map((k) => <p class={k.saved ? '' : 'notice'} key={k.space}><span><b>{plural(num(k.count), 'key')}</b> of {k.space}: {k.why}</span></p>)}
      {plan?.onlyHere.slice(0, 5).map((o) => <p class="notice" key={o.workflow + o.task}><Icon name="alert" /> <span>Only this worker can run the task {o.task} of {o.workflow}.</span></p>)}
    </>
  );
}

/** The result of a drain. At the deadline of a drain, some runs may still be pinned to the worker. */
function Drained({ hard, soft }: { hard: number; soft: number }) {
  if (!hard && !soft) return <p><Status value="COMPLETED" label="No runs left. You can stop the worker." /></p>;
  return (
    <>
      {hard > 0 && <p class="notice"><Icon name="alert" /> <span><b>{plural(hard, 'HARD run')} still {hard === 1 ? 'needs' : 'need'} this worker.</b> {hard === 1 ? 'It waits' : 'They wait'} until you resume the worker. To continue on another worker, open the run, and move or release it.</span></p>}
      {soft > 0 && <p>{plural(soft, 'SOFT run')} {soft === 1 ? 'continues' : 'continue'} on another worker, without the state that this worker has.</p>}
    </>
  );
}

function DrainPanel({ d, at }: { d: DrainInfo; at: number }) {
  return (
    <Card title="Drain" note={d.drained ? 'finished' : d.etaSeconds >= 0 ? `finishes within ${duration(d.etaSeconds * 1000)}` : ''}>
      {num(d.unsavedKeys) > 0 && <p class="notice"><a href={href(['events'], { view: 'cluster', type: 'key' })}>{plural(num(d.unsavedKeys), 'key')} left without a completed free run</a></p>}
      {d.drained ? <Drained hard={num(d.hardPins)} soft={num(d.softPins)} /> : (
        <>
          <p>Waiting for {plural(d.blockers.length, 'task or run', 'tasks and runs')}{num(d.keys) > 0 && `, and ${plural(num(d.keys), 'key')}`}.{d.deadlineSeconds >= 0 && <> The worker leaves in <b><Left seconds={d.deadlineSeconds} at={at} /></b> at the latest.</>}</p>
          <ul class="plain">
            {d.blockers.slice(0, 20).map((b) => (
              <li key={b.runId + b.taskRunId}>
                <Status value={b.status} bare /> <a href={href(['runs', b.runId])}>{b.workflow}</a> {b.task || 'HARD run'}
                <span class="muted"> {b.endsInSeconds >= 0 ? `ends in ${duration(b.endsInSeconds * 1000)} at the latest` : 'no timeout'}</span>
              </li>
            ))}
            {d.keyBlockers?.slice(0, 20).map((k) => <li key={k.name}><Status value={k.state} bare /> <KeyName name={k.name} />{k.traffic && <span class="muted"> <Traffic traffic={k.traffic} at={at} /></span>}</li>)}
          </ul>
        </>
      )}
    </Card>
  );
}
