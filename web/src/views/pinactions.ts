import { call } from '../lib/api';
import type { PinInfo } from '../lib/types';
import { ask } from '../ui/dialog';

const reason = { name: 'reason', label: 'Reason', required: true, hint: 'Stored in the audit log with the name of your token' };

export function releasePin(p: PinInfo): void {
  ask({
    title: 'Release the run from its worker?', act: 'Release', danger: p.strategy === 'HARD', fields: [reason],
    text: `The next task of this ${p.workflow} run can go to any worker. That worker does not have the state that ${p.workerName || 'the present worker'} keeps for the run.`,
    run: async (v) => { await call('ReleaseRunPin', { runId: p.runId, ...v }); return 'Pin released.'; },
  });
}

export async function movePin(p: PinInfo): Promise<void> {
  const few = 50;
  const found = await call('ListWorkers', { state: 'live', limit: few }).catch(() => ({ workers: [], more: true }));
  const names = found.workers.filter((w) => w.mode === 'active' && w.id !== p.worker).map((w) => w.name);
  // Offer a list of workers only if it is complete and no name occurs twice. Otherwise, the user types a name or an ID.
  const options = found.more || !names.length || new Set(names).size < names.length ? undefined : names.sort();
  ask({
    title: 'Move the run to another worker', act: 'Move',
    fields: [{ name: 'worker', label: 'Worker', required: true, options, hint: options ? undefined : 'Name or start of the ID' }, reason],
    text: 'If the run needs state from its present worker, copy it first. The remaining tasks run on the new worker.',
    run: async (v) => { await call('MoveRunPin', { runId: p.runId, ...v }); return `Run moved to ${v.worker}.`; },
  });
}
