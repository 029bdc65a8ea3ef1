// The ports of a key's instance, as its worker reports them.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { may } from '../lib/api';
import { count } from '../lib/format';
import { useSeldom } from '../lib/live';
import type { PortStatus } from '../lib/types';
import { Card, Pending } from '../ui/parts';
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

/** Servers such as nodemon also write colours into a pipe. */
const colorCodes = /\u001b\[[0-9;]*m/g;

/** The latest output of a port. It follows new lines, unless the user has scrolled up. */
function Output({ name, port }: { name: string; port: string }) {
  const { data, error } = useSeldom('DescribeKey', 3, { name, withPortOutput: true });
  const text = data?.ports.find((p) => p.name === port)?.output.replace(colorCodes, '');
  const box = useRef<HTMLPreElement>(null);
  const follows = useRef(true);
  useLayoutEffect(() => { if (box.current && follows.current) box.current.scrollTop = box.current.scrollHeight; }, [text]);
  if (!data || error) return <Pending error={error} />;
  if (!text) return <p class="muted">{data.portsError ? `Not shown: ${data.portsError}.` : 'No output yet.'}</p>;
  return (
    <pre class="json" ref={box} tabIndex={0} aria-label={`Output of ${port}`}
      onScroll={({ currentTarget: b }) => { follows.current = b.scrollHeight - b.scrollTop - b.clientHeight < 40; }}>{text}</pre>
  );
}

/** Requests the output only while it is unfolded, because it can have 64 KiB for each port. */
function FoldedOutput({ name, port }: { name: string; port: string }) {
  const [isOpen, setIsOpen] = useState(false);
  return (
    <details class="inset" onToggle={(e) => setIsOpen(e.currentTarget.open)}>
      <summary>Output of <span class="key">{port}</span></summary>
      {isOpen && <Output name={name} port={port} />}
    </details>
  );
}

export function KeyPorts({ name, ports, error }: { name: string; ports: PortStatus[]; error: string }) {
  return (
    <Card class="flush" title="Ports">
      {error ? <p class="inset muted">Not shown: {error}.</p> : <Table label="Ports" columns={columns} rows={ports} id={(p) => p.name} />}
      {ports.filter((p) => p.problem).map((p) => <div class="inset" key={p.name}><b class="key">{p.name}</b><pre class="error">{p.problem}</pre></div>)}
      {may('client') && ports.filter((p) => p.process !== 'PROCESS_NONE').map((p) => <FoldedOutput key={`${name} ${p.name} output`} name={name} port={p.name} />)}
    </Card>
  );
}
