import { signal } from '@preact/signals';
import { onlyClasses, session } from '../lib/api';
import { nouns } from '../lib/nouns';
import { href, route } from '../lib/route';
import { Icon, type IconName } from '../ui/icons';

export interface Place { path: string; title: string; icon: IconName; key: string; dev?: boolean; isForWorkflows?: boolean }

/** Returns the screens, in the order of the menu. To open a screen, the user types g and then its key. */
export const places = (): Place[] => [
  { path: '', title: 'Overview', icon: 'overview', key: 'o' },
  { path: 'classes', title: 'Classes', icon: 'classes', key: 'c' },
  { path: 'keys', title: 'Keys', icon: 'key', key: 'k' },
  { path: 'runs', title: `${nouns().Run}s`, icon: 'runs', key: 'r' },
  { path: 'workers', title: 'Workers', icon: 'workers', key: 'w' },
  { path: 'failures', title: 'Failures', icon: 'failed', key: 'x' },
  { path: 'queue', title: 'Queue', icon: 'queue', key: 'q' },
  { path: 'workflows', title: 'Workflows', icon: 'workflows', key: 'f', isForWorkflows: true },
  { path: 'pins', title: 'Pins', icon: 'pins', key: 'p', isForWorkflows: true },
  { path: 'triggers', title: 'Triggers', icon: 'triggers', key: 't', isForWorkflows: true },
  { path: 'limits', title: 'Rate limits', icon: 'limits', key: 'i', isForWorkflows: true },
  { path: 'events', title: 'Events', icon: 'events', key: 'e' },
  { path: 'lab', title: 'Fault lab', icon: 'lab', key: 'l', dev: true },
  { path: 'settings', title: 'Settings', icon: 'settings', key: 's' },
];

export const shownPlaces = (): Place[] => places().filter((p) => !p.dev || session.value?.dev);

/** Whether the menu is open. Only narrow windows hide it. */
export const navOpen = signal(false);

/** The menu. If the tenant has only classes, the screens for workflows are under More, which is last so that opening it moves no entry. */
export function Nav() {
  const here = route.value.path[0] ?? '';
  const all = shownPlaces();
  const folded = all.filter((p) => p.isForWorkflows && onlyClasses.value);
  const entry = (p: Place) => (
    <a key={p.path} href={href(p.path ? [p.path] : [])} aria-current={p.path === here ? 'page' : undefined} onClick={() => { navOpen.value = false; }}>
      <Icon name={p.icon} size={18} /> {p.title}
    </a>
  );
  return (
    <nav class={navOpen.value ? 'open' : ''} aria-label="Pages" id="nav">
      {all.filter((p) => !folded.includes(p)).map(entry)}
      {folded.length > 0 && (
        <details open={folded.some((p) => p.path === here)}>
          <summary><Icon name="next" size={18} /> More</summary>
          {folded.map(entry)}
        </details>
      )}
    </nav>
  );
}
