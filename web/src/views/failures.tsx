import { may, onlyClasses } from '../lib/api';
import { isMethodOf } from '../lib/calls';
import { cli } from '../lib/cli';
import { count, num, plural, shortId } from '../lib/format';
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { href, route, setQuery } from '../lib/route';
import { runFilter, sinceFlag } from '../lib/runs';
import type { FailureGroup } from '../lib/types';
import { Icon } from '../ui/icons';
import { KeyName } from '../ui/key';
import { Ago, Card, Empty, Head, Pending, Tabs } from '../ui/parts';
import { Table, type Column } from '../ui/table';
import { TextFilter, WorkflowFilter } from './filters';
import { Refusals } from './refusals';
import { retry } from './retry';
import { spans } from './stats';

const times = [...spans.map((s) => ({ id: s.since, title: s.title })), { id: '', title: 'Any time' }];

/** The failed runs, grouped by workflow, task and error. Times apply to the end of a run. */
export function Failures() {
  const { since, workflow, error: search } = route.value.query;
  const query = { status: 'FAILED', since, by: 'end', workflow, error: search };
  const { data, error } = useLive('ListFailures', { ...runFilter(query), limit: 100 });
  const runsOf = (g: FailureGroup): string => href(['runs'], { ...query, group: g.id });
  const columns: Column<FailureGroup>[] = [
    {
      title: 'Error', class: 'main failure', cell: (g) => (
        <>
          <a href={runsOf(g)}>{g.workflow}{g.task && !isMethodOf(g.workflow, g.exampleKey) && ` › ${g.task}`}</a>
          <code class="clamp" title={g.pattern}>{g.pattern || 'no error message'}</code>
          <small class="muted" title={g.exampleError}>
            <a href={href(['runs', g.exampleRun], { step: g.task })} aria-label={`Example ${shortId(g.exampleRun)}`}>Example</a>{g.exampleKey && <> of <KeyName name={g.exampleKey} /></>}{g.exampleError !== g.pattern && `: ${g.exampleError}`}
          </small>
        </>
      ),
    },
    { title: `${nouns().Run}s`, right: true, cell: (g) => <><a href={runsOf(g)}><b>{count(g.count)}</b></a><small class="muted only-narrow"><Ago ms={num(g.lastMs)} /></small></> },
    { title: 'First', from: 'medium', right: true, cell: (g) => <><Ago ms={num(g.firstMs)} /> ago</> },
    { title: 'Last', from: 'medium', right: true, cell: (g) => <><Ago ms={num(g.lastMs)} /> ago</> },
  ];
  if (may('client')) {
    columns.push({
      title: 'Actions', right: true, cell: (g) => (
        <button type="button" onClick={() => retry({ subject: `the failed runs of ${g.workflow}`, error: [g.task, g.pattern].filter(Boolean).join(': '), request: { filter: runFilter({ ...query, group: g.id }) } })}>
          <Icon name="retry" size={14} class="from-medium" /> Retry
        </button>
      ),
    });
  }
  return (
    <>
      <Head title="Failures" cli={cli('run failures', [], { workflow, since: sinceFlag(query), error: search })} json={data} />
      <div class="filters">
        <Tabs label="Failed within" tabs={times} value={since ?? ''} onPick={(id) => setQuery({ since: id })} />
        <div class="row"><WorkflowFilter /><TextFilter name="error" label="Search errors" /></div>
      </div>
      {error && <Pending error={error} />}
      {!data ? !error && <Pending /> : data.groups.length === 0 ? (
        <Empty icon="done" title={since || workflow || search ? 'No matching failures' : `No failed ${nouns().run}s`}>
          {data.more ? 'The node could not check all runs. Choose a shorter time.' : onlyClasses.value ? 'Failed calls appear here, grouped by method and error.' : 'Failed runs appear here, grouped by workflow, task and error.'}
        </Empty>
      ) : (
        <Card class="flush" note={<a href={href(['runs'], query)}>Show all {nouns().run}s</a>} title={
          `${data.more ? 'At least ' : ''}${plural(num(data.totalRuns), `failed ${nouns().run}`)} in ${plural(num(data.totalGroups), 'group')}${num(data.totalGroups) > data.groups.length ? `; the largest ${data.groups.length} are shown` : ''}`
        }>
          <Table label="Failures" columns={columns} rows={data.groups} id={(g) => g.id} href={runsOf} />
        </Card>
      )}
      {data && <Refusals refusals={data.refusals} total={num(data.totalRefused)} query={query} />}
    </>
  );
}
