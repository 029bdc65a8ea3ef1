import { call, may } from '../lib/api';
import { cli } from '../lib/cli';
import { count, duration, num } from '../lib/format';
import { useLive } from '../lib/live';
import { go, href } from '../lib/route';
import type { StickyKeyInfo, WorkerKeySpace } from '../lib/types';
import { ask } from '../ui/dialog';
import { Ago, Card, Facts, Head, Lasting, Pending } from '../ui/parts';
import { Status } from '../ui/status';
import { Table } from '../ui/table';
import { Why } from '../ui/why';
import { WorkerName } from '../ui/worker';
import { runColumns } from './runs';

/** The worker of a key, with its status unless it is live and active. */
export function KeyHolder({ k }: { k: StickyKeyInfo | WorkerKeySpace }) {
  const status = k.workerStatus.replace(/^live(, ?)?/, '').split(',')[0];
  return <span class="holder"><WorkerName id={k.worker} name={k.workerName} /> {status && <Status value={status} />}</span>;
}

export function Key({ name }: { name: string }) {
  const { data, error, at } = useLive('GetStickyKey', { name });
  const k = error ? undefined : data?.key; // the node reports an error when the key has been freed, and the old data is then wrong
  return (
    <>
      <Head title={<><bdi class="key">{name}</bdi> {k && <Status value={k.state} label={k.closingReason ? `closing: ${k.closingReason}` : undefined} />}</>} cli={cli('key get', [name])} json={k && data}
        sub={<a href={href(['runs'], { key: name })}>All runs of this key</a>}>
        {k?.worker && !k.closingReason && may('operate') && <button type="button" onClick={() => release(name, data?.freeWorkflow, data?.notSaved)}>Release…</button>}
      </Head>
      {!k || !data ? <Pending error={error} /> : (
        <>
          <Card>
            {k.worker ? <Facts rows={[
              ['Worker', <KeyHolder k={k} />], ['Held for', <Ago ms={num(k.sinceMs)} />], ['Warm', k.warm ? 'yes' : 'not until a task has completed on this worker'], ['Fence', <code>{k.fence}</code>],
              ['Idle for', k.state === 'idle' && <Lasting seconds={k.idleSeconds} at={at} />], ['Leaves after', !k.closingReason && `${duration(k.idleLimitSeconds * 1000)} without ${k.workerLost ? 'its worker, or when a run can’t wait' : 'runs'}`],
              ['Saved by', data.notSaved ? `nothing, because ${data.notSaved}` : <a href={href(['workflows', data.freeWorkflow])}>{data.freeWorkflow}</a>],
            ]} /> : <p>No worker holds this key yet.</p>}
          </Card>
          {data.runs.some((r) => r.waitsFor) && <Card title="Why runs wait"><Why id={name} kind="key" /></Card>}
          {data.runs.length > 0 && (
            <Card class="flush" title="Unfinished runs" note={`${count(k.startedRuns)} started, ${count(k.waitingRuns)} not started`}>
              <Table label="Unfinished runs" columns={runColumns} rows={data.runs} id={(r) => r.id} href={(r) => href(['runs', r.id])} />
            </Card>
          )}
        </>
      )}
    </>
  );
}

function release(name: string, freeWorkflow?: string, notSaved?: string): void {
  ask({
    title: 'Release the key from its worker?', act: 'Release', danger: !!notSaved, fields: [{ name: 'reason', label: 'Reason' }],
    text: `${notSaved ? `Nothing saves the state of the key, because ${notSaved}.` : `Started runs finish first. Then ${freeWorkflow} saves the state.`} The next run starts cold, on any worker.`,
    run: async ({ reason }) => {
      await call('ReleaseStickyKey', { name, reason });
      go(['keys']); // the page of the key ends with the key
      return 'Key released.';
    },
  });
}
