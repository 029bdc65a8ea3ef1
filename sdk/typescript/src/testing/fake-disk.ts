import { mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { LockedFolder } from '../scope.js';

/** FakeDisk has the folders of a FakeCluster: temporary directories without locks. */
export class FakeDisk {
  #root: string | undefined;
  /** The paths of the stored keys' folders. */
  readonly #current = new Set<string>();
  readonly #open = new Set<LockedFolder>();

  /** open opens a key's folder, or a new one. `store` records a new folder, or returns false for an outdated load. */
  open(current: string | undefined, store: (path: string) => boolean): LockedFolder {
    this.#root ??= realpathSync(mkdtempSync(join(tmpdir(), 'limpet-folders-')));
    const path = current ?? mkdtempSync(join(this.#root, 'key-'));
    const folder: LockedFolder = {
      path,
      isNew: !current,
      isLost: false,
      markLoaded: async () => {
        const isStored = store(path);
        if (isStored) this.#current.add(path);
        return isStored;
      },
      close: () => {
        this.#open.delete(folder);
        this.#removeIfUnused(path);
      },
    };
    this.#open.add(folder);
    return folder;
  }

  /** delete removes the folder of a deleted key, after its instance is closed. */
  delete(path: string): void {
    this.#current.delete(path);
    this.#removeIfUnused(path);
  }

  closeAll(): void {
    for (const folder of this.#open) folder.close();
  }

  removeAll(): void {
    if (this.#root) remove(this.#root);
  }

  #removeIfUnused(path: string): void {
    if (!this.#current.has(path) && ![...this.#open].some((folder) => folder.path === path)) remove(path);
  }
}

function remove(path: string): void {
  try {
    rmSync(path, { recursive: true, force: true });
  } catch {
    // A read-only directory in a temporary folder must not fail a test.
  }
}
