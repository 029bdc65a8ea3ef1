import { signal } from '@preact/signals';
import { session } from '../lib/api';
import { href, route } from '../lib/route';
import { Icon, type IconName } from '../ui/icons';

export interface Place { path: string; title: string; icon: IconName; key: string; dev?: boolean }

/** The screens, in the order of the menu. To open a screen, the user types g and then its key. */
export const places: Place[] = [
  { path: '', title: 'Overview', icon: 'overview', key: 'o' },
  { path: 'classes', title: 'Classes', icon: 'classes', key: 'c' },
  { path: 'runs', title: 'Runs', icon: 'runs', key: 'r' },
  { path: 'failures', title: 'Failures', icon: 'failed', key: 'x' },
  { path: 'workers', title: 'Workers', icon: 'workers', key: 'w' },
  { path: 'keys', title: 'Keys', icon: 'key', key: 'k' },
  { path: 'pins', title: 'Pins', icon: 'pins', key: 'p' },
  { path: 'queue', title: 'Queue', icon: 'queue', key: 'q' },
  { path: 'workflows', title: 'Workflows', icon: 'workflows', key: 'f' },
  { path: 'triggers', title: 'Triggers', icon: 'triggers', key: 't' },
  { path: 'limits', title: 'Rate limits', icon: 'limits', key: 'i' },
  { path: 'events', title: 'Events', icon: 'events', key: 'e' },
  { path: 'lab', title: 'Fault lab', icon: 'lab', key: 'l', dev: true },
  { path: 'settings', title: 'Settings', icon: 'settings', key: 's' },
];

export const shownPlaces = (): Place[] => places.filter((p) => !p.dev || session.value?.dev);

/** Whether the menu is open. Only narrow windows hide it. */
export const navOpen = signal(false);

export function Nav() {
  const here = route.value.path[0] ?? '';
  return (
    <nav class={navOpen.value ? 'open' : ''} aria-label="Pages" id="nav">
      {shownPlaces().map((p) => (
        <a key={p.path} href={href(p.path ? [p.path] : [])} aria-current={p.path === here ? 'page' : undefined} onClick={() => { navOpen.value = false; }}>
          <Icon name={p.icon} size={18} /> {p.title}
        </a>
      ))}
    </nav>
  );
}
