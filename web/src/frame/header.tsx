import { signal } from '@preact/signals';
import { duration, count } from '../lib/format';
import { link, node, paused, refusal } from '../lib/live';
import { nouns } from '../lib/nouns';
import { Icon, Mark } from '../ui/icons';
import { keysShown } from './keys';
import { navOpen } from './nav';
import { searchOpen } from './search';

export const peers = signal<{ name: string; http: string }[]>([]);

/** The bar above every screen, with the status of the cluster. */
export function Strip() {
  return (
    <header class="strip">
      <button type="button" class="ghost menu" aria-label="Menu" aria-expanded={navOpen.value} aria-controls="nav" onClick={() => { navOpen.value = !navOpen.value; }}><Icon name="menu" size={20} /></button>
      <a class="brand" href="#/"><Mark /> <span>Limpet</span></a>
      <Standing />
      <span class="grow" />
      <button type="button" class="find" aria-label="Search" onClick={() => { searchOpen.value = true; }}><Icon name="search" /> <span>Search</span> <kbd>/</kbd></button>
      <button type="button" class={`live ${paused.value ? 'off' : ''}`} aria-pressed={!paused.value} onClick={() => { paused.value = !paused.value; }} title={paused.value ? 'Live updates are paused' : 'This page updates live'}>
        <Icon name={paused.value ? 'play' : 'pause'} size={14} /> <span>{paused.value ? 'Paused' : 'Live'}</span>
      </button>
      <button type="button" class="ghost keys" aria-label="Keyboard shortcuts" title="Keyboard shortcuts" onClick={() => { keysShown.value = true; }}><Icon name="keys" size={18} /></button>
    </header>
  );
}

function Standing() {
  const n = node.value;
  const state = { live: '', opening: 'connecting', slow: 'updates every 10s', refused: 'not updating', lost: 'not responding' }[link.value];
  if (!n || state) return <div class="standing"><span class="status wait"><Icon name="waiting" /> <span>{state || 'connecting'}</span></span></div>;
  return (
    <div class="standing" role="group" aria-label="Cluster state">
      <span class={`status ${!n.quorum ? 'bad' : n.alive < n.voters ? 'wait' : 'ok'}`} title={`${n.alive} of ${n.voters} voting nodes are reachable`}>
        <Icon name={!n.quorum ? 'failed' : n.alive < n.voters ? 'alert' : 'done'} /> <span><b>{n.alive}/{n.voters}</b><span class="from-medium"> nodes</span></span>
      </span>
      <span title="The leader processes all changes">{n.leader ? <>leader <b>{n.leader}</b></> : 'no leader'}</span>
      <span class="muted from-medium" title="Raft term: each election starts a new one">term {count(n.term)}</span>
      <span class="muted" title="The node that serves this page, and how far its data is behind the leader">
        {n.node === n.leader ? 'connected to the leader' : <><span class="from-medium">connected to {n.node}, </span>{n.behindMs < 1 ? 'up to date' : `${duration(n.behindMs)} behind`}</>}
      </span>
      <span class={n.oldestWaitMs > 60_000 ? 'status wait' : 'muted'} title={`How long the oldest queued ${nouns().task} has waited`}>{n.oldestWaitMs > 0 ? <><span class="from-medium">longest </span>wait {duration(n.oldestWaitMs)}</> : `no queued ${nouns().task}s`}</span>
    </div>
  );
}

/** Warnings that are important on every screen. */
export function Banner() {
  const n = node.value;
  const others = peers.value.filter((p) => p.name !== n?.node && p.http);
  const elsewhere = others.length > 0 && <>Open this page on {others.map((p, i) => (
    <span key={p.name}>{i > 0 && ' or '}<a href={`${location.protocol}//${p.http}/ui/${location.hash}`}>{p.name}</a></span>
  ))}.</>;
  if (link.value === 'lost') {
    return (
      <div class="banner bad" role="alert">
        <Icon name="alert" size={18} />
        <div><b>{n ? `${n.node} is not responding.` : 'This node is not responding.'}</b> This page shows old data. {elsewhere}</div>
      </div>
    );
  }
  if (link.value === 'refused') {
    return (
      <div class="banner bad" role="alert">
        <Icon name="alert" size={18} />
        <div><b>{n ? `${n.node} refuses to update this page.` : 'This node refuses to update this page.'}</b> {refusal.value} {elsewhere}</div>
      </div>
    );
  }
  if (link.value === 'slow') {
    return (
      <div class="banner" role="alert">
        <Icon name="info" size={18} />
        <div><b>This page updates only every 10 seconds.</b> {refusal.value} {elsewhere}</div>
      </div>
    );
  }
  if (n && !n.quorum) {
    return (
      <div class="banner bad" role="alert">
        <Icon name="alert" size={18} />
        <div>
          <b>No quorum: {n.alive} of {n.voters} voting nodes are reachable, and {Math.floor(n.voters / 2) + 1} are needed.</b> Running tasks continue. Until enough nodes are back, no task is assigned and nothing can be changed.
          <ol>
            <li>Start the missing nodes with their existing data directories. <code>limpet cluster status</code> shows which are missing.</li>
            <li>Do not delete the data directories of the remaining nodes. They contain the log of the cluster.</li>
            <li>Only if the disks of the missing nodes are lost for good: stop this node and run <code>limpet recover DATA-DIR</code>. It lists what would be lost, and changes nothing without <code>--yes</code>.</li>
          </ol>
        </div>
      </div>
    );
  }
  if (n?.saturated) return <div class="banner" role="status"><Icon name="info" size={18} /><div>The leader is at full capacity. New runs are accepted only as fast as others finish.</div></div>;
  return null;
}
