import { signal } from '@preact/signals';
import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { refresh } from '../lib/live';
import { Icon } from './icons';

/**
 * A modal dialog. The browser keeps the focus inside, and closes the dialog on Esc. While it is busy, Esc and
 * a click beside it don't close it.
 */
export function Dialog(p: { title: string; onClose: () => void; wide?: boolean; busy?: boolean; children: ComponentChildren }) {
  const ref = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const d = ref.current;
    const before = document.activeElement;
    if (d && !d.open) d.showModal();
    return () => {
      if (before instanceof HTMLElement) before.focus();
    };
  }, []);
  return (
    <dialog ref={ref} class={p.wide ? 'wide' : ''} aria-label={p.title} onClose={p.onClose} onCancel={(e) => p.busy && e.preventDefault()}
      onClick={(e) => e.target === ref.current && !p.busy && p.onClose()}>
      <div class="dialog">
        <header>
          <h2>{p.title}</h2>
          <button type="button" class="ghost" aria-label="Close" onClick={p.onClose}><Icon name="close" /></button>
        </header>
        {p.children}
      </div>
    </dialog>
  );
}

export interface Field {
  name: string;
  label: string;
  value?: string;
  hint?: string;
  required?: boolean;
  options?: string[];
  lines?: number;
  /** Whether the field is shown, depending on the values of the other fields. Hidden fields are not sent. */
  when?: (values: Record<string, string>) => boolean;
}

export interface Question {
  title: string;
  text?: ComponentChildren;
  fields?: Field[];
  /** The label of the button that confirms the action. */
  act: string;
  danger?: boolean;
  run: (values: Record<string, string>) => Promise<string | void>;
}

const question = signal<Question | null>(null);
const said = signal<{ text: string; bad?: boolean } | null>(null);

/** Opens a dialog that asks for confirmation, and for the values that the action needs. */
export function ask(q: Question): void {
  question.value = q;
}

let gone: ReturnType<typeof setTimeout> | undefined;

export function say(text: string, bad = false): void {
  clearTimeout(gone);
  said.value = { text, bad };
  gone = setTimeout(() => { said.value = null; }, bad ? 12_000 : 5_000);
}

export function AskDialog() {
  const q = question.value;
  return (
    <>
      {q && <Asking key={q.title} q={q} />}
      <div class="toasts" role="status" aria-live="polite">
        {said.value && (
          <p class={said.value.bad ? 'bad' : ''}>
            <Icon name={said.value.bad ? 'alert' : 'check'} /> {said.value.text}
            <button type="button" class="ghost" aria-label="Dismiss" onClick={() => { said.value = null; }}><Icon name="close" size={14} /></button>
          </p>
        )}
      </div>
    </>
  );
}

function Asking({ q }: { q: Question }) {
  const [error, setError] = useState('');
  const [busy, setBusy] = useState(false);
  const [now, setNow] = useState(() => Object.fromEntries((q.fields ?? []).map((f) => [f.name, f.value ?? f.options?.[0] ?? ''])));
  const close = (): void => { question.value = null; };
  const read = (form: HTMLFormElement): Record<string, string> => Object.fromEntries([...new FormData(form)].map(([k, v]) => [k, String(v).trim()]));
  const submit = async (e: SubmitEvent): Promise<void> => {
    e.preventDefault();
    const values = read(e.target as HTMLFormElement);
    setBusy(true);
    setError('');
    try {
      const text = await q.run(values);
      close();
      if (text) say(text);
      refresh();
    } catch (x) {
      setError(x instanceof Error ? x.message : String(x));
      setBusy(false);
    }
  };
  return (
    <Dialog title={q.title} onClose={close}>
      <form onSubmit={submit} onChange={(e) => setNow({ ...now, ...read(e.currentTarget) })}>
        {q.text && <div class="text">{q.text}</div>}
        {q.fields?.map((f, i) => (!f.when || f.when(now)) && <Input key={i} f={f} />)}
        {error && <p class="notice bad" role="alert"><Icon name="alert" /> <span>{error}</span></p>}
        <footer>
          <button type="button" onClick={close}>Back</button>
          <button type="submit" class={q.danger ? 'danger' : 'primary'} disabled={busy}>{q.act}</button>
        </footer>
      </form>
    </Dialog>
  );
}

function Input({ f }: { f: Field }) {
  const same = { name: f.name, required: f.required, defaultValue: f.value };
  return (
    <label class="field">
      <span>{f.label}{f.required && <span class="muted"> (required)</span>}</span>
      {f.options ? (
        <select name={f.name} required={f.required}>{f.options.map((o) => <option key={o} value={o} selected={o === f.value}>{o || '–'}</option>)}</select>
      ) : f.lines ? <textarea {...same} rows={f.lines} spellcheck={false} /> : <input {...same} autocomplete="off" />}
      {f.hint && <small class="muted">{f.hint}</small>}
    </label>
  );
}
