import { defineLoadMethod } from './declare.js';
import type { Definition, Method } from './definition.js';
import { NonRetryableError, reasonOf } from './errors.js';
import { findFields } from './fixed-field.js';
import { type FolderOptions, type FolderPolicy, readFolder, withFolders } from './folder.js';
import { Port } from './port.js';
import { type ResourceAmount, type ResourcePolicy, readResource, withResources } from './resource.js';
import { currentScope } from './scope.js';
import { type Binding, construct, Stateful } from './stateful.js';
import { runAsTrial } from './trial-work.js';

// A worker must register a class's folder, ports and resource before it has an instance, but JavaScript shows a field only by
// running the constructor. So a trial runs the constructor of each class once, without a key and without hooks. If it throws,
// the fields before the error count, and each load checks that it finds no others.

/** Declarations has the fields of a class that a worker registers. */
export interface Declarations {
  readonly folder: FolderPolicy | undefined;
  /** The number of Folders that the trial has created, including a base class's Folder that a subclass replaces. */
  readonly folderCount: number;
  readonly resource: ResourcePolicy | undefined;
  /** Undefined unless the class has ports. */
  readonly loadMethod: Method | undefined;
  /** The error that has ended the trial, if any. */
  readonly trialError: string | undefined;
}

/** A made-up key or path could lead a field's initializer to read or delete the wrong files. */
function refuse(member: string): never {
  throw new Error(`this constructor has no ${member}`);
}

const noPlace = {
  get path(): string {
    return refuse('folder');
  },
  get isNew(): boolean {
    return refuse('folder');
  },
};

/** findDeclarations returns the folder, the ports and the resource of a class. It throws a TypeError if they are wrong. */
export function findDeclarations(definition: Definition): Declarations {
  const { type, title, methods } = definition;
  const folders = new Map<unknown, FolderOptions>();
  const amounts = new Map<unknown, ResourceAmount>();
  /** The earlier values of the fields that a subclass has declared again. */
  const replaced = new Set<unknown>();
  let fields: object = {};
  let trialError: string | undefined;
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
      return watchFields(definition, instance, (value) => replaced.add(value));
    },
  };
  const onFolder = (folder: unknown, options: FolderOptions) => {
    folders.set(folder, options);
    return noPlace;
  };
  const onResource = (resource: unknown, amount: ResourceAmount) => void amounts.set(resource, amount);
  try {
    runAsTrial(() => withResources(onResource, () => withFolders(onFolder, () => construct(type, binding))));
  } catch (error) {
    trialError = reasonOf(error);
  }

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
 * object refuses all reads during a load.
 */
function watchFields(definition: Definition, instance: Stateful, onReplace: (value: unknown) => void): Stateful {
  return new Proxy(instance, {
    defineProperty(target, name, descriptor) {
      onReplace(Object.getOwnPropertyDescriptor(target, name)?.value);
      return Reflect.defineProperty(target, name, descriptor);
    },
    get(target, name, proxy) {
      if (currentScope()?.definition === definition) {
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
