// Parts that show sticky keys on several screens.
import type { ComponentChildren } from 'preact';
import { count, num } from '../lib/format';
import { href } from '../lib/route';
import type { WorkerKeySpace } from '../lib/types';
import { Slots } from './parts';

/** A link to a sticky key, such as chat/17. Keys are users' text, so their direction must not affect the text around them. */
export function KeyName({ name }: { name: string }) {
  return <a class="key" href={href(['keys', name])}><bdi>{name}</bdi></a>;
}

/** A row with the number of keys of one space on one worker, and the room for them. The children are its label. */
export function KeyRoom({ s, children }: { s: WorkerKeySpace; children: ComponentChildren }) {
  return (
    <div class="key-room">
      <span>{children}</span>
      {num(s.max) ? <Slots used={num(s.keys)} total={num(s.max)} unit="keys" wide /> : <span class="figure">{count(s.keys)} <span class="muted">(no limit)</span></span>}
      <a href={href(['keys'], { space: s.space, worker: s.worker })}>{count(num(s.keys) - num(s.idle) - num(s.closing))} busy, {count(s.idle)} idle{num(s.closing) > 0 && `, ${count(s.closing)} closing`}</a>
    </div>
  );
}
