import { signal } from '@preact/signals';
import { useMemo } from 'preact/hooks';
import { Copy } from './copy';
import { Dialog } from './dialog';

const shown = signal<{ title: string; value: unknown } | null>(null);

/** Shows a response of the node as JSON. */
export function showJson(title: string, value: unknown): void {
  shown.value = { title, value };
}

export function JsonDialog() {
  const s = shown.value;
  return s && <Open title={s.title} value={s.value} />;
}

function Open({ title, value }: { title: string; value: unknown }) {
  const text = useMemo(() => JSON.stringify(value, null, 2) ?? '', [value]);
  const url = useMemo(() => URL.createObjectURL(new Blob([text], { type: 'application/json' })), [text]);
  const close = (): void => {
    URL.revokeObjectURL(url);
    shown.value = null;
  };
  return (
    <Dialog title="JSON" onClose={close} wide>
      {title && <p class="muted"><code>{title} -o json</code> prints the same data.</p>}
      <div class="row">
        <a class="button" href={url} download="limpet.json">Download</a>
        <Copy text={text} label="Copy JSON" />
      </div>
      <pre class="json" tabIndex={0}>{text.length > 200_000 ? `${text.slice(0, 200_000)}\n…` : text}</pre>
    </Dialog>
  );
}
