// A stored list of a key, in pages. It shows the latest items until the user goes to a position.
import { useState } from 'preact/hooks';
import { bytes, count, num, plural } from '../lib/format';
import { useSeldom } from '../lib/live';
import type { ListInfo, StoredKeyInfo } from '../lib/types';
import { Card } from '../ui/parts';
import { Field } from './keystate';

const pageItems = 10;
/** Longer items are folded. */
const shortItem = 300;

export function StoredList({ stored: { space, key }, list }: { stored: StoredKeyInfo; list: ListInfo }) {
  const [position, setPosition] = useState<number | null>(null);
  const place = position === null ? { last: true } : { start: String(position) };
  const { data, error } = useSeldom('ReadList', 10, { space, key, list: list.name, limit: pageItems, ...place });
  const start = num(data?.start);
  const end = start + (data?.items.length ?? 0);
  const length = num(list.length);
  const step = Math.max(1, end < length || position === null ? end - start : pageItems); // large items make pages shorter
  const goTo = (to: number): void => setPosition(Math.max(0, Math.min(Math.floor(to), length - 1)));
  return (
    <Card title={<>Stored list <code class="key">{list.name}</code></>} note={`${plural(length, 'item')}, ${bytes(list.bytes)}`}>
      {(end - start < length || position !== null) && (
        <div class="row list-pages">
          <button type="button" disabled={!data || start === 0} onClick={() => goTo(start - step)}>Earlier</button>
          <button type="button" disabled={!data || end >= length} onClick={() => goTo(end)}>Later</button>
          <button type="button" disabled={position === null} onClick={() => setPosition(null)}>Latest</button>
          <input type="number" min={0} max={length - 1} placeholder="Go to position" aria-label="Go to position" onChange={(e) => e.currentTarget.value && goTo(e.currentTarget.valueAsNumber)} />
        </div>
      )}
      {(error || !data) && <p class="muted">{error ?? 'Loading…'}</p>}
      <ul class="fields">
        {data?.items.map((value, i) => <Field key={`${data.generation} ${start + i}`} f={{ name: count(start + i), value }} foldFrom={shortItem} />)}
      </ul>
    </Card>
  );
}
