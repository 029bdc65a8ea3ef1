import { signal } from '@preact/signals';
import { Copy } from '../ui/copy';
import { Dialog } from '../ui/dialog';

interface Made { title: string; text: string; values: [label: string, value: string][] }

const made = signal<Made | null>(null);

/** Shows values that the user must copy now, because the cluster doesn't show them again. */
export function showOnce(m: Made): void {
  made.value = m;
}

export const showToken = (text: string): void => showOnce({
  title: 'New token', text: 'Copy this token now. It is not shown again.', values: [['Command', `export HATCHET_CLIENT_TOKEN=${text}`]],
});

export function MadeDialog() {
  const m = made.value;
  if (!m) return null;
  const close = (): void => { made.value = null; };
  return (
    <Dialog title={m.title} onClose={close}>
      <p>{m.text}</p>
      {m.values.map(([label, value]) => (
        <div class="field" key={label}><span>{label}</span><span class="copied"><code>{value}</code><Copy text={value} label={`Copy ${label.toLowerCase()}`} /></span></div>
      ))}
      <footer><button type="button" class="primary" onClick={close}>Done</button></footer>
    </Dialog>
  );
}
