import { render } from 'preact';
import { useEffect } from 'preact/hooks';
import { KeysDialog, startKeys } from './frame/keys';
import { Nav, navOpen, places } from './frame/nav';
import { Search } from './frame/search';
import { Banner, peers, Strip } from './frame/header';
import { call, CallError, loadSession, session } from './lib/api';
import { link, refusal, reopen, startLive } from './lib/live';
import { startTheme } from './lib/prefs';
import { href, route, startRouter } from './lib/route';
import { AskDialog } from './ui/dialog';
import { Mark } from './ui/icons';
import { JsonDialog } from './ui/json';
import { Empty } from './ui/parts';
import { Class } from './views/class';
import { Classes } from './views/classes';
import { Events } from './views/events';
import { Failures } from './views/failures';
import { Key } from './views/key';
import { Keys } from './views/keys';
import { Lab } from './views/lab';
import { Limits } from './views/limits';
import { Login } from './views/login';
import { MadeDialog } from './views/newtoken';
import { Overview } from './views/overview';
import { Pins } from './views/pins';
import { Queue } from './views/queue';
import { RetryDialog } from './views/retry';
import { Run } from './views/run';
import { Runs } from './views/runs';
import { Settings } from './views/settings';
import { Triggers } from './views/triggers';
import { Worker } from './views/worker';
import { Workers } from './views/workers';
import { Workflow } from './views/workflow';
import { Workflows } from './views/workflows';

function Screen() {
  const [place = '', ...rest] = route.value.path;
  const id = rest.join('/'); // in an address that was typed by hand, the slash of a key is not encoded
  switch (place) {
    case '': case 'login': return <Overview />;
    case 'classes': return id ? <Class key={id} name={id} /> : <Classes />;
    case 'runs': return id ? <Run key={id} id={id} /> : <Runs />;
    case 'failures': return <Failures />;
    case 'workers': return id ? <Worker key={id} id={id} /> : <Workers />;
    case 'keys': return id ? <Key key={id} name={id} /> : <Keys />;
    case 'pins': return <Pins />;
    case 'queue': return <Queue />;
    case 'workflows': return id ? <Workflow key={id} name={id} /> : <Workflows />;
    case 'triggers': return <Triggers />;
    case 'limits': return <Limits />;
    case 'events': return <Events />;
    case 'lab': return <Lab />;
    case 'settings': return <Settings />;
    default: return <Empty icon="search" title="Page not found"><a href={href([])}>Overview</a></Empty>;
  }
}

function App() {
  const path = route.value.path.join('/');
  const place = places().find((p) => p.path === (route.value.path[0] ?? ''));
  useEffect(() => {
    document.title = `${place?.title ?? 'Limpet'}${route.value.path[1] ? ` ${route.value.path[1].slice(0, /^(keys|classes)$/.test(route.value.path[0]) ? 40 : 8)}` : ''} · Limpet`;
  }, [path, place?.title]);
  useEffect(() => {
    document.querySelector<HTMLElement>('main h1')?.focus({ preventScroll: true });
  }, [path]);
  if (session.value === undefined) return <main class="splash"><Mark size={48} /><p class="muted" role="status">{link.value === 'lost' ? 'This node is not responding.' : refusal.value || 'Connecting…'}</p></main>;
  if (session.value === null) return <Login />;
  return (
    <>
      <a class="skip" href="#main" onClick={(e) => { e.preventDefault(); document.querySelector<HTMLElement>('main')?.focus(); }}>Skip to content</a>
      <Strip />
      <Nav />
      {navOpen.value && <div class="shade" onClick={() => { navOpen.value = false; }} />}
      <main id="main" tabIndex={-1}><Banner /><Screen /></main>
      <Search />
      <KeysDialog />
      <AskDialog />
      <RetryDialog />
      <JsonDialog />
      <MadeDialog />
    </>
  );
}

// Stores the addresses of the other nodes, which the page needs if this node fails.
async function lookAround(): Promise<void> {
  if (!session.value || document.hidden) return;
  const { nodes } = await call('GetOverview');
  peers.value = nodes.map(({ name, http }) => ({ name, http }));
}

async function start(): Promise<void> {
  startTheme();
  startRouter();
  startLive();
  startKeys();
  render(<App />, document.getElementById('app') as HTMLElement);
  for (;;) {
    try {
      await loadSession();
      break;
    } catch (e) {
      refusal.value = e instanceof CallError ? e.message : '';
      link.value = refusal.value ? 'refused' : 'lost';
      await new Promise((r) => { setTimeout(r, 1000); });
    }
  }
  const look = (): void => void lookAround().catch(() => undefined);
  look();
  setInterval(look, 30_000);
  // An unused session expires. Loading it makes the node renew it, and the stream must be reopened with the new
  // session.
  setInterval(() => { if (session.value) loadSession().then(() => reopen(), () => undefined); }, 3_600_000);
}

void start();
