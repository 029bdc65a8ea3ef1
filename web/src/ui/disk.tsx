// The disk on which workers keep the folders of keys.
import type { ComponentChildren } from 'preact';
import { bytes, count, num } from '../lib/format';
import type { DiskInfo } from '../lib/types';
import { Copy } from './copy';
import { Ago } from './parts';
import { Status } from './status';

/** Shows the beginning of a disk's ID, which is enough for the command line. */
export function DiskId({ id }: { id: string }) {
  return <span class="nowrap"><code title={id}>{id.slice(0, 16)}</code><Copy text={id} label="Copy disk ID" /></span>;
}

/** Names the workers of a disk, or shows since when it has none. */
export function DiskWorkers({ disk: { workers, workerCount, lastWorker, lostMs } }: { disk: DiskInfo }) {
  if (!workerCount) return <><Status value="lost" label="none" /> <span class="muted">for <Ago ms={num(lostMs)} />; the last was <bdi class="key">{lastWorker}</bdi></span></>;
  return <><bdi class="key">{workers.join(', ')}</bdi>{workerCount > workers.length && ` and ${count(workerCount - workers.length)} more`}</>;
}

const shortages = { INODES: 'too few inodes', QUOTA: 'quota reached', UNWRITABLE: 'not writable', REPLACED: 'replaced by another disk; restart the worker', BYTES: '', NONE: '' };

/** Returns the row of facts with a disk's free space, and with the reason if the disk is full. The row is empty without a report. */
export function diskSpaceFact(disk: DiskInfo | undefined): [string, ComponentChildren] {
  const space = disk?.space;
  const text = space && (shortages[space.shortage] || (num(space.totalBytes) > 0 && `${bytes(num(space.freeBytes))} of ${bytes(num(space.totalBytes))}`));
  return ['Free space', disk?.status === 'full' ? <><Status value="FAILED" label="full" /> {text}. <span class="muted">New folders avoid this disk.</span></> : text];
}
