import { parts, partTimes, totalTime } from '../lib/calls';
import { fineDuration } from '../lib/format';
import type { CallInfo } from '../lib/types';

/** A bar with the parts of a call's time, and their values. The longest part is bold. The full width stands for `scale` ms. */
export function CallTimes({ call, scale = totalTime(call) }: { call?: CallInfo | null; scale?: number }) {
  const times = partTimes(call);
  const longest = Math.max(...times);
  if (!longest) return <span class="muted">–</span>;
  return (
    <div class="times">
      <span class="bar" aria-hidden="true">{parts.map((part, i) => times[i] > 0 && <i key={part} class={`part-${part}`} style={{ width: `${(times[i] / scale) * 100}%` }} />)}</span>
      {parts.map((part, i) => times[i] > 0 && (
        <small key={part} class={times[i] === longest ? 'longest' : 'muted from-medium'}><i class={`dot part-${part}`} /> {part} {fineDuration(times[i])}</small>
      ))}
    </div>
  );
}
