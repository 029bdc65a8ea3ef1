import { createLog } from './base/log.js';
import { stackOf } from './base/stack.js';
import { defineLoadMethod } from './declare.js';
import type { Definition, Method } from './definition.js';
import { NonRetryableError, reasonOf } from './errors.js';
import { findFields } from './fixed-field.js';
import { type FolderFindings, type FolderOptions, readFolder, withFolders } from './folder.js';
import { Port } from './port.js';
import {
  isComputingAmount,
  type ResourceAmount,
  type ResourcePolicy,
  readResource,
  withResources,
} from './resource.js';
import { currentOrigin, outsideOfScopes, withOrigin } from './scope.js';
import { type Binding, construct, Stateful } from './stateful.js';

// A worker must register a class's folder, ports and resource before it has an instance, but JavaScript shows a field only by
// running the constructor. So a trial runs the constructor of each class once, without a key and without hooks. If it throws,
// the fields before the error count, and each load checks that it finds no others.

/** Declarations has the fields of a class that a worker registers. */
export interface Declarations extends FolderFindings {
  readonly resource: ResourcePolicy | undefined;
  /** Undefined unless the class has ports. */
  readonly loadMethod: Method | undefined;
  /** The error that has ended the trial, if any. */
  readonly trialError: string | undefined;
}

const origin = 'a constructor that the worker has run without a key';

/**
 * surviveTrialError logs an uncaught error of a trial's promise or timer, as in `ready = this.connect()`, if the error would
 * end the process. A worker that has started has a listener of its own. Other errors keep their effect.
 */
function surviveTrialError(): void {
  if (currentOrigin() !== origin || process.listenerCount('uncaughtException') > 0) return;
  process.once('uncaughtException', (error) =>
    createLog().error(`nobody has handled an error of ${origin}: ${reasonOf(error)}\n${stackOf(error)}`.trimEnd()),
  );
}

/** findDeclarations returns the folder, the ports and the resource of a class. It throws a TypeError if they are wrong. */
export function findDeclarations(definition: Definition): Declarations {
  const { type, title, methods } = definition;
  const folders = new Map<unknown, FolderOptions>();
  const amounts = new Map<unknown, ResourceAmount>();
  /** The earlier values of the fields that a subclass has declared again. */
  const replaced = new Set<unknown>();
  let fields: object = {};
  let trialError: string | undefined;
  let isConstructing = true;
  // A made-up key or path could lead a field's initializer to read or delete the wrong files.
  const refuse = (member: string): never => {
    if (isConstructing) throw new Error(`this constructor has no ${member}`);
    throw new Error(
      `a listener, timer or promise of ${title}'s constructor needs the ${member} of the instance that the worker has ` +
        'built without a key: start this work in the hook, as in `load() { bus.on(name, listener); }`',
    );
  };
  const noPlace = {
    get path(): string {
      return refuse('folder');
    },
    get isNew(): boolean {
      return refuse('folder');
    },
  };
  const binding: Binding = {
    get key() {
      return refuse('key');
    },
    get fence() {
      return refuse('fence');
    },
    task: undefined,
    dropText() {},
    wrap(instance) {
      fields = instance;
      return watchFields(definition, instance, refuse, (value) => replaced.add(value));
    },
  };
  const onFolder = (folder: unknown, options: FolderOptions) => {
    folders.set(folder, options);
    return noPlace;
  };
  const onResource = (resource: unknown, amount: ResourceAmount) => void amounts.set(resource, amount);
  const run = () => withResources(onResource, () => withFolders(onFolder, () => construct(type, binding)));
  process.off('uncaughtExceptionMonitor', surviveTrialError).on('uncaughtExceptionMonitor', surviveTrialError);
  try {
    // A fake cluster can begin a trial during a method.
    outsideOfScopes(() => withOrigin(origin, run));
  } catch (error) {
    trialError = reasonOf(error);
  }
  isConstructing = false;

  const names = new Map(findFields(fields, Object).map(([name, value]) => [value as unknown, name]));
  const isInUse = ([object]: [unknown, unknown]) => names.has(object) || !replaced.has(object);
  const resources = [...amounts].filter(isInUse).map(([resource, amount]): [string, ResourceAmount] => {
    const name = names.get(resource);
    if (name !== undefined) return [name, amount];
    throw new TypeError(
      `the Resource of ${title} has no name: put it into a public field, as in \`gpu = new Resource(14)\``,
    );
  });
  const hasPorts = findFields(fields, Port).length > 0;
  if (methods.length === 0 && !hasPorts) {
    const advice = trialError ? `. Put a Port first, because the constructor fails without a key (${trialError})` : '';
    throw new TypeError(`${title} has no method to call; hooks and fields with arrow functions don't count${advice}`);
  }
  return {
    folder: readFolder(definition, [...new Map([...folders].filter(isInUse)).values()]),
    folderCount: folders.size,
    resource: readResource(definition, new Map(resources)),
    loadMethod: hasPorts ? defineLoadMethod(definition) : undefined,
    trialError,
  };
}

/**
 * watchFields returns the `this` of a trial, which reports the old value of each public field that gets a new one.
 *
 * The function of a Resource keeps this object, and would compute the amounts of all keys from the trial's fields. So the
 * object refuses all reads while that function runs.
 */
function watchFields(
  definition: Definition,
  instance: Stateful,
  refuse: (member: string) => never,
  onReplace: (value: unknown) => void,
): Stateful {
  return new Proxy(instance, {
    defineProperty(target, name, descriptor) {
      onReplace(Object.getOwnPropertyDescriptor(target, name)?.value);
      return Reflect.defineProperty(target, name, descriptor);
    },
    get(target, name, proxy) {
      if (isComputingAmount(definition)) {
        throw new NonRetryableError(
          `the function of a Resource can't use this.${String(name)}, because it runs before the instance exists: ` +
            'use its parameter, as in `new Resource((key) => sizes[key])`',
        );
      }
      if (name === 'state' && definition.stateType) refuse('state');
      // The private field of Stateful is in the target, and the private fields of its subclasses are in the proxy.
      return Reflect.get(target, name, name in Stateful.prototype ? target : proxy);
    },
  });
}
