import { checkOptions, invalid, type Rule, toMilliseconds } from './base/options.js';
import type { Definition } from './definition.js';
import { NonRetryableError } from './errors.js';
import { describeLateField, findFields, fixField } from './fixed-field.js';
import type { LockedFolder } from './scope.js';
import { type Binding, construct, type Stateful } from './stateful.js';

// A worker must register the options of a folder before it has an instance. It gets them from a trial; see trial.ts.

export type FolderOptions =
  | {
      /** 'SOFT' is for files that can be made again. If no worker of their disk can take the key, it gets a new folder. */
      sticky: 'SOFT';
      /** How long a call waits for a worker of the disk before that, up to '24h'. The default is '40s'. */
      wait?: string | undefined;
    }
  | {
      /** 'HARD' is for files that exist only there. Calls wait for the disk until their `startTimeout`. */
      sticky: 'HARD';
      wait?: undefined;
    };

/** FolderPolicy has the checked options of a class's folder. */
export interface FolderPolicy {
  readonly hard: boolean;
  readonly waitMs: number;
}

/** FolderFindings is the part of a trial's result that a load compares its folders with. */
export interface FolderFindings {
  readonly folder: FolderPolicy | undefined;
  /** The number of Folders that the trial has created, including a base class's Folder that a subclass replaces. */
  readonly folderCount: number;
  readonly trialError: string | undefined;
}

/** The default outlasts a drain, so that a restart of the worker loses nothing. */
const defaultWait = '40s';

const rules = {
  sticky: { allowed: "'SOFT' or 'HARD'", accepts: (value) => value === 'SOFT' || value === 'HARD' },
  wait: {
    allowed: "a duration from 0s to 24h, such as '40s'",
    accepts: (value) => toMilliseconds(value) <= toMilliseconds('24h'),
  },
} satisfies Record<string, Rule>;

type Place = Pick<LockedFolder, 'path' | 'isNew'>;

type FindPlace = (folder: Folder, options: FolderOptions) => Place;

/** Set while the library runs a constructor. It gets each new Folder with its options. */
let findPlace: FindPlace | undefined;

/**
 * Folder is a directory for each key, on the worker's `disk`. Declare it as a field of a Stored class:
 * `folder = new Folder({ sticky: 'SOFT' })`. To read its options, a worker runs the class's constructor once at its start,
 * without a key. So put it before the fields that need the key.
 *
 * The directory has the files that the key's previous instance left there. Otherwise, it is empty, and `isNew` is true. A
 * failed call rolls back `state`, but not files. If the first `load` of a folder fails, the folder is discarded.
 */
export class Folder {
  readonly #place: Place;

  constructor(options: FolderOptions) {
    if (!findPlace) {
      throw new NonRetryableError(
        "a Folder must be a field of a Stored class, as in `folder = new Folder({ sticky: 'SOFT' })`, and can't be static",
      );
    }
    this.#place = findPlace(this, options);
  }

  /** The absolute path of the directory. Only this instance uses it, until its `close` has returned. */
  get path(): string {
    return this.#place.path;
  }

  /** True if the directory was empty and new when this instance got it. It stays true until the next `load`. */
  get isNew(): boolean {
    return this.#place.isNew;
  }
}

function readOptions(where: string, options: FolderOptions): FolderPolicy {
  checkOptions(where, options, rules);
  const { sticky, wait } = options;
  if (sticky === undefined) throw invalid(where, 'sticky', sticky, rules.sticky.allowed);
  if (sticky === 'SOFT') return { hard: false, waitMs: toMilliseconds(wait ?? defaultWait) };
  if (wait === undefined) return { hard: true, waitMs: 0 };
  throw invalid(where, 'wait', wait, "absent with sticky: 'HARD', whose calls wait until their startTimeout");
}

/** withFolders calls a function that runs a constructor, and passes the options of each new Folder to find. */
export function withFolders<T>(find: FindPlace, run: () => T): T {
  findPlace = find;
  try {
    return run();
  } finally {
    findPlace = undefined;
  }
}

/** readFolder checks the options of the folders that a trial has found. It throws a TypeError if they are wrong. */
export function readFolder(
  { title, stateType }: Definition,
  folders: readonly FolderOptions[],
): FolderPolicy | undefined {
  if (folders.length === 0) return undefined;
  if (!stateType) throw new TypeError(`${title} has a Folder, but stores nothing: extend Stored instead of Stateful`);
  if (folders.length > 1) throw new TypeError(`${title} has two folders, but the limit is one: use subdirectories`);
  return readOptions(`the Folder of ${title}`, folders[0] ?? ({} as FolderOptions));
}

/** constructWithFolder is like construct. The place is undefined if the trial has found no folder. */
export function constructWithFolder(
  definition: Definition,
  binding: Binding,
  place: Place | undefined,
  { folder: policy, folderCount, trialError }: FolderFindings,
): Stateful {
  const { title } = definition;
  let [count, isAsRegistered] = [0, true];
  const find: FindPlace = (_, options) => {
    const { hard, waitMs } = readOptions(`the Folder of ${title}`, options ?? {});
    if (!place || !policy || ++count > folderCount) {
      const what = `${policy ? 'the last' : 'the'} Folder of ${title}`;
      const example = `folder = new Folder({ sticky: '${options.sticky}' })`;
      const limit = policy ? '. A class can have only one folder' : '';
      throw new NonRetryableError(describeLateField(what, example, trialError) + limit);
    }
    isAsRegistered = hard === policy.hard && waitMs === policy.waitMs; // a subclass can replace this folder
    return { path: place.path, isNew: place.isNew };
  };
  const instance = withFolders(find, () => construct(definition.type, binding));
  if (!isAsRegistered) throw new NonRetryableError(`the Folder of ${title} must have the same options for all keys`);
  for (const [name, folder] of count > 0 ? findFields(instance, Folder) : []) {
    fixField(instance, name, folder, `the Folder ${title}.${name} can't be replaced: the worker chooses its path`);
  }
  return instance;
}
