import { parts, type Part } from '../lib/calls';
import { cli } from '../lib/cli';
import { bytes, count, duration, fineDuration, num, percent, plural, rate } from '../lib/format';
import { useLive } from '../lib/live';
import { href } from '../lib/route';
import { countFailures } from '../lib/runs';
import type { CallStats, ClassInfo } from '../lib/types';
import { ClassRoom } from '../ui/key';
import { Card, Empty, Head, Pending } from '../ui/parts';
import { Status } from '../ui/status';
import { Table, type Column } from '../ui/table';

export const partTitles: Record<Part, string> = { wait: 'Wait', load: 'Load', method: 'Method', save: 'Save' };

/** Names the time that the statistics of classes cover. */
export const windowText = (seconds: number): string => `the last ${duration(seconds < 60 ? seconds * 1000 : Math.round(seconds / 60) * 60_000)}`;

export const timesLegend = 'Times show the median, and below it the 99th percentile.';

/** The columns with the statistics of calls, for a table of classes or methods. */
export function statsColumns<R extends { calls?: CallStats | null }>(): Column<R>[] {
  const none = <span class="muted">–</span>;
  return [
    { title: 'Calls/s', from: 'medium', right: true, cell: ({ calls }) => <>{rate(calls?.perSecond ?? 0)}<small class="muted">{plural(num(calls?.calls), 'call')}</small></> },
    { title: 'Failed', right: true, cell: ({ calls }) => (countFailures(calls) ? <><b class="status bad">{percent(countFailures(calls), num(calls?.calls))}</b><small class="muted">{count(countFailures(calls))}</small></> : none) },
    { title: 'Refused', from: 'medium', right: true, cell: ({ calls }) => (num(calls?.refused) ? <>{percent(num(calls?.refused), num(calls?.calls))}<small class="muted">{count(calls?.refused)}</small></> : none) },
    ...parts.map((part): Column<R> => ({
      title: part === 'method' ? 'In method' : partTitles[part], from: part === 'method' ? 'medium' : 'wide', right: true,
      cell: ({ calls }) => {
        const t = calls?.[part];
        return t && num(t.count) ? <>{fineDuration(t.medianMs)}<small class="muted">{fineDuration(t.p99Ms)}</small></> : none;
      },
    })),
  ];
}

export const versionsText = (versions: number[]): string => (versions.some(Boolean) ? `${versions.length > 1 ? 'versions' : 'version'} ${versions.join(', ')}` : '');

const columns: Column<ClassInfo>[] = [
  {
    title: 'Class', class: 'main slim', cell: (c) => (
      <><a href={href(['classes', c.name])}>{c.name}</a><small class="muted">{[plural(c.methods.length, 'method'), versionsText(c.versions)].filter(Boolean).join(', ')}</small></>
    ),
  },
  { title: 'Workers', from: 'medium', right: true, cell: (c) => c.workers || <Status value="suspect" label="none" /> },
  { title: 'Keys in memory', cell: (c) => c.room && <ClassRoom room={c.room} /> },
  { title: 'Stored', from: 'wide', right: true, cell: (c) => (c.stored || num(c.storedKeys) ? <>{bytes(c.storedBytes)}<small class="muted">{plural(num(c.storedKeys), 'key')}</small></> : <span class="muted">–</span>) },
  { title: 'Unfinished', from: 'medium', right: true, cell: (c) => count(c.unfinishedCalls) },
  ...statsColumns<ClassInfo>(),
];

export function Classes() {
  const { data, error } = useLive('ListClasses', {});
  return (
    <>
      <Head title="Classes" sub="A class has one instance for each key, in the memory of a worker." cli={cli('class list')} json={data} />
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.classes.length === 0 ? (
        <Empty icon="classes" title="No classes yet" commands={['python chat.py']}>
          A worker registers its classes when it starts. Copy <code>chat.py</code> from <a href="/docs/classes/quickstart-python">the quickstart</a>, and start it:
        </Empty>
      ) : (
        <Card class="flush stats">
          <Table label="Classes" columns={columns} rows={data.classes} id={(c) => c.name} href={(c) => href(['classes', c.name])} />
          <p class="legend muted">{data.more && `The first ${data.classes.length} classes are shown. `}The figures cover {windowText(data.windowSeconds)}; calls per second cover the last minute. <span class="from-medium">{timesLegend}</span></p>
        </Card>
      )}
    </>
  );
}
