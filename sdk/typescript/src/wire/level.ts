import type { Log } from '../base/log.js';
import { pause } from '../base/waiting.js';
import { RpcError } from './connection.js';
import type { Nodes } from './nodes.js';

// This file checks that the cluster has the level that the library needs. The rest of the library relies on it.

const neededLevel = 11;
const pauseMs = 1000;

function describeOldCluster(found: string): string {
  return `this library needs a cluster at level ${neededLevel} or higher, so upgrade the nodes first: ${found}`;
}

export function describeOldNode(detail: string): string {
  return describeOldCluster(`a node supports only a lower level (${detail})`);
}

/** waitForLevel waits while new nodes have a lower level, as after an upgrade or a restore. It throws for an old node. */
export async function waitForLevel(nodes: Pick<Nodes, 'call'>, log: Pick<Log, 'warn'>): Promise<void> {
  for (let tries = 0; ; tries++) {
    try {
      await nodes.call('RequireLevel', { level: neededLevel }, { patienceMs: Number.POSITIVE_INFINITY });
      return;
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
      if (error.code === 'UNIMPLEMENTED') throw new RpcError(error.code, describeOldNode(error.detail));
      if (error.code !== 'FAILED_PRECONDITION') throw error;
      if (tries === 0) log.warn(`the worker waits, because ${describeOldCluster(error.detail)}`);
    }
    await pause(pauseMs);
  }
}
