// The disk on which workers keep the folders of keys.
import { count, num } from '../lib/format';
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
