// The ports of a key's instance, as its worker reports them.
import { count } from '../lib/format';
import type { PortStatus } from '../lib/types';
import { Card } from '../ui/parts';
import { Status } from '../ui/status';
import { Table, type Column } from '../ui/table';

function Process({ process }: Pick<PortStatus, 'process'>) {
  if (process === 'PROCESS_RUNNING') return <Status value="live" label="running" />;
  if (process === 'PROCESS_STARTING') return <Status value="QUEUED" label="starting" />;
  if (process === 'PROCESS_ENDED') return <><Status value="suspect" label="ended" /><div class="muted">until the next request</div></>;
  return <span class="muted" title="The instance’s own code may listen at the port.">none started</span>;
}

const columns: Column<PortStatus>[] = [
  { title: 'Port', class: 'main slim', cell: (p) => <><b class="key">{p.name}</b><small class="muted" title="The number on the worker’s address 127.0.0.1">{p.number}</small></> },
  { title: 'Process', cell: (p) => <Process process={p.process} /> },
  { title: 'Restarts', right: true, cell: (p) => count(p.restarts) },
  { title: 'Connections', right: true, cell: (p) => count(p.connections) },
];

export function KeyPorts({ ports, error }: { ports: PortStatus[]; error: string }) {
  return (
    <Card class="flush" title="Ports">
      {error ? <p class="inset muted">Not shown: {error}.</p> : <Table label="Ports" columns={columns} rows={ports} id={(p) => p.name} />}
      {ports.filter((p) => p.problem).map((p) => <div class="inset" key={p.name}><b class="key">{p.name}</b><pre class="error">{p.problem}</pre></div>)}
    </Card>
  );
}
