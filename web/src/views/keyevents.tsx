// The watchers of a key, and the latest events that its calls have published.
import { bytes, count, num, plural } from '../lib/format';
import type { DescribeKeyResponse } from '../lib/types';
import { Ago, Card } from '../ui/parts';

export function KeyEvents({ data: { events, latestEvents, watchers, lacksWatchers } }: { data: DescribeKeyResponse }) {
  const kept = num(events);
  const withoutList = kept ? `Your role can’t read the key’s ${plural(kept, 'event')}.` : 'No recent events.';
  return (
    <Card class="flush" title="Events" note={`${lacksWatchers ? 'at least ' : ''}${plural(num(watchers), 'watcher')}`}>
      {!latestEvents.length ? <p class="inset muted">{withoutList}</p> : (
        <ol class="attempts" aria-label="Latest events">
          {latestEvents.map((e) => (
            <li key={e.index}>
              <code class="clamp" title={e.value}>{e.value}</code>
              <small class="muted">#{e.index}, <Ago ms={num(e.atMs)} past />, {bytes(e.bytes)}</small>
            </li>
          ))}
          {kept > latestEvents.length && <li class="muted">Watchers can still get the latest {count(kept)} events.</li>}
        </ol>
      )}
    </Card>
  );
}
