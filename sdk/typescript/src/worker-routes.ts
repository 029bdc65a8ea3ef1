import { setTimeout as sleep } from 'node:timers/promises';
import { type Api, ClusterError } from './api.js';
import type { FencedKey } from './instances.js';

const maxKeysPerRequest = 1000;
const timeoutMs = 5000;

export interface Drain {
  drained: boolean;
  stickyKeys?: number;
  unsavedKeys?: number;
}

/** findStaleKeys returns the given keys that aren't bound to the worker with their fence any more. */
export async function findStaleKeys(
  api: Api,
  workerId: string,
  space: string,
  keys: readonly FencedKey[],
): Promise<FencedKey[]> {
  const stale: FencedKey[] = [];
  for (let i = 0; i < keys.length; i += maxKeysPerRequest) {
    const batch = keys.slice(i, i + maxKeysPerRequest).map(({ key, fence }) => ({ space, key, fence: String(fence) }));
    const path = `/api/v1/workers/${workerId}/stale-keys`;
    const answer = await api.json<{ keys: typeof batch }>({ path, body: { keys: batch }, timeoutMs });
    stale.push(...answer.keys.map(({ key, fence }) => ({ key, fence: Number(fence) })));
  }
  return stale;
}

/**
 * handOver drains a worker, so that free runs save its keys. It returns when the worker is drained or the time is over,
 * with the cluster's latest answer, and with the error of the latest request if that request has failed.
 */
export async function handOver(
  api: Api,
  workerId: string,
  seconds: number,
): Promise<{ drain?: Drain; error?: unknown }> {
  const end = Date.now() + seconds * 1000;
  const request = { path: `/api/v1/workers/${workerId}/hand-over`, body: { deadline: `${seconds}s` }, timeoutMs };
  let latest: { drain?: Drain } = {};
  for (;;) {
    const isLastRequest = Date.now() >= end;
    try {
      latest = { drain: await api.json<Drain>(request) };
      if (latest.drain?.drained || isLastRequest) return latest;
    } catch (error) {
      if (Date.now() >= end || !(error instanceof ClusterError && error.isTemporary)) return { ...latest, error };
    }
    await sleep(100);
  }
}
