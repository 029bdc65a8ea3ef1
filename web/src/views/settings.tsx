import { call, logout, may, session } from '../lib/api';
import { cli } from '../lib/cli';
import { bytes, count, duration, num, shortId, stamp } from '../lib/format';
import { node as standing, useLive, useSeldom } from '../lib/live';
import { singleKeys, theme, type Theme } from '../lib/prefs';
import { route, setQuery } from '../lib/route';
import type { GetClusterStatusResponse, NodeInfo, TokenInfo } from '../lib/types';
import { ask } from '../ui/dialog';
import { Icon } from '../ui/icons';
import { Card, Empty, Facts, Head, Pending, Tabs } from '../ui/parts';
import { Status } from '../ui/status';
import { Table, type Column } from '../ui/table';
import { showToken } from './newtoken';

export function Settings() {
  const tab = route.value.query.tab ?? 'members';
  const tabs = [{ id: 'members', title: 'Nodes' }, ...(may('admin') ? [{ id: 'tokens', title: 'Tokens' }] : []), { id: 'about', title: 'Preferences' }];
  const status = useSeldom('GetClusterStatus', 30);
  return (
    <>
      <Head title="Settings" cli={tab === 'tokens' ? cli('token list') : cli('cluster status')} json={status.data} />
      <div class="filters"><Tabs label="Settings section" tabs={tabs} value={tab} onPick={(t) => setQuery({ tab: t })} /></div>
      {tab === 'members' && (status.data ? <Members c={status.data} /> : <Pending error={status.error} />)}
      {tab === 'tokens' && <Tokens />}
      {tab === 'about' && <About c={status.data} />}
    </>
  );
}

const members = (leader: string): Column<NodeInfo>[] => [
  { title: 'Node', class: 'main', cell: (n) => <>{n.name}<small class="muted">{n.http}</small></> },
  { title: 'State', cell: (n) => (n.error ? <span title={n.error}><Status value="lost" label="not responding" /></span> : <Status value="active" label={n.name === leader ? 'leader' : n.state.toLowerCase()} />) },
  { title: 'Applied log entries', from: 'medium', right: true, cell: (n) => (n.error ? '–' : `${count(n.applied)}/${count(n.commit)}`) },
  { title: 'State hash', from: 'wide', cell: (n) => <code class="muted">{n.stateHash.slice(0, 12) || '–'}</code> },
  { title: 'Uptime', from: 'medium', right: true, cell: (n) => (n.error ? '–' : duration(num(n.uptimeSeconds) * 1000)) },
  { title: 'Disk free', from: 'wide', right: true, cell: (n) => (n.diskFails ? <Status value="FAILED" label="write error" /> : num(n.diskSize) ? `${bytes(n.diskFree)} of ${bytes(n.diskSize)}` : '–') },
  { title: 'Version', from: 'wide', class: 'cut', cell: (n) => <span class="muted">{n.version}</span> },
  {
    title: 'Actions', right: true, cell: (n) => may('operate') && (n.name === leader
      ? <button type="button" onClick={handOver}>Transfer…</button>
      : <button type="button" onClick={() => remove(n)}>Remove…</button>),
  },
];

function handOver(): void {
  ask({
    title: 'Transfer leadership?', act: 'Transfer', text: 'The most up-to-date follower becomes the leader. Requests are delayed by some milliseconds.',
    run: async () => { await call('TransferLeadership'); return 'Leadership transferred.'; },
  });
}

function remove(n: NodeInfo): void {
  ask({
    title: `Remove ${n.name} from the cluster?`, act: 'Remove', danger: true,
    text: 'The node loses its vote permanently, and can join again only with an empty data directory. Do not remove a node that you only want to restart.',
    fields: [{ name: 'name', label: `Type ${n.name} to confirm`, required: true }],
    run: async (v) => {
      if (v.name !== n.name) throw new Error(`This is not the name of the node. Type ${n.name}.`);
      await call('RemoveNode', { name: n.name });
      return `${n.name} removed.`;
    },
  });
}

const unseen = {
  gossip: '', commit: '0', applied: '0', stateHash: '', grpc: '', peer: '', level: 0, insecure: false,
  certificateEndsMs: '0', diskFree: '0', diskSize: '0', diskFails: false, healthy: false, health: '',
};

/**
 * The list of nodes. Their number and state are as current as the overview. The other columns come from the latest
 * cluster status.
 */
function Members({ c }: { c: GetClusterStatusResponse }) {
  const there = useLive('GetOverview', {}).data?.nodes.filter((n) => n.state) ?? [];
  const rows = there.length ? there.map((n) => ({ ...unseen, ...c.nodes.find((x) => x.name === n.name), ...n })) : c.nodes;
  return <Card class="flush"><Table label="Nodes" columns={members(standing.value?.leader || c.leader)} rows={rows} id={(n) => n.name} /></Card>;
}

const tokens: Column<TokenInfo>[] = [
  { title: 'Token', class: 'main', cell: (t) => <>{t.name || 'unnamed'}<small class="muted"><code>{shortId(t.id)}</code></small></> },
  { title: 'Role', cell: (t) => <span class="tag">{t.role}</span> },
  { title: 'State', from: 'medium', cell: (t) => <Status value={t.state === 'holds' ? 'active' : 'CANCELLED'} label={t.state === 'holds' ? 'valid' : t.state} /> },
  { title: 'Created', from: 'wide', cell: (t) => `${stamp(num(t.madeMs)).slice(0, 10)}${t.madeByName ? ` by ${t.madeByName}` : ''}` },
  { title: 'Expires', from: 'medium', cell: (t) => (num(t.expiresMs) ? stamp(num(t.expiresMs)).slice(0, 10) : 'never') },
  {
    title: 'Actions', right: true, cell: (t) => t.state === 'holds' && <button type="button" onClick={() => ask({
      title: `Revoke ${t.name || 'this token'}?`, act: 'Revoke', danger: true, text: 'Programs that use this token are disconnected, and their requests are refused.',
      fields: [{ name: 'reason', label: 'Reason' }], run: async (v) => { await call('RevokeToken', { token: t.id, reason: v.reason }); },
    })}>Revoke…</button>,
  },
];

function Tokens() {
  const { data, error } = useLive('ListTokens', {});
  const make = (): void => ask({
    title: 'Create a token', act: 'Create',
    fields: [
      { name: 'name', label: 'Name', hint: 'Identifies the token in this list and in the audit log' },
      { name: 'role', label: 'Role', options: ['sdk', 'worker', 'client', 'read', 'operate', 'admin'], value: 'sdk', hint: 'sdk: for workers and for programs that start runs. read: for viewing only.' },
      { name: 'days', label: 'Expires after (days)', hint: 'Leave empty for the default of the cluster' },
    ],
    run: async (v) => {
      const made = await call('CreateToken', { name: v.name, role: v.role, ttlSeconds: String(Math.round(num(v.days) * 86400)) });
      showToken(made.token);
    },
  });
  return (
    <>
      <div class="row"><button type="button" class="primary" onClick={make}><Icon name="plus" size={14} /> Create a token</button></div>
      {!data ? <Pending error={error} /> : data.tokens.length === 0 ? <Empty icon="settings" title="No tokens" /> : (
        <Card class="flush"><Table label="Tokens" columns={tokens} rows={data.tokens.slice(0, 500)} id={(t) => t.id} /></Card>
      )}
    </>
  );
}

const themes: [Theme, string][] = [['system', 'System'], ['light', 'Light'], ['dark', 'Dark']];

function About({ c }: { c?: GetClusterStatusResponse }) {
  const s = session.value;
  return (
    <div class="grid two">
      <Card title="Appearance">
        <div><Tabs label="Theme" value={theme.value} onPick={(t) => { theme.value = t as Theme; }} tabs={themes.map(([id, title]) => ({ id, title }))} /></div>
        <label class="check"><input type="checkbox" checked={singleKeys.value} onChange={() => { singleKeys.value = !singleKeys.value; }} /> Use single-key shortcuts. Press <kbd>?</kbd> to list them.</label>
      </Card>
      <Card title="Session">
        <Facts rows={[['Token', s?.name], ['Role', s?.role], ['Tenant', s?.tenantName || s?.tenant], ['Node', s?.node], ['Cluster', <code>{s?.cluster}</code>], ['Version', s?.version], ['Cluster level', c?.level]]} />
        <div class="row">
          <button type="button" onClick={() => void logout()}><Icon name="power" size={14} /> Log out</button>
          <a href="licenses.txt">Third-party licenses</a>
        </div>
      </Card>
    </div>
  );
}
