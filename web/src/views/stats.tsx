// The numbers of runs over an hour, a day or a week, for the overview and the page of a workflow.
import { duration, num } from '../lib/format';
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { href, route, setQuery } from '../lib/route';
import { countFailures } from '../lib/runs';
import type { RunPoint } from '../lib/types';
import { Chart, type Series } from '../ui/chart';
import { Card, Tabs } from '../ui/parts';

/** The spans of GetRunStats. `since` is the same span as a filter of a list. */
export const spans = [{ id: 'hour', title: 'Hour', since: '1h' }, { id: 'day', title: 'Day', since: '24h' }, { id: 'week', title: 'Week', since: '7d' }];

const chosenSpan = () => spans.find((s) => s.id === route.value.query.span) ?? spans[0];

export function SpanTabs() {
  return <Tabs label="Span of time" tabs={spans} value={chosenSpan().id} onPick={(span) => setQuery({ span })} />;
}

/** Returns the numbers of the chosen span, its name, and the address of its failures. */
export function useRunStats(workflow?: string) {
  const { id: span, since } = chosenSpan();
  const { data, error } = useLive('GetRunStats', { span, workflow });
  return { span, workflow, error, stepMs: num(data?.stepSeconds) * 1000, points: data?.points ?? [], total: data?.total, failures: href(['failures'], { since, workflow }) };
}

export type RunStats = ReturnType<typeof useRunStats>;

/** Charts of the runs over time. They begin with the first run, but show at least ten points. */
export function RunCharts({ stats: { points: all, stepMs, workflow } }: { stats: RunStats }) {
  const first = all.findIndex((p) => p.running + p.waiting + p.completed + p.failed + p.cancelled > 0);
  const points = all.slice(Math.max(0, Math.min(first < 0 ? all.length : first - 1, all.length - 10)));
  if (points.length < 2) return null;
  const times = points.map((p) => num(p.atMs));
  // Finished runs have their own axis, because they can outnumber the unfinished runs by far.
  const finished = (word: string, tone: string, countOf: (p: RunPoint) => number): Series => ({ label: word, values: points.map(countOf), tone, isRight: true });
  const { run, Run } = nouns();
  const ended = points.map((p) => p.completed + p.failed > 0);
  return (
    <div class="grid two">
      <Card title={`${Run}s`} note={<a href={href(['runs'], { workflow })}>Show all</a>}>
        <Chart key={stepMs} label={`Running, waiting and finished ${run}s`} rightLabel={`finished in ${duration(stepMs)} (dashed)`} times={times} series={[
          { label: 'running', values: points.map((p) => p.running) }, { label: 'waiting', values: points.map((p) => p.waiting), tone: '--wait' },
          finished('completed', '--ok', (p) => p.completed), finished('failed', '--bad', countFailures),
          ...(points.some((p) => p.refused > 0) ? [finished('refused', '--muted', (p) => p.refused)] : []),
        ]} />
      </Card>
      <Card title={`Duration of finished ${run}s`} note="from the first start to the end">
        <Chart label={`Duration of finished ${run}s`} times={times} series={[
          { label: 'median', values: points.map((p, i) => (ended[i] ? p.medianMs : null)), unit: 'ms', dots: true }, { label: '95% are faster than', values: points.map((p, i) => (ended[i] ? p.p95Ms : null)), tone: '--muted', unit: 'ms', dots: true },
        ]} />
      </Card>
    </div>
  );
}
