import type { Log } from './base/log.js';
import type { Definition } from './definition.js';
import { NonRetryableError, reasonOf } from './errors.js';
import { type FolderOptions, type FolderPolicy, readFolder, withFolders } from './folder.js';
import { type ResourceAmount, type ResourcePolicy, readResource, withResources } from './resource.js';
import { currentScope, outsideOfScopes } from './scope.js';
import { countResources, mayDeclareFolder } from './state/guesses/source-text.js';
import { construct, Stateful } from './stateful.js';

// A worker must register a class's folder and resource before it has an instance, but JavaScript shows a field only by running
// the constructor. So a trial runs the constructor once without a key, and stops it at the last of these fields. Only classes
// whose source text seems to have such a field get a trial, because the constructors of other classes can have side effects.

/** Declarations has the fields of a class that a worker registers. */
export interface Declarations {
  readonly folder: FolderPolicy | undefined;
  readonly resource: ResourcePolicy | undefined;
}

/** A made-up path could lead a field's initializer to write into the worker's directory. */
const noPlace = {
  get path(): string {
    throw new Error('a Folder has no path without a key');
  },
  isNew: false,
};

/**
 * findDeclarations returns the folder and the resource of a class. It throws a TypeError if one of them is wrong.
 * resourceNames has the names in the worker's option `resources`.
 */
export function findDeclarations(
  definition: Definition,
  log: Pick<Log, 'warn'>,
  resourceNames: readonly string[] = [],
): Declarations {
  const { type, title } = definition;
  const expectsFolder = mayDeclareFolder(type);
  const expectedResources = countResources(type, resourceNames);
  if (!expectsFolder && expectedResources === 0) return { folder: undefined, resource: undefined };

  const folders: FolderOptions[] = [];
  /** The resources that aren't in a field yet. */
  const unnamed = new Map<unknown, ResourceAmount>();
  /** By the field's name, so that a subclass replaces the resource of its base class. */
  const resources = new Map<string, ResourceAmount>();
  let missingResources = expectedResources;
  const lacksFolder = () => expectsFolder && folders.length === 0;
  const stopIfComplete = () => {
    if (lacksFolder() || missingResources > 0) return;
    throw new Error('the worker has read the fields that it registers, and needs no instance yet');
  };
  const onFolder = (options: FolderOptions) => {
    folders.push(options);
    stopIfComplete();
    return noPlace;
  };
  const onField = (name: string | symbol, value: unknown) => {
    if (!unnamed.has(value)) return;
    resources.set(String(name), unnamed.get(value) as ResourceAmount);
    unnamed.delete(value);
    missingResources--;
    stopIfComplete();
  };
  const wrap = expectedResources > 0 ? (instance: Stateful) => watchFields(definition, instance, onField) : undefined;
  const binding = { key: '', fence: 0, task: undefined, dropText() {}, wrap };
  const onResource = (resource: unknown, amount: ResourceAmount) => void unnamed.set(resource, amount);

  try {
    // A fake cluster can begin a trial during a method.
    outsideOfScopes(() => withResources(onResource, () => withFolders(onFolder, () => construct(type, binding))));
  } catch (error) {
    const missing = [lacksFolder() && 'a Folder', missingResources > 0 && 'a Resource'].filter(Boolean).join(' or ');
    const advice = `if the class has ${missing}, make it the first field`;
    if (missing) log.warn(`the constructor of ${title} fails without a key; ${advice}: ${reasonOf(error)}`);
  }
  if (wrap && unnamed.size > 0) {
    throw new TypeError(
      `the Resource of ${title} has no name: put it into a public field, as in \`gpu = new Resource(14)\``,
    );
  }
  return {
    folder: folders.length > 0 ? readFolder(definition, folders[0] as FolderOptions) : undefined,
    resource: readResource(definition, resources),
  };
}

/**
 * watchFields returns the `this` of a trial, which reports each new public field. Only that shows a field's name before the
 * next initializer runs.
 *
 * The function of a Resource keeps this object, and would compute the amounts of all keys from the trial's empty key. So
 * the object refuses all reads during a load.
 */
function watchFields(
  definition: Definition,
  instance: Stateful,
  onField: (name: string | symbol, value: unknown) => void,
): Stateful {
  return new Proxy(instance, {
    defineProperty(target, name, descriptor) {
      onField(name, descriptor.value);
      return Reflect.defineProperty(target, name, descriptor);
    },
    get(target, name, proxy) {
      if (currentScope()?.definition === definition) {
        throw new NonRetryableError(
          `the function of a Resource can't use this.${String(name)}, because it runs before the instance exists: ` +
            'use its parameter, as in `new Resource((key) => sizes[key])`',
        );
      }
      // The private field of Stateful is in the target, and the private fields of its subclasses are in the proxy.
      return Reflect.get(target, name, name in Stateful.prototype ? target : proxy);
    },
  });
}
