import { call } from '../lib/api';
import { go } from '../lib/route';
import { ask, say } from '../ui/dialog';

/** Opens a dialog that asks for a workflow and its input, and starts a run. */
export function startRun(workflow = ''): void {
  call('ListWorkflows').then(({ workflows }) => {
    if (!workflows.length) {
      say('No worker has registered a workflow yet.', true);
      return;
    }
    ask({
      title: 'Start a run', act: 'Start',
      fields: [
        { name: 'workflow', label: 'Workflow', options: workflows.map((w) => w.name), value: workflow, required: true },
        { name: 'input', label: 'Input', value: '{}', lines: 5, hint: 'JSON object' },
        { name: 'desiredWorker', label: 'Worker', hint: 'Optional. The run of a sticky workflow is pinned to this worker. Name or start of the ID.' },
      ],
      run: async (values) => {
        const { id } = await call('TriggerRun', values);
        go(['runs', id]);
      },
    });
  }, (e: Error) => say(e.message, true));
}
