// The form that calls a method of a key, and shows the answer.
import { useEffect, useState } from 'preact/hooks';
import { call } from '../lib/api';
import { argumentJson, member } from '../lib/calls';
import { bytes, errorText, num } from '../lib/format';
import { refresh, useLarge } from '../lib/live';
import { href } from '../lib/route';
import { Icon } from '../ui/icons';
import { Card, Pending } from '../ui/parts';
import { LongText } from '../ui/text';
import { CallTimes } from '../ui/times';
import { RunState } from './runtable';

function argumentRule(text: string, json: string | null): string {
  if (!text) return 'JSON, plain text, or nothing.';
  if (json === null) return 'This begins like JSON, but is not valid. To send it as text, write it as a JSON string.';
  return json === text ? 'This is JSON, and is sent as it is.' : 'This is not JSON, so it is sent as a string.';
}

// A call usually starts before the second click of a double click, so disabling the button is not enough.
function ignoreSecondClick(e: MouseEvent): void {
  if (e.detail > 1) e.preventDefault();
}

export function CallForm({ name, methods }: { name: string; methods: string[] }) {
  const [method, setMethod] = useState(methods[0]);
  const [text, setText] = useState('');
  const [isBusy, setBusy] = useState(false);
  const [last, setLast] = useState<{ runId?: string; error?: string }>({});
  const argument = argumentJson(text);
  const submit = async (e: Event): Promise<void> => {
    e.preventDefault();
    if (isBusy || argument === null) return;
    setBusy(true);
    setLast(await call('CallMethod', { name, method, argument }).catch((x: Error) => ({ error: x.message })));
    setBusy(false);
  };
  return (
    <Card title="Call a method">
      <form class="call-form" onSubmit={submit}>
        <textarea rows={2} aria-label="Argument" aria-describedby="argument-rule" placeholder="Argument" spellcheck={false} value={text}
          onInput={(e) => setText(e.currentTarget.value)} onKeyDown={(e) => e.key === 'Enter' && (e.ctrlKey || e.metaKey) && !e.repeat && submit(e)} />
        <small class="muted" id="argument-rule">{argumentRule(text, argument)}</small>
        <select aria-label="Method" value={method} onChange={(e) => setMethod(e.currentTarget.value)}>
          {[...new Set([...methods, method])].map((m) => <option key={m}>{m}</option>)}
        </select>
        <button type="submit" class="primary" disabled={isBusy || argument === null} title="Ctrl+Enter" onClick={ignoreSecondClick}><Icon name="play" size={12} /> Call</button>
      </form>
      {last.error && <Pending error={last.error} />}
      {last.runId && <Answer key={last.runId} id={last.runId} />}
    </Card>
  );
}

function Answer({ id }: { id: string }) {
  const live = useLarge('GetRun', { id, streamed: true });
  const run = live.data?.run;
  const task = live.data?.tasks[0];
  const hasEnded = num(run?.finishedMs) > 0;
  useEffect(() => { if (hasEnded) refresh(); }, [hasEnded]); // shows the new state at once
  if (!run || !task) return <Pending error={live.error} />;
  const result = member(task.output, 'output');
  return (
    <section class="answer" aria-label="Answer">
      <div class="card-head" role="status"><RunState r={run} /><a href={href(['runs', id])}>Open the call</a></div>
      {live.error && <Pending error={live.error} />}
      {task.streamed && <><h3>Streamed text{num(task.streamedOmitted) > 0 && `, without the first ${bytes(task.streamedOmitted)}`}</h3><LongText text={task.streamed} /></>}
      {result && <><h3>Result</h3><LongText text={result} /></>}
      {task.error && <><h3>{run.refusal ? 'Reason' : 'Error'}</h3><LongText text={errorText(task.error)} class={run.refusal ? '' : 'error'} /></>}
      {hasEnded && <CallTimes call={run.call} />}
    </section>
  );
}
