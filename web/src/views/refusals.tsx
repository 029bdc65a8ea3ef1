// The calls that methods have refused with an AppError. They are expected, so nothing here offers a retry.
import { count, num, plural } from '../lib/format';
import { href } from '../lib/route';
import type { CallStats, RefusalCount, RunPoint } from '../lib/types';
import { Card } from '../ui/parts';
import { Table } from '../ui/table';

/** Returns the end of the note below a number of failures, or '' if no call was refused. */
export const refusedNote = (counts?: CallStats | RunPoint | null): string => (num(counts?.refused) ? `; ${count(counts?.refused)} refused` : '');

/** `query` has further filters for the links to the calls. */
export function Refusals({ refusals, total, query }: { refusals: RefusalCount[]; total: number; query: Record<string, string | undefined> }) {
  if (!total) return null;
  // The last line of a recorded error contains its code.
  const callsOf = ({ workflow, code }: RefusalCount): string => href(['runs'], { ...query, status: 'REFUSED', workflow, error: code === 'limpet.not_recorded' ? undefined : `code=${code} ` });
  return (
    <Card class="flush" title={plural(total, 'refused call')} note="ended with an AppError">
      <Table label="Refused calls" rows={refusals} id={(r) => `${r.workflow} ${r.code}`} href={callsOf} columns={[
        { title: 'Code', class: 'main', cell: (r) => <><a href={callsOf(r)}>{r.code}</a><small class="muted">{r.workflow}</small></> },
        { title: 'Calls', right: true, cell: (r) => count(r.calls) },
      ]} />
    </Card>
  );
}
