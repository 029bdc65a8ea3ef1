import { useEffect, useRef, useState } from 'preact/hooks';
import { clock, num } from '../lib/format';
import { useLive } from '../lib/live';
import { Card, Empty, Pending } from '../ui/parts';

/** The latest log lines of a run. The list follows new lines, unless the user has scrolled up. */
export function Logs({ run }: { run: string }) {
  const { data, error } = useLive('ListLogs', { run, limit: 1000 });
  const [search, setSearch] = useState('');
  const box = useRef<HTMLOListElement>(null);
  const follow = useRef(true);
  useEffect(() => {
    const b = box.current;
    if (b && follow.current) b.scrollTop = b.scrollHeight;
  }, [data, search]);
  if (!data) return <Pending error={error} />;
  if (!data.lines.length) {
    return <Empty icon="runs" title="No log lines">Lines that a task logs with the SDK, for example <code>ctx.log("…")</code>, appear here.</Empty>;
  }
  const lines = data.lines.filter((l) => l.message.toLowerCase().includes(search.toLowerCase()));
  return (
    <Card class="flush" title={<input type="search" placeholder="Search log" aria-label="Search log" value={search} onInput={(e) => setSearch(e.currentTarget.value)} />}>
      <ol class="log lines" ref={box} tabIndex={0} aria-label="Log" onScroll={(e) => {
        const b = e.currentTarget;
        follow.current = b.scrollHeight - b.scrollTop - b.clientHeight < 40;
      }}>
        {lines.map((l, i) => (
          <li key={`${num(l.atMs)}${i}`} class={/ERROR|FATAL|CRITICAL/i.test(l.level) ? 'bad' : ''}>
            <time>{clock(num(l.atMs), true)}</time><b>{l.task}</b><span class="what">{l.message}</span><code class="muted">{l.level}</code>
          </li>
        ))}
      </ol>
    </Card>
  );
}
