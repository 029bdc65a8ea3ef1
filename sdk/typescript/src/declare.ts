import {
  aBoolean,
  aDuration,
  aDurationUpTo,
  anObject,
  aWholeNumber,
  checkOptions,
  invalid,
  isObject,
  maxStoredDays,
  oneOf,
  type Rule,
  toSeconds,
} from './base/options.js';
import { aSchema, type Schema } from './base/schema.js';
import type { Definition, Method } from './definition.js';
import { StateType } from './state/state-type.js';
import { Stateful } from './stateful.js';
import { type StateOf, Stored } from './stored.js';
import type { ItemOf, ListName } from './stored-list.js';

export interface MethodOptions<Argument = unknown> {
  /** How often a failed call is tried again. The default is 0. */
  retries?: number;
  /** The time limit of an attempt, including `load`. The default is '60s'. */
  timeout?: string;
  /** Makes the pause between attempts double from 2 seconds up to this time. It needs `retries`. */
  backoff?: string;
  /** How long each attempt waits for its start. The default is '5m'. */
  startTimeout?: string;
  /** Saves the instance before the call is answered, so that the call takes effect once even if a worker is killed. */
  save?: boolean;
  /**
   * Runs the method at once, beside the other calls of its key. It can use the instance's memory. In a stored class, it
   * sees the committed state, and can't change it. If it goes on for 2 s after its signal has aborted, it is abandoned.
   */
  shared?: boolean;
  /** If the worker is lost, the call fails with the code 'limpet.worker_lost', and doesn't run again. */
  atMostOnce?: boolean;
  /** Only the timers of its key can call the method, and the cluster refuses all callers. It needs a stored class. */
  timerOnly?: boolean;
  /** Checks the argument. Without a schema, the method receives any JSON from a program, and no argument from a ticket. */
  input?: Schema<Argument>;
}

/** MethodName is the union of the methods of T that callers can call. */
export type MethodName<T> = {
  [K in keyof T]-?: K extends keyof Stateful | `_${string}`
    ? never
    : T[K] extends (...args: never[]) => unknown
      ? K extends keyof Stored<object>
        ? T extends Stored<object>
          ? never
          : K
        : K
      : never;
}[keyof T];

export interface ClassOptions<T> {
  /** The name for callers, and the space of the keys. The default is the name of the class in lower case. */
  name?: string;
  /** The number of instances that a worker has room for. By default, there is no limit. */
  maxKeys?: number;
  /** The time without a call, after which a key is saved and freed. The default is '15m'. */
  idle?: string;
  /** The time after which even a busy key is saved and freed. By default, there is no limit. */
  age?: string;
  /** With false, a full worker keeps its keys until their idle time, and new keys wait. */
  evict?: boolean;
  /**
   * With 'keep_until_idle', a stopping worker serves its keys until they are idle, or its `drainTimeout` ends. The default
   * is 'hand_over'.
   */
  onStop?: 'hand_over' | 'keep_until_idle';
  /** While a worker with a higher version is live and not draining, no key goes to this worker. The default is 0. */
  version?: number;
  /**
   * A class with the hook `save` must say when it saves. 'afterEachCall' gives the option `save` to each method that isn't
   * shared. With 'onLeave', a crash loses the confirmed calls since the key has arrived. A stored class can only say 'onLeave'.
   */
  saves?: T extends Stored<object> ? 'onLeave' : 'afterEachCall' | 'onLeave';
  /**
   * Declares that the store refuses a `save` after a `load` with a higher fence. A stopping worker then saves its instances
   * even if it can't reach the cluster.
   */
  fenced?: boolean;
  /**
   * A stored class needs the state of a new key, or a synchronous schema with a default for each field. Without a schema,
   * a stored field must be of the same JSON kind as its default, unless that is null.
   */
  state?: T extends Stored<object> ? StateOf<T> | Schema<StateOf<T>> : never;
  /**
   * Synchronous schemas for the items of stored lists, by field. A schema checks new items, and adds its defaults to old
   * items. The other lists have the schemas of a declared base class, or accept any value that stored state accepts.
   */
  lists?: { [K in ListName<T>]?: Schema<ItemOf<T[K]>> };
  /** A key of a stored class is deleted this long after its latest completed call. By default, it is kept for ever. */
  keep?: T extends Stored<object> ? string : never;
  /** With false, the history of runs keeps no arguments, results, errors, text and logs of the calls. */
  record?: boolean;
  /** Options of single methods. The others have the defaults, or the options of a declared base class except `input`. */
  methods?: {
    [K in MethodName<T>]?: T[K] extends (...args: infer A) => unknown ? MethodOptions<A[0]> : never;
  };
}

const hooks = ['load', 'save', 'close'];

const loadMethodName = 'limpet-load';

// A caller with a method `then` would be mistaken for a promise.
const reservedNames = ['key', 'fence', 'runId', 'signal', 'context', 'stream', 'lastCall', 'then'];

export const reservedInStored = ['state', 'timer', 'cancelTimer', 'destroy', 'publish', 'cursor'];

const aName: Rule = {
  allowed: '1 to 100 of the characters a-z, 0-9, _ and -, and not begin with _ or -',
  accepts: (value) => typeof value === 'string' && /^[a-z0-9][a-z0-9_-]{0,99}$/.test(value),
};

const classRules = {
  name: aName,
  maxKeys: aWholeNumber(1, 1e6),
  idle: aDuration,
  age: aDuration,
  evict: aBoolean,
  onStop: {
    allowed: "'hand_over' or 'keep_until_idle'",
    accepts: (value: unknown) => value === 'hand_over' || value === 'keep_until_idle',
  },
  version: aWholeNumber(0, 2 ** 31 - 1),
  saves: {
    allowed: "'afterEachCall' or 'onLeave'",
    accepts: (value: unknown) => value === 'afterEachCall' || value === 'onLeave',
  },
  fenced: aBoolean,
  state: {
    allowed: 'an object with the defaults, or a Standard Schema',
    accepts: (value: unknown) => isObject(value) || aSchema.accepts(value),
  },
  lists: {
    allowed: 'an object with Standard Schemas by the names of lists',
    accepts: (value: unknown) => isObject(value) && Object.values(value).every(aSchema.accepts),
  },
  keep: aDurationUpTo(maxStoredDays),
  record: aBoolean,
  methods: anObject,
};

const methodRules: Record<keyof MethodOptions, Rule> = {
  retries: aWholeNumber(0, 1000),
  timeout: aDuration,
  backoff: aDurationUpTo(1),
  startTimeout: aDurationUpTo(365),
  save: aBoolean,
  shared: aBoolean,
  atMostOnce: aBoolean,
  timerOnly: aBoolean,
  input: aSchema,
};

/** define checks a class and its options. It throws a TypeError for the first mistake. */
export function define<T extends Stateful>(type: new () => T, options: ClassOptions<T>): Definition {
  if (typeof type !== 'function' || !(type.prototype instanceof Stateful)) {
    throw invalid('stateful', 'the class', type, 'a subclass of Stateful');
  }
  const where = type.name || options?.name || 'the class';
  checkOptions(where, options, classRules);
  const name = options.name ?? type.name.toLowerCase();
  if (options.name === undefined && mayBeMinified(type.name)) {
    throw new TypeError(
      `the class ${type.name} has a name that a minifier may have chosen, so another build could get other keys: ` +
        `give it the option \`name\`, with its name in your source. If it has keys already, write \`name: '${name}'\``,
    );
  }
  if (!aName.accepts(name)) throw invalid(where, 'name', name, `${aName.allowed}; set the option name`);
  if (type.length > 0) throw new TypeError(`${where}: the constructor must have no parameters`);
  const isStored = type.prototype instanceof Stored;
  for (const field of ['state', 'lists', 'keep'] as const) {
    if (isStored || options[field] === undefined) continue;
    throw new TypeError(`${where} has the option ${field}, but stores nothing: extend Stored instead of Stateful`);
  }
  if (isStored && options.fenced) {
    throw new TypeError(`${where}: fenced is true: remove it, because the cluster stores the class's state`);
  }
  const stateType = isStored ? new StateType(where, options.state) : undefined;
  const base = findDeclaredBase(type);
  const members = membersOf(type);
  const methods = defineMethods(where, members, options.methods ?? {}, base?.methods ?? [], isStored);
  checkSaves(where, options as SaveOptions, members.has('save'), isStored, methods);
  const savesEachCall = options.saves === 'afterEachCall';
  const names = methods.map((method) => method.name);
  for (const method of Object.keys(options.methods ?? {})) {
    if (!names.includes(method)) throw invalid(where, 'a name in methods', method, oneOf(names));
  }
  const listSchemas = new Map([
    ...(base?.listSchemas ?? []),
    ...Object.entries((options.lists ?? {}) as Record<string, Schema>),
  ]);
  declaredClasses.set(type, { methods, listSchemas });
  return {
    type,
    title: where,
    name,
    maxKeys: options.maxKeys,
    idleSeconds: secondsOf(options.idle),
    ageSeconds: secondsOf(options.age),
    neverEvicts: options.evict === false,
    keepsUntilIdle: options.onStop === 'keep_until_idle',
    version: options.version ?? 0,
    isFenced: options.fenced ?? false,
    stateType,
    listSchemas,
    keepSeconds: secondsOf(options.keep),
    isRecorded: options.record ?? true,
    methods: savesEachCall ? methods.map((method) => ({ ...method, save: !method.shared })) : methods,
  };
}

interface SaveOptions {
  readonly saves?: string;
  readonly methods?: Record<string, MethodOptions | undefined>;
}

/** checkSaves throws unless exactly a class with the hook `save` says when it saves. */
function checkSaves(
  where: string,
  { saves, methods: given = {} }: SaveOptions,
  hasHook: boolean,
  isStored: boolean,
  methods: readonly Method[],
): void {
  if (!hasHook) {
    if (saves) throw new TypeError(`${where} has the option saves, but no save hook: remove the option`);
    return;
  }
  const ordinary = methods.filter(({ shared }) => !shared);
  if (saves === 'onLeave' || (!saves && ordinary.every(({ save }) => save))) return;
  if (isStored) {
    throw new TypeError(
      `${where} has the hook save, which a stored class runs only when the key leaves: write \`saves: 'onLeave'\`. ` +
        'A crash then loses the data of that hook, so keep confirmed changes in state, which is stored with each call',
    );
  }
  if (!saves) {
    throw new TypeError(
      `${where} has the hook save, but doesn't say when it saves: write \`saves: 'afterEachCall'\` or ` +
        "`saves: 'onLeave'` in its options. With the second one, a crash loses confirmed calls. With the first one, " +
        'store this.lastCall in save and restore it in load, or a crash can repeat a call',
    );
  }
  const exception = ordinary.find(({ name }) => given[name]?.save === false);
  if (!exception) return;
  throw new TypeError(
    `${exception.title}: save is false, but the class saves after each call: write \`saves: 'onLeave'\`, and ` +
      '`save: true` for the methods that must save',
  );
}

/** defineLoadMethod returns the method that nodes call to load an instance with ports for a request. It does nothing. */
export function defineLoadMethod({ title, methods }: Definition): Method {
  if (methods.some(({ name }) => name.toLowerCase() === loadMethodName)) {
    throw new TypeError(`${title}.${loadMethodName}: this name is reserved in a class with a Port; choose another`);
  }
  return defineMethod(`${title}.${loadMethodName}`, loadMethodName, () => {}, { timeout: '10m' });
}

function secondsOf(duration: string | undefined): number | undefined {
  return duration === undefined ? undefined : toSeconds(duration);
}

type Inherited = Pick<Definition, 'methods' | 'listSchemas'>;

const declaredClasses = new WeakMap<object, Inherited>();

/** findDeclaredBase returns the options of the nearest base class that has been declared. */
function findDeclaredBase(type: object): Inherited | undefined {
  const base: object | null = Object.getPrototypeOf(type);
  return base ? (declaredClasses.get(base) ?? findDeclaredBase(base)) : undefined;
}

/** membersOf returns the methods and accessors of a class, including those of its own base classes. */
function membersOf(type: new () => Stateful): Map<string, unknown> {
  const members = new Map<string, unknown>();
  const ours: object[] = [Stateful.prototype, Stored.prototype];
  for (let level = type.prototype; !ours.includes(level); level = Object.getPrototypeOf(level)) {
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(level))) {
      if (name !== 'constructor' && !name.startsWith('_') && !members.has(name)) members.set(name, value);
    }
  }
  return members;
}

function defineMethods(
  where: string,
  members: Map<string, unknown>,
  options: Record<string, unknown>,
  inherited: readonly Method[],
  isStored: boolean,
): Method[] {
  const reserved = isStored ? [...reservedNames, ...reservedInStored] : reservedNames;
  const hookNames = isStored ? [...hooks, 'rollback'] : hooks;
  const methods: Method[] = [];
  for (const [name, fn] of members) {
    if (reserved.includes(name)) {
      throw new TypeError(`${where}.${name}: this name is reserved; choose another`);
    }
    if (hookNames.includes(name)) {
      if (typeof fn === 'function' && fn.length === 0) continue;
      throw new TypeError(`${where}.${name}: a hook must be a method without parameters`);
    }
    if (typeof fn !== 'function') continue;
    const method = defineMethod(
      `${where}.${name}`,
      name,
      fn as Method['fn'],
      new Map(Object.entries(options)).get(name),
      inherited.find((other) => other.name === name),
    );
    if (method.save && isStored) {
      throw new TypeError(`${where}.${name}: save is true: remove it, because each call of a stored class commits`);
    }
    if (method.timerOnly && !isStored) {
      throw new TypeError(`${where}.${name}: timerOnly is true, but the class has no timers: extend Stored`);
    }
    if (method.save && !members.has('save')) {
      throw new TypeError(`${where}.${name}: save is true, but the class has no save hook`);
    }
    const twin = methods.find((other) => other.name.toLowerCase() === name.toLowerCase());
    if (twin) throw new TypeError(`${where}: the methods ${twin.name} and ${name} differ only in case; rename one`);
    methods.push(method);
  }
  return methods;
}

function defineMethod(where: string, name: string, fn: Method['fn'], given: unknown = {}, base?: Method): Method {
  const ifPrivate = 'if it is private, start its name with # or _';
  if (!aName.accepts(name.toLowerCase())) {
    throw invalid(where, 'the name in lower case', name.toLowerCase(), `${aName.allowed}; ${ifPrivate}`);
  }
  if (fn.length > 1) {
    throw new TypeError(`${where} has ${fn.length} parameters, but a method can have at most one; ${ifPrivate}`);
  }
  if (fn.constructor.name.endsWith('GeneratorFunction')) {
    throw new TypeError(`${where} is a generator; send text with this.stream, or, ${ifPrivate}`);
  }
  checkOptions(where, given, methodRules);
  const {
    retries = base?.retries ?? 0,
    timeout = `${base?.timeoutSeconds ?? 60}s`,
    save = base?.save ?? false,
    shared = base?.shared ?? false,
    atMostOnce = base?.atMostOnce ?? false,
    timerOnly = base?.timerOnly ?? false,
    backoff,
    startTimeout,
    input,
  } = given as MethodOptions;
  if (backoff && retries === 0) throw new TypeError(`${where} has the option backoff, but no retries: set retries too`);
  if (shared && save) {
    throw new TypeError(`${where}: shared and save are both true: set one to false, because a shared call can't save`);
  }
  if (timerOnly && shared) {
    throw new TypeError(
      `${where}: timerOnly and shared are both true: set shared to false, because a timer's call commits`,
    );
  }
  if (timerOnly && atMostOnce) {
    throw new TypeError(
      `${where}: timerOnly and atMostOnce are both true: set atMostOnce to false, because timers repeat`,
    );
  }
  if (atMostOnce && retries > 0) throw invalid(where, 'retries', retries, '0, because atMostOnce is true');
  return {
    name,
    title: where,
    fn,
    retries,
    timeoutSeconds: toSeconds(timeout),
    backoffSeconds: secondsOf(backoff) ?? base?.backoffSeconds,
    startTimeoutSeconds: secondsOf(startTimeout) ?? base?.startTimeoutSeconds,
    save,
    shared,
    atMostOnce,
    timerOnly,
    input,
  };
}

/** mayBeMinified reports whether a name is as short as a minifier's. One such as Doc passes, unless the library's own is short too. */
function mayBeMinified(name: string): boolean {
  const maxLength = 3;
  const looksWritten = /^[A-Z][a-z]{2}$/.test(name) && Stateful.name.length > maxLength;
  return name.length > 0 && name.length <= maxLength && !looksWritten;
}
