// Shows long texts of users, such as results and stored state.
import { useState } from 'preact/hooks';
import { count } from '../lib/format';
import { Copy } from './copy';
import { Card } from './parts';

/** The number of characters that are shown at first. A browser needs about a second to lay out a megabyte. */
const shownLength = 20_000;

export function LongText({ text, class: cls }: { text: string; class?: string }) {
  const [isWhole, setWhole] = useState(false);
  const isCut = !isWhole && text.length > shownLength;
  return (
    <>
      <pre class={`text-box ${cls ?? ''}`} tabIndex={0}>{isCut ? `${text.slice(0, shownLength)}…` : text}</pre>
      {isCut && <button type="button" onClick={() => setWhole(true)}>Show all {count(text.length)} characters</button>}
    </>
  );
}

export function TextCard({ title, text, note, class: cls }: { title: string; text: string; note?: string; class?: string }) {
  return (
    <Card title={title} note={text && <span class="row">{note}<Copy text={text} label={`Copy ${title.toLowerCase()}`} /></span>}>
      {text ? <LongText text={text} class={cls} /> : <p class="muted">None.</p>}
    </Card>
  );
}
