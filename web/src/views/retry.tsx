// The dialog that previews a retry or a replay of finished runs, and then carries it out.
import { signal } from '@preact/signals';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { call, sentence } from '../lib/api';
import { count, num, plural, shortId } from '../lib/format';
import { refresh } from '../lib/live';
import { eachPart, noTotals, type RetryRequest, type Totals } from '../lib/retry';
import { href } from '../lib/route';
import type { RetryNote } from '../lib/types';
import { Dialog, say } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Facts, Pending } from '../ui/parts';

interface Selection {
  /** The runs in words, such as "this run". */
  subject: string;
  request: RetryRequest;
  /** The error that the runs have in common. */
  error?: string;
  /** Called when runs have started again. */
  onStarted?: () => void;
}

const selection = signal<Selection | null>(null);

/** Opens the dialog. If request.allTasks is set, it replays the runs. */
export function retry(s: Selection): void {
  selection.value = s;
}

export function RetryDialog() {
  return selection.value && <Open {...selection.value} />;
}

const stateGoneActions = { '': 'Leave these runs out', restart: 'Start from the first task', continue: 'Continue without the state' };

function Open({ subject, request, error: sharedError, onStarted }: Selection) {
  const [latest, setLatest] = useState(false);
  const [ifStateGone, setIfStateGone] = useState('');
  const [force, setForce] = useState(false);
  const [plan, setPlan] = useState(noTotals);
  const [result, setResult] = useState<Totals>(); // undefined until the user confirms
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState('');
  const [stopping, setStopping] = useState(false);
  const stopped = useRef(false);
  const closed = useRef(false);
  // An option must stay visible after it has removed the note that offered it.
  const codes = useRef(new Set<string>()).current;
  for (const n of [...plan.skipped, ...plan.notes]) codes.add(n.code);
  const verb = request.allTasks ? 'Replay' : 'Retry';
  const send = (preview: boolean) => (cursor: string) => call('RetryRuns', { ...request, latest, ifStateGone, force, preview, cursor });
  const close = (): void => { selection.value = null; };

  // A layout effect discards the old preview before the user can confirm it with the new options.
  useLayoutEffect(() => {
    let stale = false;
    setPlan(noTotals);
    setError('');
    eachPart(send(true), noTotals, (t) => stale || setPlan(t), () => stale).catch((e: Error) => stale || setError(e.message));
    return () => { stale = true; };
  }, [latest, ifStateGone, force]);
  useEffect(() => {
    addEventListener('hashchange', close);
    return () => {
      removeEventListener('hashchange', close);
      closed.current = true;
    };
  }, []);

  const run = async (): Promise<void> => {
    let sum = result ?? { ...noTotals, next: plan.start };
    const report = (t: Totals): void => setResult(sum = t);
    report({ ...sum, trouble: '' });
    setStopping(stopped.current = false);
    setBusy(true);
    setError('');
    await eachPart(send(false), sum, report, () => stopped.current || closed.current).catch((e: Error) => setError(e.message));
    setBusy(false);
    refresh();
    if (sum.runs) onStarted?.();
    if (closed.current) say(outcome(sum, plan), !sum.done);
    else if (request.ids?.length === 1 && sum.runs) {
      close();
      say('The run starts again.');
    }
  };

  const shown = result ?? plan;
  const previewing = !plan.done && !error;
  return (
    <Dialog title={`${verb} ${subject}`} onClose={close} busy={busy}>
      {sharedError && <pre class="error clamp">{sharedError}</pre>}
      {!result && (
        <p class="muted">{request.allTasks ? 'All tasks run again with the same input, also completed ones.'
          : `Each run continues at its failed or cancelled tasks. Completed tasks don't run again${ifStateGone === 'restart' ? ', except in runs whose state is gone' : ''}.`}</p>
      )}
      <p role="status"><b>{
        result ? busy ? `${count(result.runs)} of ${plural(plan.runs, 'run')} started again…` : outcome(result, plan)
          : previewing ? `Checking the runs… ${plan.runs ? count(plan.runs) : ''}` : !error && (plan.runs ? `${plural(plan.runs, 'run')} will start again.` : 'No run can start again.')
      }</b></p>
      {result && !result.done && <progress aria-label="Progress" value={result.runs} max={plan.runs} />}
      {shown.runs > 0 && <Facts rows={[['Run again', plural(shown.tasks, 'task')], ['Keep their results', !request.allTasks && plural(shown.keptTasks, 'completed task')]]} />}
      {shown.skipped.map((n) => <Note key={n.code} n={n} skipped />)}
      {!result && plan.notes.map((n) => <Note key={n.code} n={n} />)}
      {!result && (codes.has('OLD_VERSION') || codes.has('VERSION_GONE')) && (
        <label class="check"><input type="checkbox" checked={latest} onChange={() => setLatest(!latest)} /> Use the newest version of the workflow</label>
      )}
      {!result && codes.has('CALL_OUTDATED') && (
        <label class="check"><input type="checkbox" checked={force} onChange={() => setForce(!force)} /> Start outdated calls anyway. They can count twice</label>
      )}
      {!result && codes.has('STATE_GONE') && (
        <label class="field">
          <span>If the state on the worker is gone</span>
          <select value={ifStateGone} onChange={(e) => setIfStateGone(e.currentTarget.value)}>
            {Object.entries(stateGoneActions).map(([value, text]) => <option key={value} value={value}>{text}</option>)}
          </select>
        </label>
      )}
      {shown.trouble && (busy || previewing) && <p class="notice" role="alert"><Icon name="waiting" /><span>{sentence({ message: shown.trouble })} Trying again…</span></p>}
      {result?.uncertain && !busy && result.runs < plan.runs && <p class="muted">A call was interrupted, so more runs may have started than are counted here.</p>}
      {error && <Pending error={error} />}
      <footer>
        <button type="button" onClick={busy ? () => setStopping(stopped.current = true) : close}>{busy ? stopping ? 'Stopping…' : 'Stop' : result ? 'Close' : 'Back'}</button>
        {!busy && !result?.done && (
          <button type="button" class="primary" disabled={!plan.done || !plan.runs} onClick={run}>{result ? 'Continue' : plan.done && plan.runs > 1 ? `${verb} ${count(plan.runs)} runs` : verb}</button>
        )}
      </footer>
    </Dialog>
  );
}

const outcome = (result: Totals, plan: Totals): string =>
  `${result.done ? '' : 'Stopped. '}${result.runs < plan.runs ? `${count(result.runs)} of ${plural(plan.runs, 'run')}` : plural(result.runs, 'run')} started again.`;

function Note({ n, skipped }: { n: RetryNote; skipped?: boolean }) {
  const runs = num(n.runs);
  return (
    <p class={`notice ${skipped ? '' : 'info'}`}>
      <Icon name={skipped ? 'alert' : 'info'} />
      <span>
        <b>{plural(runs, 'run')}{skipped && ' left out'}</b>
        {n.exampleRun && <>{runs > 1 ? ', such as ' : ', '}<a href={href(['runs', n.exampleRun])}><code>{shortId(n.exampleRun)}</code></a></>}: {n.text}
      </span>
    </p>
  );
}
