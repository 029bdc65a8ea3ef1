import { useEffect, useRef, useState } from 'preact/hooks';
import { clock, count, num, stamp } from '../lib/format';
import { useLarge } from '../lib/live';
import { href } from '../lib/route';
import { Card, Empty, Pending } from '../ui/parts';

/** The latest log lines of a run, or of all runs of a key. The list follows new lines, unless the user has scrolled up. */
export function Logs({ run, stickyKey, isClass }: { run?: string; stickyKey?: string; isClass: boolean }) {
  const { data, error } = useLarge('ListLogs', { run, stickyKey, limit: run ? 1000 : 500 });
  const [search, setSearch] = useState('');
  const box = useRef<HTMLOListElement>(null);
  const follow = useRef(true);
  useEffect(() => {
    const b = box.current;
    if (b && follow.current) b.scrollTop = b.scrollHeight;
  }, [data, search]);
  if (!data) return <Pending error={error} />;
  if (!data.lines.length) return <Card title="Log">{error ? <Pending error={error} /> : <NoLines isClass={isClass} />}</Card>;
  const lines = data.lines.filter((l) => l.message.toLowerCase().includes(search.toLowerCase()));
  const today = stamp(Date.now()).slice(0, 10);
  return (
    <Card class="flush" title={data.more ? `Log: the latest ${count(data.lines.length)} lines` : 'Log'}
      note={<input type="search" placeholder="Search log" aria-label="Search log" value={search} onInput={(e) => setSearch(e.currentTarget.value)} />}>
      {error && <Pending error={error} />}
      <ol class={`log lines ${stickyKey ? 'of-calls' : ''}`} ref={box} tabIndex={0} aria-label="Log" onScroll={(e) => {
        const b = e.currentTarget;
        follow.current = b.scrollHeight - b.scrollTop - b.clientHeight < 40;
      }}>
        {lines.map((l, i) => (
          <li key={`${num(l.atMs)}${i}`} class={/ERROR|FATAL|CRITICAL/i.test(l.level) ? 'bad' : ''}>
            <time>{stamp(num(l.atMs)).startsWith(today) ? clock(num(l.atMs), true) : stamp(num(l.atMs))}</time>
            <b>{stickyKey ? <a href={href(['runs', l.runId])}>{l.task}</a> : l.task}</b><span class="what">{l.message}</span><code class="muted">{l.level}</code>
          </li>
        ))}
      </ol>
    </Card>
  );
}

function NoLines({ isClass }: { isClass: boolean }) {
  return (
    <Empty icon="runs" title="No log lines">
      {isClass ? <>
        In Python, a method logs with <code>logging</code>. The root level must allow the line: <code>logging.basicConfig(level=logging.INFO)</code>.
        In TypeScript, use the library’s <code>log.info("…")</code>, and in Go <code>ctx.Log("…")</code>.
      </> : <>Lines that a task logs with the SDK, for example <code>ctx.log("…")</code>, appear here.</>}
    </Empty>
  );
}
