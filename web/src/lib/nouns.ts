// The dashboard says "call" instead of "run" and "task" if a tenant has only classes.
import { onlyClasses } from './api';

const ofWorkflows = { run: 'run', Run: 'Run', task: 'task', Task: 'Task', Workflow: 'Workflow' };
const ofClasses: typeof ofWorkflows = { run: 'call', Run: 'Call', task: 'call', Task: 'Call', Workflow: 'Method' };

/** Returns the nouns for the tenant's work. All of them form their plural with an s. */
export const nouns = (): typeof ofWorkflows => (onlyClasses.value ? ofClasses : ofWorkflows);
