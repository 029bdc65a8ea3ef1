import type { Definition, Method } from '../definition.js';
import { freeTimeoutSeconds } from '../instances/leftovers.js';
import type { Declarations } from '../trial.js';
import { encodeRequest, type Request } from '../wire/connection.js';
import type { CreateTaskOpts, ResourceOptions, WorkerClass } from '../wire/generated.js';
import type { Registration } from '../wire/link.js';
import type { Init } from '../wire/protobuf.js';

// This file maps a class to workflows and a worker's label. The libraries of all languages use the same names and JSON.
// The space of a class's keys is its name with the namespace.

const groupRoundRobin = 3;
const storedSuffix = ':stored';

/** workflowName returns the name for a method, or without one the name of the free workflow. */
export function workflowName(space: string, method: Method | undefined): string {
  return method ? `${space}.${method.name.toLowerCase()}` : `${space}-free`;
}

/** actionsOf returns the workflow's action first. A stored method also serves calls from before its class was stored. */
export function actionsOf(space: string, { stateType }: Definition, method: Method | undefined): string[] {
  const action = `${workflowName(space, method)}:${taskName(method)}`;
  return method && stateType ? [action + storedSuffix, action] : [action];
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

/** workerClassOf returns the options of a class that a worker declares, or undefined if all have their defaults. */
export function workerClassOf(
  space: string,
  definition: Definition,
  { folder: policy, loadMethod }: Pick<Declarations, 'folder' | 'loadMethod'>,
  resource?: ResourceOptions,
): Partial<WorkerClass> | undefined {
  if (!policy && !resource && !loadMethod && !hasWorkerOptions(definition)) return undefined;
  const { version, neverEvicts, keepsUntilIdle, methods, stateType, keepSeconds = 0 } = definition;
  const folder = policy && { folder: { ...policy, keepMs: keepSeconds * 1000 } };
  const ports = loadMethod && { ports: { keepMs: keepSeconds * 1000 } };
  const namesWith = (option: 'shared' | 'atMostOnce') =>
    methods
      .filter((method) => method[option])
      .map(taskName)
      .sort();
  const [sharedMethods, atMostOnceMethods] = [namesWith('shared'), namesWith('atMostOnce')];
  return {
    space,
    version,
    neverEvicts,
    keepsUntilIdle,
    sharedMethods,
    atMostOnceMethods,
    ...folder,
    ...ports,
    ...(stateType && { stored: { keepMs: keepSeconds * 1000 } }),
    ...(resource && { resource }),
  };
}

function hasWorkerOptions({ version, neverEvicts, keepsUntilIdle, methods, stateType }: Definition): boolean {
  const hasMethods = methods.some(({ shared, atMostOnce }) => shared || atMostOnce);
  return version > 0 || neverEvicts || keepsUntilIdle || hasMethods || !!stateType;
}

/** registrationOf returns the request that registers the workflow of a method, or without one the free workflow. */
export function registrationOf(space: string, definition: Definition, method: Method | undefined): Registration {
  const workflow = workflowOf(space, definition, method);
  const options = {
    stored: !!(method && definition.stateType),
    unrecorded: !definition.isRecorded,
    shared: !!method?.shared,
    timerOnly: !!method?.timerOnly,
  };
  return ['PutClassWorkflow', { workflow: encodeRequest('PutWorkflow', workflow), options }];
}

function workflowOf(space: string, definition: Definition, method: Method | undefined): Request<'PutWorkflow'> {
  const options: Init<CreateTaskOpts> = method
    ? {
        retries: method.retries,
        timeout: `${method.timeoutSeconds}s`,
        ...(method.atMostOnce && { maxReassignmentsAllowed: 0 }),
        ...(method.backoffSeconds && { backoffFactor: 2, backoffMaxSeconds: method.backoffSeconds }),
        ...(method.startTimeoutSeconds && { scheduleTimeout: `${method.startTimeoutSeconds}s` }),
      }
    : {
        retries: 1_000_000_000, // without end, because a key that leaves after a failed save loses its changes
        backoffFactor: 1.5,
        backoffMaxSeconds: 15,
        timeout: `${freeTimeoutSeconds}s`,
        scheduleTimeout: '86400s',
      };
  const oneAtATime = {
    name: `limpet.key.${space}`,
    isTenantScoped: true,
    expression: 'input.key',
    maxRuns: 1,
    limitStrategy: groupRoundRobin,
  };
  return {
    name: workflowName(space, method),
    tasks: [{ readableId: taskName(method), action: actionsOf(space, definition, method)[0], ...options }],
    concurrencyArr: method ? [oneAtATime] : [],
  };
}
