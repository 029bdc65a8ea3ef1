import { signal } from '@preact/signals';
import { useEffect, useState } from 'preact/hooks';
import { call, may } from '../lib/api';
import { runTitle } from '../lib/calls';
import { shortId } from '../lib/format';
import { href } from '../lib/route';
import { shownStatus } from '../lib/runs';
import type { ClassInfo, RunInfo, WorkerInfo, WorkflowInfo } from '../lib/types';
import { Dialog } from '../ui/dialog';
import { Icon, type IconName } from '../ui/icons';
import { shownPlaces } from './nav';

export const searchOpen = signal(false);

interface Found { icon: IconName; title: string; note: string; to: string }

export function Search() {
  return searchOpen.value ? <Open /> : null;
}

function Open() {
  const [text, setText] = useState('');
  const [matches, setMatches] = useState<Found[]>(screens(''));
  // The name of a key needs no search, so Enter opens it at once, unless the text is part of a worker's or a workflow's name.
  const found = /^[^/]+\/./.test(text) ? [...matches.filter((f) => contains(f.title, text.trim())), keyResult(text.trimStart())] : matches;
  const [at, setAt] = useState(0);
  const close = (): void => { searchOpen.value = false; };
  useEffect(() => {
    let stale = false;
    const wait = setTimeout(() => {
      find(text.trim()).then((f) => {
        if (stale) return;
        setMatches(f);
        setAt(0);
      }, () => undefined);
    }, text ? 150 : 0);
    return () => {
      stale = true;
      clearTimeout(wait);
    };
  }, [text]);
  const key = (e: KeyboardEvent): void => {
    if (e.key === 'ArrowDown') setAt(Math.min(found.length - 1, at + 1));
    else if (e.key === 'ArrowUp') setAt(Math.max(0, at - 1));
    else if (e.key === 'Enter' && found[at]) {
      location.hash = found[at].to;
      close();
    } else return;
    e.preventDefault();
  };
  return (
    <Dialog title="Search" onClose={close}>
      <input type="search" {...combobox} aria-activedescendant={found[at] ? `found${at}` : undefined} aria-label="Search"
        placeholder="Class, key such as chat/17, worker, workflow or run ID" value={text} onInput={(e) => { setText(e.currentTarget.value); setAt(0); }} onKeyDown={key} autofocus spellcheck={false} />
      <ul class="found" id="found" role="listbox" aria-label="Results">
        {found.map((f, i) => (
          <li key={f.to} id={`found${i}`} role="option" aria-selected={i === at} onMouseMove={() => setAt(i)} onClick={() => { location.hash = f.to; close(); }}>
            <Icon name={f.icon} /> <span class="key">{f.title}</span> <span class="muted">{f.note}</span>
          </li>
        ))}
      </ul>
      {!found.length && <p class="muted">No results.</p>}
    </Dialog>
  );
}

const combobox: object = { role: 'combobox', 'aria-expanded': 'true', 'aria-controls': 'found' };

function screens(text: string): Found[] {
  const all = shownPlaces().map((p): Found => ({ icon: p.icon, title: p.title, note: '', to: href(p.path ? [p.path] : []) }));
  if (may('operate')) all.push({ icon: 'events', title: 'Audit log', note: '', to: href(['events'], { view: 'audit' }) });
  return all.filter((screen) => contains(screen.title, text));
}

const contains = (name: string, text: string): boolean => name.toLowerCase().includes(text.toLowerCase());

const keyResult = (name: string): Found => ({ icon: 'key', title: name, note: 'open key', to: href(['keys', name]) });

async function find(text: string): Promise<Found[]> {
  if (!text) return screens('');
  const none = <T,>(value: T) => () => value;
  const id = /^[0-9a-f-]{2,36}$/i.test(text);
  const matches = (x: { name: string }): boolean => contains(x.name, text);
  const [{ classes }, workers, workflows, runs] = await Promise.all([
    call('ListClasses').catch(none({ classes: [] as ClassInfo[] })),
    call('ListWorkers', { name: text, limit: 6 }).catch(none({ workers: [] as WorkerInfo[] })),
    call('ListWorkflows').catch(none({ workflows: [] as WorkflowInfo[] })),
    id ? call('ListRuns', { idPrefix: text.toLowerCase(), limit: 6 }).catch(none({ runs: [] as RunInfo[] })) : { runs: [] as RunInfo[] },
  ]);
  return [
    ...classes.filter(matches).slice(0, 6).map((c): Found => ({ icon: 'classes', title: c.name, note: 'class', to: href(['classes', c.name]) })),
    ...runs.runs.map((r): Found => ({ icon: 'runs', title: runTitle(r), note: `${shortId(r.id)} ${shownStatus(r).toLowerCase()}`, to: href(['runs', r.id]) })),
    ...workers.workers.map((w): Found => ({ icon: 'workers', title: w.name, note: w.status ?? w.lease, to: href(['workers', w.id]) })),
    ...workflows.workflows.filter(matches).slice(0, 6)
      .map((w): Found => ({ icon: 'workflows', title: w.name, note: w.className ? `part of the class ${w.className}` : 'workflow', to: href(['workflows', w.name]) })),
    ...screens(text),
    ...(text.includes('/') ? [] : classes.slice(0, 5).map((c) => keyResult(`${c.name}/${text}`))),
  ];
}
