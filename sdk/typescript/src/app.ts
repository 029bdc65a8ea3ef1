import { createLog } from './base/log.js';
import { aWholeNumber, checkOptions, invalid, isText, type Rule, show } from './base/options.js';
import type { HatchetClient } from './base/sdk-types.js';
import { type Backend, type Caller, type CallOptions, checkKey, createCaller } from './caller.js';
import { Target } from './cluster/target.js';
import { type ClassOptions, type Definition, define, type MethodName } from './definition.js';
import { isInsideKey } from './scope.js';
import type { Stateful } from './stateful.js';
import type { StateOf, Stored } from './stored.js';
import { checkTicket, type TicketOptions } from './tickets.js';
import { type Updates, type WatchOptions, watchKey } from './watch.js';
import { Worker, type WorkerOptions } from './worker.js';

/** StatefulClass is a class that an app has declared. */
export interface StatefulClass<T extends Stateful> {
  readonly name: string;
  /** Returns an object with the methods of the class. They call the instance of the key, at whichever worker has it. */
  key(key: string | number, options?: CallOptions): Caller<T>;
  /** Returns a ticket, with which a browser can reach this key at the port for browsers. It needs no worker. */
  createTicket(key: string | number, options: TicketOptions<MethodName<T>>): Promise<string>;
}

/** StoredClass is a stored class that an app has declared. Reading its keys needs no worker. */
export interface StoredClass<T extends Stored<object>> extends StatefulClass<T> {
  /**
   * Returns the state after all completed calls of a key, or undefined if the key has neither state nor timers. Throws a
   * StateError if the state doesn't fit its type.
   */
  readState(key: string | number): Promise<StateOf<T> | undefined>;
  /** Returns stored keys, ordered by their bytes. */
  listKeys(options?: ListOptions): Promise<string[]>;
  /**
   * Deletes the state, the timers and the events of a key, even if the state doesn't fit its type. Returns whether the key
   * had state or timers. It needs the permission of `limpet key delete`. For its own key, a method uses `destroy`.
   */
  deleteKey(key: string | number): Promise<boolean>;
  /**
   * Returns the updates of a key. It resolves when their position is fixed, so they include the events of all later
   * calls. The stream reconnects by itself. It throws a ClusterError for a refusal, and after two minutes in which no
   * node has answered or has had room for another watcher.
   */
  watch(key: string | number, options?: WatchOptions): Promise<Updates>;
}

export interface ListOptions {
  /** Selects the keys that begin with this text. */
  prefix?: string | undefined;
  /** The last key of the previous page. */
  after?: string | undefined;
  /** The maximum number of keys, up to 1000. The default is 100. */
  limit?: number | undefined;
}

const aPartOfAKey: Rule = {
  allowed: 'a text of up to 256 bytes without NUL',
  accepts: (value) => value === '' || isText(value, 256),
};

const listRules = { prefix: aPartOfAKey, after: aPartOfAKey, limit: aWholeNumber(1, 1000) };

/** App is a set of stateful classes. It needs no token and no cluster until a call or a worker starts. */
export class App {
  /** @internal */
  readonly definitions: Definition[] = [];
  /** @internal */
  target: Target;
  /** @internal The backend of a test without a cluster. */
  fake: Backend | undefined;

  /** The app finds its cluster in the environment, or uses the settings of a given client of the published SDK. */
  constructor(hatchet?: HatchetClient) {
    if (hatchet !== undefined && typeof hatchet?.worker !== 'function') {
      throw invalid('App', 'the argument', Object.prototype.toString.call(hatchet), 'a HatchetClient');
    }
    this.target = new Target({ client: hatchet });
  }

  /** A client of the published SDK, for ordinary workflows. Unless the app was given one, it is created on first use. */
  get hatchet(): HatchetClient {
    return this.target.client;
  }

  /** Declares a class. Throws a TypeError if an option, a name or a signature is wrong. */
  stateful<T extends Stored<object>>(type: new () => T, options: ClassOptions<NoInfer<T>>): StoredClass<T>;
  stateful<T extends Stateful>(type: new () => T, options?: ClassOptions<NoInfer<T>>): StatefulClass<T>;
  stateful<T extends Stateful>(type: new () => T, options: ClassOptions<T> = {}): StatefulClass<T> {
    const warn = (message: string) => (this.fake ? createLog() : this.target.createLog('Limpet')).warn(message);
    const definition = define<T>(type, options, warn);
    const { name, title, stateType } = definition;
    if (this.definitions.some((other) => other.name === name)) {
      throw new TypeError(`${type.name}: the app already has a class with the name ${name}; set the option name`);
    }
    this.definitions.push(definition);
    const backend = () => this.fake ?? this.target.backend;
    const declared: StatefulClass<T> = {
      name,
      key: (key, callOptions = {}) => createCaller(definition, key, callOptions, backend),
      async createTicket(key, ticketOptions) {
        const request = checkTicket(definition, checkKey(definition, key), ticketOptions);
        return backend().createTicket(definition, request);
      },
    };
    if (!stateType) return declared;
    return Object.assign(declared, {
      async readState(givenKey: unknown) {
        const key = checkKey(definition, givenKey);
        const stored = await backend().readState(definition, key);
        return stored && stateType.createState(stateType.readKey(`${title} ${show(key)}`, stored));
      },
      async listKeys(listOptions: ListOptions = {}) {
        checkOptions(`listKeys of ${title}`, listOptions, listRules);
        const { prefix = '', after = '', limit = 100 } = listOptions;
        return backend().listKeys(definition, { prefix, after, limit });
      },
      async deleteKey(givenKey: unknown) {
        const key = checkKey(definition, givenKey);
        if (isInsideKey(definition, key)) {
          throw new Error(
            `${title} ${show(key)} can't delete its own key, because its call would start again; use this.destroy()`,
          );
        }
        return backend().deleteKey(definition, key);
      },
      async watch(key: unknown, watchOptions: WatchOptions = {}) {
        return watchKey(definition, checkKey(definition, key), watchOptions, backend);
      },
    });
  }

  /** Returns a worker for classes of this app, and for ordinary workflows. */
  worker(name: string, options: WorkerOptions = {}): Worker {
    return new Worker(this, name, options);
  }

  /** @internal */
  definitionOf(declared: StatefulClass<Stateful>): Definition {
    const definition = this.definitions.find(({ name }) => name === declared?.name);
    if (!definition) throw invalid('App', 'the class', declared, "a result of this app's method stateful");
    return definition;
  }
}
