import { type FSWatcher, watch } from 'node:fs';
import { basename, dirname } from 'node:path';
import { pacer } from '#driver/pacer.ts';
import { hasErrno } from '#model/errors.ts';
import { fileAt } from '../manifest.ts';

/** Reports that something at or below a path may have changed, also if the path is removed and created again. It costs nothing meanwhile. */
export class FolderWatch {
  readonly #path: string;
  readonly #onChange: () => void;
  #watchers: FSWatcher[] = [];
  #isClosed = false;

  constructor(path: string, onChange: () => void) {
    this.#path = path;
    this.#onChange = onChange;
  }

  /**
   * Watches the path and these directories in it, as they are now. Call it before they are read, since any of them may have been
   * replaced. Throws if the kernel allows no more watches.
   */
  async renew(directories: Iterable<string>): Promise<void> {
    const former = this.#watchers;
    const pace = pacer();
    this.#watchers = [];
    try {
      // Up to the first directory that exists.
      for (let path = this.#path; path !== '/' && !this.#add(fileAt(dirname(path)), path);) path = dirname(path);
      for (const directory of directories) {
        this.#add(fileAt(this.#path, directory));
        await pace();
      }
    } finally {
      for (const watcher of former) watcher.close();
    }
  }

  close(): void {
    this.#isClosed = true;
    for (const watcher of this.#watchers.splice(0)) watcher.close();
  }

  /** With `child`, only that entry counts. Returns false if the directory is gone. */
  #add(directory: Buffer, child?: string): boolean {
    if (this.#isClosed) return true;
    // An event of the directory itself has the directory's name.
    const names = child === undefined ? undefined : [basename(child), basename(dirname(child))];
    try {
      const watcher = watch(directory, { persistent: false }, (_event, name) => {
        if (name === null || names === undefined || names.includes(name)) this.#onChange();
      });
      this.#watchers.push(watcher.on('error', this.#onChange));
      return true;
    } catch (error) {
      if (hasErrno(error, 'ENOENT', 'ENOTDIR', 'ELOOP')) return false;
      throw error;
    }
  }
}
