// Shows why something waits, or why it ran on its worker. The texts come from the explainer of the cluster.
import { count, duration, num, words } from '../lib/format';
import { useLive } from '../lib/live';
import { groupLabel, reasonLabel } from '../lib/reasons';
import type { ExplainedReason, Explanation } from '../lib/types';
import { Icon } from './icons';
import { Command, Lasting, Left, Pending } from './parts';
import { Status } from './status';
import { WorkerName } from './worker';

/** With `isQuiet`, the error NotFound is not shown, because a key can leave its worker before the page notices it. */
export function Why({ id, kind, isQuiet }: { id: string; kind: string; isQuiet?: boolean }) {
  const { data, error, code, at } = useLive('Explain', { id, kind });
  if (isQuiet && code === 'NotFound') return null;
  if (!data) return <Pending error={error} />;
  return <Explained e={data} at={at} />;
}

export function Explained({ e, at }: { e: Explanation; at: number }) {
  const waits = e.reasons.length > 0;
  const isCall = Boolean(e.className);
  const waitsForTurn = isCall && e.primary === 'CONCURRENCY_LIMIT'; // other workers and the queue don't matter then
  return (
    <div class="why">
      {e.placement && !waits && (
        <p class="because">
          <Icon name="pins" /> <span>{sentence(e.placement.summary)}
            {num(e.placement.workersNow) > 1 && <span class="muted"> {count(e.placement.candidatesNow)} of {count(e.placement.workersNow)} workers can run this task.</span>}</span>
        </p>
      )}
      {e.reasons.map((r) => <OneReason key={r.code + r.summary} r={r} isCall={isCall} />)}
      {e.deadline && <p class={waits ? 'deadline' : 'muted'}><Icon name="waiting" /> <span>{deadline[e.deadline.kind]?.[0] ?? words(e.deadline.kind)} in <b><Left seconds={e.deadline.inSeconds} at={at} /></b>{isCall && e.deadline.kind === 'schedule_timeout' ? ' if it has not started' : deadline[e.deadline.kind]?.[1]}</span></p>}
      {waits && !waitsForTurn && e.queue && num(e.queue.position) > 0 && <p class="muted">Position {count(e.queue.position)} in the queue{!isCall && ` for ${queues[e.queue.of] ?? e.queue.of}`}{ahead(e.queue)}.</p>}
      {waits && !waitsForTurn && e.workers.length > 0 && <Verdicts e={e} />}
      {e.waiting.length > 0 && (
        <ul class="verdicts">
          {e.waiting.map((g) => <li key={g.code + g.detail}><span><b>{count(g.count)}{g.atLeast && '+'}</b> {(g.subject || g.detail) && `${g.subject || g.detail}: `}{groupLabel(g)}</span><span class="muted">longest {duration(num(g.oldestMs))}</span></li>)}
        </ul>
      )}
      {!waits && !e.placement && !e.error && !e.waiting.length && <p class="muted">Not waiting for anything.</p>}
      {e.history.length > 1 && (
        <p class="history muted">
          {e.history.map((h, i) => <span key={`${h.code}${num(h.fromMs)}`}>{i > 0 && ' → '}{reasonLabel(h.code, isCall)} {num(h.toMs) ? duration(h.seconds * 1000) : <Lasting seconds={h.seconds} at={at} />}</span>)}
        </p>
      )}
    </div>
  );
}

/** The texts before and after the remaining time of each deadline. */
const deadline: Record<string, [before: string, after: string]> = {
  schedule_timeout: ['Fails', ' if no worker takes it'],
  queue_ttl: ['Cancelled', ' if the workflow is still paused'],
  soft_patience: ['Can run on another worker', ''],
  delivery_timeout: ['Returns to the queue', ' if its worker does not start it'],
  execution_timeout: ['Times out', ''],
  retry: ['Next attempt', ''],
  sleep: ['Sleep ends', ''],
  drain: ['Worker leaves', ' at the latest'],
};

/**
 * Texts for the queues that are named after the code of a reason. Other queues are named after a worker or an action.
 */
const queues: Record<string, string> = { CONCURRENCY_LIMIT: 'the concurrency limit', RATE_LIMIT: 'the rate limit' };

export const sentence = (s: string): string => s && `${s[0].toUpperCase()}${s.slice(1)}${/[.!?]$/.test(s) ? '' : '.'}`;

/** Shows the parts of a node's text that stand in backticks as code. */
export const withCode = (text: string) => text.split(/`([^`]+)`/).map((part, i) => (i % 2 ? <code key={i}>{part}</code> : part));

function ahead(q: NonNullable<Explanation['queue']>): string {
  const parts = [[q.aheadByPriority, 'with higher priority'], [q.aheadByAge, 'older'], [q.aheadByPins, 'pinned']] as const;
  const said = parts.filter(([n]) => num(n) > 0).map(([n, what]) => `${count(n)} ${what}`);
  return said.length ? `: ${said.join(', ')}` : '';
}

function OneReason({ r, isCall }: { r: ExplainedReason; isCall: boolean }) {
  return (
    <div class={`reason ${r.class}`}>
      <div class="reason-head"><Status value={r.class} bare />{r.label || (isCall ? reasonLabel(r.code, true) : <code>{r.code}</code>)}</div>
      <p class="summary">{withCode(sentence(r.summary))}</p>
      {r.evidence.length > 0 && <ul>{r.evidence.map((x) => <li key={x}>{withCode(x)}</li>)}</ul>}
      {r.clearsWhen && <p class="muted">Resolved when {r.clearsWhen.replace(/^when /, '')}{/[.!?]$/.test(r.clearsWhen) ? '' : '.'}</p>}
      {r.action && <Command text={r.action} />}
    </div>
  );
}

function Verdicts({ e }: { e: Explanation }) {
  const able = e.workers.filter((w) => w.verdict === 'eligible').length + e.moreWorkers.reduce((s, m) => s + (m.code ? 0 : num(m.count)), 0);
  const all = e.workers.length + e.moreWorkers.reduce((s, m) => s + num(m.count), 0);
  return (
    <details>
      <summary>{count(able)} of {count(all)} workers can take it now</summary>
      <ul class="verdicts">
        {e.workers.map((w) => (
          <li key={w.id}>
            <WorkerName id={w.id} name={w.name} />
            <span class="muted">{w.verdict === 'eligible' ? 'available' : w.reasons.map((r) => r.text || reasonLabel(r.code)).join('; ')}</span>
          </li>
        ))}
        {e.moreWorkers.map((m) => <li key={m.code} class="muted">{count(m.count)} more: {m.code ? reasonLabel(m.code) : 'available'}</li>)}
      </ul>
    </details>
  );
}
