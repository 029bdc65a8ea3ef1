// The page of a key. It also works for a key that has left memory or was never used, and for keys of workflows that aren't classes.
import { useEffect, useState } from 'preact/hooks';
import { call, may } from '../lib/api';
import { afterLoss, splitKey } from '../lib/calls';
import { cli } from '../lib/cli';
import { count, duration, num, stamp } from '../lib/format';
import { useSeldom } from '../lib/live';
import { href } from '../lib/route';
import type { DescribeKeyResponse, GetStickyKeyResponse, KeyDeparture, KeyFolderInfo, StickyKeyInfo } from '../lib/types';
import { ask } from '../ui/dialog';
import { DiskId, diskSpaceFact, DiskWorkers } from '../ui/disk';
import { KeyHolder, Traffic } from '../ui/key';
import { Ago, Card, Command, Empty, Facts, Head, Lasting, Pending } from '../ui/parts';
import { amount, ResourceWait } from '../ui/resource';
import { Status } from '../ui/status';
import { sentence, Why } from '../ui/why';
import { WorkerName } from '../ui/worker';
import { CallForm } from './callform';
import { KeyEvents } from './keyevents';
import { KeyPorts } from './keyports';
import { FinishedRuns, KeyRuns } from './keyruns';
import { StoredList } from './keylist';
import { NearLimit, StoredState, Timers } from './keystate';
import { Logs } from './logs';

/** Polls DescribeKey, because a state can exceed the size of a live update. A large state is requested less often. */
function useKey(name: string) {
  const [seconds, setSeconds] = useState(2);
  const feed = useSeldom('DescribeKey', seconds, splitKey(name).every(Boolean) ? { name, withCallSummaries: true } : null);
  const isLarge = num(feed.data?.stored?.bytes) > 100_000;
  useEffect(() => setSeconds(isLarge ? 10 : 2), [isLarge]);
  return feed;
}

export function Key({ name }: { name: string }) {
  const { data, error, at } = useKey(name);
  // The other calls need the exact name, such as chat/17 for Chat/17.
  const exactName = data?.exactName;
  useEffect(() => { if (exactName) location.replace(href(['keys', exactName])); }, [exactName]);
  const [space, key] = splitKey(name);
  const title = <bdi class="key">{name}</bdi>;
  if (!space || !key) return <><Head title={title} /><Empty icon="key" title="This is not the name of a key">Write the class, a slash and the key, such as <code>chat/17</code>. <a href={href(['classes'])}>Show all classes</a></Empty></>;
  if (!data || exactName) return <><Head title={title} cli={cli('key get', [name])} /><Pending error={error} /></>;
  const { inUse, left, stored, methods, hasPorts } = data;
  const k = inUse?.key;
  const hasData = Boolean(stored || data.hidesStored);
  const isClass = methods.length > 0 || hasPorts || hasData;
  const use = hasPorts ? 'call or request' : 'call';
  const isUnknown = !isClass && !k && !left;
  return (
    <>
      <Head title={<>{title} {!isUnknown && <KeyStatus k={k} isClass={isClass} />}</>} cli={cli('key get', [name])} json={data} sub={<>
        {isClass && <span>class <a href={href(['classes', space])}>{space}</a></span>}
        <a href={href(['runs'], { key: name })}>All {isClass ? 'calls' : 'runs'} of this key</a>
        {!isUnknown && <a href={href(['keys', name])} onClick={showLog}>Log</a>}
      </>}>
        {inUse && k?.worker && !k.closingReason && may('operate') && <button type="button" onClick={() => release(name, inUse, data)}>Release…</button>}
        {hasData && may('operate') && <button type="button" onClick={() => remove(name, data.folder)}>Delete…</button>}
      </Head>
      {error && <Pending error={error} />}
      {data.nearLimits.map((limit) => <NearLimit key={limit.limit} use={limit} />)}
      <div class={isClass ? 'split key-page' : 'stack'}>
        <Card class="whereabouts">
          {isUnknown ? <Empty icon="search" title={`No class is named ${space}`}>No worker holds this key either. Check the spelling, or start the worker of the class. <a href={href(['classes'])}>Show all classes</a></Empty>
            : inUse && k?.worker ? <Holder k={k} inUse={inUse} isClass={isClass} data={data} at={at} />
              : left ? <Departure left={left} isClass={isClass} />
                : <p>No worker holds this key{k ? ' yet.' : `. ${hasData ? `The next ${use} loads its stored state.` : `A ${use} creates its instance on a worker.`}`}</p>}
          {k?.resource && !k.worker && <p>The key needs {amount(k.resource.amount)} {k.resource.name}: <ResourceWait r={k.resource} />.</p>}
          {data.loadFailedOn.length > 0 && <p>Its load has failed on {data.loadFailedOn.join(', ')}. The next load prefers other workers.</p>}
        </Card>
        {isClass && (
          <div class="stack beside">
            {methods.length > 0 && may('operate') && <CallForm name={name} methods={methods} />}
            {data.folder && <Folder folder={data.folder} name={name} />}
            {(hasData || data.isStoredClass) && <StoredState stored={stored} isHidden={data.hidesStored} />}
            {stored && stored.timers.length > 0 && <Timers timers={stored.timers} />}
            {(hasData || data.isStoredClass) && <KeyEvents data={data} />}
          </div>
        )}
        <div class="stack">
          {(data.ports.length > 0 || data.portsError) && <KeyPorts name={name} ports={data.ports} error={data.portsError} />}
          {inUse && k && inUse.runs.length > 0 && (
            <Card class="flush" title={isClass ? 'Running and waiting calls' : 'Unfinished runs'} note={`${count(k.startedRuns)} started, ${count(k.waitingRuns)} not started`}>
              {inUse.runs.some((r) => r.waitsFor) && <div class="inset"><Why id={name} kind="key" isQuiet /></div>}
              <div class="scrolls"><KeyRuns label="Unfinished runs" runs={inUse.runs} /></div>
            </Card>
          )}
          {stored?.lists.map((l) => <StoredList key={`${name} ${l.name} ${l.generation}`} stored={stored} list={l} />)}
          <FinishedRuns name={name} noun={isClass ? 'calls' : 'runs'} />
          {!isUnknown && <div id="key-log"><Logs stickyKey={name} isClass={isClass} /></div>}
        </div>
      </div>
    </>
  );
}

function showLog(e: Event): void {
  e.preventDefault();
  document.getElementById('key-log')?.scrollIntoView({ block: 'center' });
}

function KeyStatus({ k, isClass }: { k?: StickyKeyInfo | null; isClass: boolean }) {
  if (!k) return <Status value="stopped" label={isClass ? 'not in memory' : 'no worker'} />;
  if (k.state === 'stuck') return <Status value={k.state} />;
  if (k.closingReason) return <Status value={k.state} label={`${isClass ? 'leaving memory' : 'closing'}: ${k.closingReason}`} />;
  if (k.workerLost) return <Status value={k.state === 'idle' ? 'stopped' : 'suspect'} label="worker unavailable" />;
  return <Status value={k.state} label={isClass ? (k.worker ? `in memory, ${k.state}` : 'waiting for a worker') : undefined} />;
}

function Holder({ k, inUse, isClass, data, at }: { k: StickyKeyInfo; inUse: GetStickyKeyResponse; isClass: boolean; data: DescribeKeyResponse; at: number }) {
  const run = isClass ? 'call' : 'run';
  const facts = (
    <Facts rows={[
      [k.workerLost ? 'Last worker' : 'Worker', <KeyHolder k={k} isQuiet={k.state === 'idle'} />],
      [isClass ? 'In memory for' : 'Held for', !k.workerLost && <Ago ms={num(k.sinceMs)} />],
      ['Resource', k.resource && `${amount(k.resource.amount)} ${k.resource.name}`],
      ['Warm', !isClass && !k.workerLost && (k.warm ? 'yes' : 'not until a task has completed on this worker')],
      ['Fence', !isClass && <code>{k.fence}</code>],
      ['Idle for', k.state === 'idle' && <Lasting seconds={k.idleSeconds} at={at} />],
      ['Traffic', k.traffic && <Traffic traffic={k.traffic} at={at} />],
      [isClass ? 'Leaves memory' : 'Leaves its worker', !k.closingReason && !k.workerLost && `after ${duration(k.idleLimitSeconds * 1000)} without ${run}s${data.hasPorts ? ' or traffic' : ''}, at the latest`],
      ['Saved by', !isClass && (inUse.notSaved ? `nothing, because ${inUse.notSaved}` : <a href={href(['workflows', inUse.freeWorkflow])}>{inUse.freeWorkflow}</a>)],
    ]} />
  );
  return <>{facts}{k.workerLost && <p>{afterLoss(k, data, run)}</p>}{k.state === 'stuck' && <StuckKey freeRun={k.freeRun} />}</>;
}

function StuckKey({ freeRun }: { freeRun: string }) {
  return (
    <>
      <p>The key must leave its worker, but <a href={href(['runs', freeRun])}>saving it</a> keeps failing. If the worker stops before a try succeeds, the key’s changes are lost. To give them up now:</p>
      <Command text={`limpet run cancel ${freeRun} --discard-state`} />
    </>
  );
}

function Folder({ folder: { hard, waitMs, disk }, name }: { folder: KeyFolderInfo; name: string }) {
  if (!disk) return null;
  return (
    <Card title="Folder">
      <Facts rows={[
        ['Calls run', hard ? 'only on a worker with this disk (HARD)' : `on a worker with this disk, or on any worker after waiting for ${duration(num(waitMs))} (SOFT)`],
        ['Disk', <DiskId id={disk.id} />],
        ['Disk’s workers', <DiskWorkers disk={disk} />],
        diskSpaceFact(disk),
      ]} />
      {hard && !disk.workerCount && <p class="muted">Start a worker with this disk. If its files are gone for good, <code class="key">{cli('disk forget', [disk.id], { key: name })}</code> accepts an empty folder.</p>}
    </Card>
  );
}

function Departure({ left, isClass }: { left: KeyDeparture; isClass: boolean }) {
  const atMs = num(left.atMs);
  return (
    <Facts rows={[
      [isClass ? 'Left memory' : 'Left its worker', atMs > 0 && <>{stamp(atMs)} <span class="muted">(<Ago ms={atMs} past />)</span></>],
      ['Reason', sentence(left.text) || 'unknown'],
      ['Last worker', <WorkerName id={left.workerName && left.worker} name={left.workerName || left.worker.slice(0, 8)} />],
      ['Saving failed', left.error && <a href={href(['runs', left.freeRun])}>{left.error}</a>],
    ]} />
  );
}

function release(name: string, { freeWorkflow, notSaved }: GetStickyKeyResponse, { methods, isStoredClass, folder, hasPorts }: DescribeKeyResponse): void {
  const text = methods.length || hasPorts
    ? `${notSaved ? `The instance can’t be saved, because ${notSaved}.` : `Running calls ${hasPorts ? 'and open requests finish first, and WebSockets are closed' : 'finish first'}. Then the instance is saved and leaves memory.`} ${isStoredClass ? 'The stored state stays. ' : ''}The next call ${hasPorts ? 'or request ' : ''}loads the key on ${folder ? 'a worker of its disk' : 'any worker'}.`
    : `${notSaved ? `Nothing saves the state of the key, because ${notSaved}.` : `Started runs finish first. Then ${freeWorkflow} saves the state.`} The next run starts cold, on any worker.`;
  ask({
    title: 'Release the key from its worker?', text, act: 'Release', danger: Boolean(notSaved), fields: [{ name: 'reason', label: 'Reason' }],
    run: async ({ reason }) => {
      await call('ReleaseStickyKey', { name, reason });
      return 'Key released.';
    },
  });
}

function remove(name: string, folder?: KeyFolderInfo | null): void {
  const [space, key] = splitKey(name);
  ask({
    title: 'Delete the stored data of the key?', act: 'Delete', danger: true,
    text: <p>The state, the lists and the timers of <b class="key">{name}</b> are deleted. This can’t be undone. {folder && <b>All files in its folder are deleted too. </b>}The instance is closed, and a running call starts again. Finished calls and their log stay in the history.</p>,
    run: async () => ((await call('DeleteStoredKeys', { space, keys: [key] })).deleted.length ? 'Key deleted.' : 'The key had no stored data.'),
  });
}
