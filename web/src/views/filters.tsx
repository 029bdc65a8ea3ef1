// Filters that the list of runs and the list of failures share. Their values are in the query of the address.
import { useLive } from '../lib/live';
import { nouns } from '../lib/nouns';
import { route, setQuery } from '../lib/route';

/** A text field for the filter with the given name. Spaces around the value are removed, except in a sticky key. */
export function TextFilter({ name, label, list }: { name: string; label: string; list?: string }) {
  return (
    <input type="search" value={route.value.query[name] ?? ''} placeholder={label} aria-label={label} list={list} spellcheck={false}
      onChange={(e) => setQuery({ [name]: name === 'key' ? e.currentTarget.value : e.currentTarget.value.trim() })} />
  );
}

export function TimeFilter({ name, label }: { name: string; label: string }) {
  return (
    <label class="check time">
      <span class="muted">{label}</span>
      <input type="datetime-local" max="9999-12-31T23:59" value={route.value.query[name] ?? ''} onChange={(e) => setQuery({ [name]: e.currentTarget.value })} />
    </label>
  );
}

export function WorkflowFilter() {
  const workflows = useLive('ListWorkflows', {}).data?.workflows ?? [];
  return (
    <>
      <TextFilter name="workflow" label={nouns().Workflow} list="workflows" />
      <datalist id="workflows">{workflows.map((w) => <option key={w.id} value={w.name} />)}</datalist>
    </>
  );
}
