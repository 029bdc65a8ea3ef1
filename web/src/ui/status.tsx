// Each state has an icon, a word and a colour, and any one of them is enough to recognize it.
import { Icon, type IconName } from './icons';

type Tone = 'ok' | 'run' | 'wait' | 'bad' | 'idle';

const signs: Record<string, [Tone, IconName, string]> = {
  COMPLETED: ['ok', 'done', 'completed'],
  RUNNING: ['run', 'running', 'running'],
  ASSIGNED: ['run', 'sent', 'assigned'],
  QUEUED: ['wait', 'waiting', 'queued'],
  BACKOFF: ['wait', 'retry', 'waiting to retry'],
  BLOCKED: ['idle', 'blocked', 'pending'],
  EVICTED: ['wait', 'pause', 'evicted'],
  OPEN: ['run', 'waiting', 'waiting'],
  DONE: ['ok', 'done', 'done'],
  FAILED: ['bad', 'failed', 'failed'],
  INTERRUPTED: ['bad', 'alert', 'interrupted'],
  RAISED: ['idle', 'failed', 'raised an error'],
  UNSTORABLE: ['bad', 'alert', 'result not stored'],
  CALL_FAILED: ['idle', 'failed', 'call failed'],
  REFUSED: ['idle', 'info', 'refused'],
  CANCELLED: ['idle', 'cancelled', 'cancelled'],
  SKIPPED: ['idle', 'skipped', 'skipped'],
  live: ['ok', 'done', 'live'],
  suspect: ['wait', 'alert', 'disconnected'],
  lost: ['bad', 'failed', 'lost'],
  unknown: ['bad', 'failed', 'unknown'],
  paused: ['wait', 'pause', 'paused'],
  draining: ['wait', 'queue', 'draining'],
  drained: ['idle', 'done', 'drained'],
  stopped: ['idle', 'power', 'stopped'],
  active: ['ok', 'done', 'active'],
  busy: ['run', 'running', 'busy'],
  idle: ['idle', 'pause', 'idle'],
  closing: ['wait', 'queue', 'closing'],
  stuck: ['bad', 'alert', 'can’t be saved'],
  unbound: ['wait', 'waiting', 'no worker'],
  wait: ['idle', 'waiting', 'Resolves by itself'],
  blocked: ['wait', 'alert', 'Blocked until something changes'],
  never: ['bad', 'failed', 'Needs a change by an operator'],
};

export const toneOf = (value: string): Tone => signs[value]?.[0] ?? 'idle';

export function Status({ value, label, bare }: { value: string; label?: string; bare?: boolean }) {
  const [tone, icon, word] = signs[value] ?? ['idle', 'info', value.toLowerCase()];
  const text = label ?? word;
  return (
    <span class={`status ${tone}`} title={bare ? text : undefined}>
      <Icon name={icon} />
      <span class={bare ? 'hidden' : ''}>{text}</span>
    </span>
  );
}

export function Sticky({ value }: { value: string }) {
  if (!value || value === 'NONE') return <span class="muted">–</span>;
  return <span class={`tag ${value === 'HARD' ? 'hard' : 'soft'}`}>{value}</span>;
}
