import { StateError } from '../errors.js';
import { StateCache } from './cache.js';
import type { Lists } from './list-version.js';
import { StateObjects } from './objects.js';
import type { Owner, Reading } from './state-type.js';

/** StateCopy is a state for code that may only read it. */
export class StateCopy {
  readonly value: object;
  readonly #objects: StateObjects;
  readonly #cache = new StateCache();

  constructor(
    private readonly owner: Owner,
    readonly reading: Reading,
  ) {
    this.value = owner.type.createState(reading);
    this.#objects = StateObjects.record(owner, this.value);
  }

  /** findChange returns the path of a field that the code has changed. It claims the objects that the code has assigned. */
  findChange(cache = this.#cache): string | undefined {
    if (this.#objects.isIntact(this.value)) return undefined;
    this.#objects.claimNew(this.value);
    return this.owner.type.findChange(this.value, this.reading.seen, cache);
  }
}

/** SharedState is the private copy of the committed state that one shared call sees. It is decoded on first use. */
export class SharedState {
  #copy: StateCopy | undefined;

  constructor(
    private readonly owner: Owner,
    readonly cursor: string,
    readonly lists: Lists,
    private readonly read: () => Reading,
  ) {}

  get value(): object {
    this.#copy ??= new StateCopy(this.owner, this.read());
    return this.#copy.value;
  }

  /** noteFailure claims the objects that a failed method has assigned. */
  noteFailure(): void {
    this.#copy?.findChange();
  }

  /** checkUnchanged throws a StateError if the method with this title has changed its copy. */
  checkUnchanged(method: string): void {
    const name = this.#copy?.findChange();
    if (!name) return;
    throw new StateError(
      `${method} has changed ${name} of ${this.owner.title}; nothing is stored, because a shared method can only read the state`,
    );
  }
}
