import { signal } from '@preact/signals';
import { useEffect } from 'preact/hooks';
import { call, lab, type LabProcess, type LabState } from '../lib/api';
import { clock, count, num, plural } from '../lib/format';
import { compare } from '../lib/lab';
import { node as standing, useLive, useSeldom } from '../lib/live';
import { column, elections } from '../lib/overview';
import type { GetClusterStatusResponse, PinInfo } from '../lib/types';
import { Chart } from '../ui/chart';
import { say } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Card, Command, Head, Pending } from '../ui/parts';
import { Status } from '../ui/status';

interface Before { at: number; what: string; pins: PinInfo[] }

/** The pins before the latest fault. They are kept while the user opens other screens. */
const before = signal<Before | null>(null);
/** undefined until the node has responded, and null if the cluster has no fault lab. */
const status = signal<LabState | null | undefined>(undefined);
const busy = signal('');

const done: Record<string, string> = { kill: 'killed', pause: 'frozen', resume: 'unfrozen', start: 'started' };

async function act(verb: string, name: string): Promise<void> {
  busy.value = name;
  try {
    const { pins } = await call('ListPins', { limit: 1000 }).catch(() => ({ pins: before.value?.pins ?? [] }));
    before.value = { at: Date.now(), what: `${name} was ${done[verb]}`, pins };
    status.value = await lab(verb, name);
  } catch (e) {
    say((e as Error).message, true);
  }
  busy.value = '';
}

/** The fault lab, which stops processes of a development cluster and checks the guarantees. */
export function Lab() {
  const o = useLive('GetOverview', {}).data;
  useEffect(() => {
    const look = (): void => void lab().then((s) => { status.value = s; }, () => undefined);
    look();
    const timer = setInterval(look, 2000);
    return () => clearInterval(timer);
  }, []);
  const series = o?.series ?? [];
  const times = series.map((p) => num(p.atMs));
  return (
    <>
      <Head title="Fault lab" sub="Stop nodes and workers of this development cluster, and check that no work is lost." cli="limpet lab status" json={status.value ?? undefined} />
      <div class="grid two">
        <Members />
        <Board />
      </div>
      <div class="grid two">
        <Card title="Tasks assigned per second" note="dashed line: leader election">
          {series.length > 1 ? <Chart label="Tasks assigned per second" times={times} marks={elections(series)} series={[{ label: 'assigned', values: column(o, 'assigned') }]} /> : <Pending />}
        </Card>
        <Card title="Time in queue (p99)" note="99% of tasks wait less than this">
          {series.length > 1 ? <Chart label="Time in queue (p99)" times={times} marks={elections(series)} series={[{ label: 'time in queue', values: column(o, 'assignP99Ms'), unit: 'ms' }]} /> : <Pending />}
        </Card>
      </div>
    </>
  );
}

function Members() {
  const s = status.value;
  const leader = standing.value?.leader ?? '';
  if (s === undefined) return <Card title="Processes"><Pending /></Card>;
  if (s === null) {
    return (
      <Card title="Processes">
        <p>The fault lab works only in clusters that <code>limpet dev</code> started. To start one, with sample runs that check for lost work:</p>
        <Command text="limpet dev --nodes 3 --demo" />
      </Card>
    );
  }
  const all = [...s.nodes, ...s.workers];
  return (
    <Card title="Processes" note={`${count(all.filter((m) => m.state === 'running').length)} of ${count(all.length)} running`}>
      <button type="button" class="danger" disabled={!leader || Boolean(busy.value)} onClick={() => void act('kill', leader)}>
        <Icon name="power" size={14} /> {leader ? `Kill leader ${leader}` : 'No leader'}
      </button>
      <ul class="lab-nodes">
        {all.map((m) => (
          <li key={m.name}>
            <Status value={signs[m.state]} label={words[m.state]} />
            <span class="row"><b>{m.name}</b>{m.name === leader && <span class="tag">leader</span>}</span>
            <span class="row end">{verbs[m.state].map((v) => (
              <button type="button" key={v} disabled={busy.value === m.name} aria-label={`${titles[v]} ${m.name}`} onClick={() => void act(v, m.name)}>{titles[v]}</button>
            ))}</span>
          </li>
        ))}
      </ul>
    </Card>
  );
}

type State = LabProcess['state'];

const signs: Record<State, string> = { running: 'active', paused: 'paused', stopped: 'lost' };
const words: Record<State, string> = { running: 'running', paused: 'frozen', stopped: 'killed' };
const verbs: Record<State, string[]> = { running: ['pause', 'kill'], paused: ['resume', 'kill'], stopped: ['start'] };
const titles: Record<string, string> = { kill: 'Kill', pause: 'Freeze', resume: 'Unfreeze', start: 'Start' };

type Row = [holds: boolean, what: string, note: string];

/** The guarantees of the cluster, with the results of their checks. */
function Board() {
  const pins = useLive('ListPins', { limit: 1000 }).data?.pins;
  const cluster = useSeldom('GetClusterStatus', 5).data;
  const b = before.value;
  const rows: Row[] = [...ofCluster(cluster), ...(b && pins ? ofPins(b.pins, pins) : []), ...ofDemo(status.value?.invariants ?? [])];
  return (
    <Card title="Guarantees" note={b ? `${b.what} at ${clock(b.at)}` : ''}>
      <ul class="board">
        {rows.map(([ok, what, note]) => <li key={what}><Status value={ok ? 'COMPLETED' : 'FAILED'} label={ok ? 'holds' : 'broken'} /><span>{what}<small class="muted">{note}</small></span></li>)}
      </ul>
    </Card>
  );
}

function ofCluster(c?: GetClusterStatusResponse): Row[] {
  const n = standing.value;
  const hashes = new Map<string, Set<string>>();
  for (const m of c?.nodes ?? []) if (!m.error && m.stateHash) hashes.set(String(m.seq), (hashes.get(String(m.seq)) ?? new Set()).add(m.stateHash));
  const same = [...hashes.values()].every((s) => s.size === 1);
  return [
    [Boolean(n?.quorum && n.leader), 'The cluster has a leader', n?.leader ? `${n.leader}, term ${n.term}` : 'election in progress'],
    [same, 'Nodes at the same log entry have the same state', same ? 'state hashes are equal' : 'state hashes differ'],
  ];
}

function ofPins(was: PinInfo[], is: PinInfo[]): Row[] {
  const v = compare(was, is);
  return [[v.hardMoved.length === 0, 'HARD runs stay on their worker', `${plural(v.kept, 'pin')} unchanged, ${count(v.softMoved)} SOFT and ${count(v.hardMoved.length)} HARD moved, ${plural(v.over, 'run')} ended`]];
}

function ofDemo(list: LabState['invariants']): Row[] {
  return list.map((i) => [i.holds, i.text, i.holds ? `checked ${count(i.of)} times` : `broken ${count(i.broken)} of ${count(i.of)} times`]);
}
