import type { LockedFolder } from '../scope.js';

export const lostFolder = 'another process has locked its folder while the companion restarted';

/**
 * HeldFolder keeps the folder of an instance locked until the last code of that instance has ended.
 *
 *     open --> constructor, load --> mark a new folder as loaded --> methods --> close --> unlock
 *
 * The folder is opened with the final fence, and only its call waits for the lock. Unlike `load`, that wait doesn't go on after
 * the call. A new folder is marked before any method runs, because an unmarked folder is discarded with its files.
 *
 * A method or hook that was given up can outlive `close`. It may still write files, so the next instance must wait.
 */
export class HeldFolder {
  /** The instance, and its running methods and hooks. */
  #users = 1;

  constructor(readonly locked: LockedFolder) {}

  /** keepFor keeps the lock at least until some code has ended. */
  keepFor(running: Promise<unknown>): void {
    this.#users++;
    const release = () => this.release();
    running.then(release, release);
  }

  /** release ends the instance's own use. Call it once. */
  release(): void {
    if (--this.#users === 0) this.locked.close();
  }
}
