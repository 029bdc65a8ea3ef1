import { signal } from '@preact/signals';
import { paused } from '../lib/live';
import { singleKeys, theme } from '../lib/prefs';
import { go } from '../lib/route';
import { Dialog } from '../ui/dialog';
import { shownPlaces } from './nav';
import { searchOpen } from './search';

export const keysShown = signal(false);

let afterG = 0;

/** Handles keyboard shortcuts of a single key. They can be turned off, and do nothing in text fields. */
export function startKeys(): void {
  addEventListener('keydown', (e) => {
    const at = e.target as HTMLElement;
    if (!singleKeys.value || e.ctrlKey || e.metaKey || e.altKey || document.querySelector('dialog[open]')) return;
    if (/^(INPUT|TEXTAREA|SELECT)$/.test(at.tagName) && (at as HTMLInputElement).type !== 'checkbox') return;
    if (act(e.key)) e.preventDefault();
  });
}

function act(key: string): boolean {
  const second = Date.now() - afterG < 1500;
  afterG = 0;
  if (second) {
    const place = shownPlaces().find((p) => p.key === key);
    if (place) go(place.path ? [place.path] : []);
    return Boolean(place);
  }
  switch (key) {
    case 'g': afterG = Date.now(); return true;
    case '/': searchOpen.value = true; return true;
    case '?': keysShown.value = true; return true;
    case '.': paused.value = !paused.value; return true;
    case 't': theme.value = dark() ? 'light' : 'dark'; return true;
    case 'j': return step(1);
    case 'k': return step(-1);
    default: return false;
  }
}

const dark = (): boolean => theme.value === 'dark' || (theme.value === 'system' && matchMedia('(prefers-color-scheme: dark)').matches);

/** Moves the focus by `by` rows in the list on the screen. */
function step(by: number): boolean {
  const rows = [...document.querySelectorAll<HTMLElement>('main tbody tr .main > a, main .rows a, main .bar-row:is(button)')];
  if (!rows.length) return false;
  const here = rows.indexOf(document.activeElement as HTMLElement);
  const next = rows[Math.min(rows.length - 1, Math.max(0, here < 0 ? 0 : here + by))];
  next.focus();
  next.scrollIntoView({ block: 'nearest' });
  return true;
}

const others: [string, string][] = [
  ['/', 'Search classes, keys, runs, workers and workflows'], ['j k', 'Next or previous row'], ['Enter', 'Open the selected row'], ['.', 'Pause or resume live updates'],
  ['t', 'Switch between light and dark theme'], ['Esc', 'Close the dialog'], ['?', 'Show keyboard shortcuts'],
];

export function KeysDialog() {
  if (!keysShown.value) return null;
  return (
    <Dialog title="Keyboard shortcuts" onClose={() => { keysShown.value = false; }}>
      <dl class="keys">
        {others.map(([k, what]) => <div key={k}><dt>{k.split(' ').map((x) => <kbd key={x}>{x}</kbd>)}</dt><dd>{what}</dd></div>)}
        {shownPlaces().map((p) => <div key={p.key}><dt><kbd>g</kbd><kbd>{p.key}</kbd></dt><dd>{p.title}</dd></div>)}
      </dl>
      <label class="check"><input type="checkbox" checked={singleKeys.value} onChange={() => { singleKeys.value = !singleKeys.value; }} /> Use single-key shortcuts</label>
    </Dialog>
  );
}
