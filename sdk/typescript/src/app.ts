import { invalid } from './base/options.js';
import type { HatchetClient } from './base/sdk-types.js';
import { type Backend, createClass, type StatefulClass, type StoredClass } from './caller.js';
import { Target } from './cluster/target.js';
import { type ClassOptions, define } from './declare.js';
import type { Definition } from './definition.js';
import type { Stateful } from './stateful.js';
import type { Stored } from './stored.js';
import { Worker, type WorkerOptions } from './worker.js';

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
    const definition = define<T>(type, options);
    const { name } = definition;
    if (this.definitions.some((other) => other.name === name)) {
      throw new TypeError(`${type.name}: the app already has a class with the name ${name}; set the option name`);
    }
    this.definitions.push(definition);
    return createClass(definition, () => this.fake ?? this.target.backend);
  }

  /** Returns a worker for classes of this app, and for ordinary workflows. */
  worker(name: string, options: WorkerOptions = {}): Worker {
    const findDefinitions = (classes?: StatefulClass<Stateful>[]) =>
      classes?.map((declared) => this.definitionOf(declared)) ?? this.definitions;
    return new Worker(this.target, findDefinitions, name, options);
  }

  /** @internal */
  definitionOf(declared: StatefulClass<Stateful>): Definition {
    const definition = this.definitions.find(({ name }) => name === declared?.name);
    if (!definition) throw invalid('App', 'the class', declared, "a result of this app's method stateful");
    return definition;
  }
}
