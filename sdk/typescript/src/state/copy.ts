import { StateError } from '../errors.js';
import { StateCache } from './cache.js';
import type { Lists } from './list-version.js';
import type { Reading, StateType } from './state-type.js';

/** StateCopy is a state for code that may only read it. */
export class StateCopy {
  readonly value: object;
  readonly #cache = new StateCache();

  constructor(
    private readonly type: StateType,
    readonly reading: Reading,
  ) {
    this.value = type.createState(reading);
  }

  /** findChange returns the path of a field that the code has changed. */
  findChange(cache = this.#cache): string | undefined {
    return this.type.findChange(this.value, this.reading.seen, cache);
  }
}

/** SharedState is the private copy of the committed state that one shared call sees. It is decoded on first use. */
export class SharedState {
  #copy: StateCopy | undefined;

  /** `title` names the class and the key. */
  constructor(
    private readonly type: StateType,
    private readonly title: string,
    readonly cursor: string,
    readonly lists: Lists,
    private readonly read: () => Reading,
  ) {}

  get value(): object {
    this.#copy ??= new StateCopy(this.type, this.read());
    return this.#copy.value;
  }

  /** checkUnchanged throws a StateError if the method with this title has changed its copy. */
  checkUnchanged(method: string): void {
    const name = this.#copy?.findChange();
    if (!name) return;
    throw new StateError(
      `${method} has changed ${name} of ${this.title}; nothing is stored, because a shared method can only read the state`,
    );
  }
}
