import type { Definition, Method } from './definition.js';
import { freeRetries } from './instances.js';
import type { Request } from './wire/connection.js';
import type { CreateTaskOpts } from './wire/generated.js';
import type { Init } from './wire/protobuf.js';

// This file maps a class to workflows and a worker's label. The libraries of all languages use the same names and JSON.
// The space of a class's keys is its name with the namespace.

const groupRoundRobin = 3;

/** workflowName returns the name for a method, or without one the name of the free workflow. */
export function workflowName(space: string, method: Method | undefined): string {
  return method ? `${space}.${method.name.toLowerCase()}` : `${space}-free`;
}

export function actionName(space: string, method: Method | undefined): string {
  return `${workflowName(space, method)}:${taskName(method)}`;
}

function taskName(method: Method | undefined): string {
  return method?.name.toLowerCase() ?? 'free';
}

/** labelOf returns the name and the value of the label that offers a worker's room for the keys of a class. */
export function labelOf(space: string, { maxKeys, idleSeconds, ageSeconds }: Definition): [string, string] {
  const options = [
    maxKeys && `max=${maxKeys}`,
    idleSeconds && `idle=${idleSeconds}s`,
    ageSeconds && `age=${ageSeconds}s`,
    `free=${space}-free`,
    'state=memory', // otherwise an agent would stop the program without free runs
  ];
  return [`limpet.key.${space}`, options.filter(Boolean).join(' ')];
}

export function workflowOf(space: string, method: Method | undefined): Request<'PutWorkflow'> {
  const options: Init<CreateTaskOpts> = method
    ? { retries: method.retries, timeout: `${method.timeoutSeconds}s` }
    : // The factor 1 puts one second between attempts.
      { retries: freeRetries, backoffFactor: 1, timeout: '600s', scheduleTimeout: '86400s' };
  const oneAtATime = {
    name: `limpet.key.${space}`,
    isTenantScoped: true,
    expression: 'input.key',
    maxRuns: 1,
    limitStrategy: groupRoundRobin,
  };
  return {
    name: workflowName(space, method),
    tasks: [{ readableId: taskName(method), action: actionName(space, method), ...options }],
    concurrencyArr: method ? [oneAtATime] : [],
  };
}
