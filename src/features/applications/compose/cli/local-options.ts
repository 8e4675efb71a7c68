import type { LoadOptions } from '../loader/load-project.ts';
import { readSettings } from './checkout-settings.ts';
import { findCheckout, folderOptions, type ProjectFlags, withCheckout } from './project.ts';

/** Like `loadOptions`, without a command. `texts`: files that were read already. */
export function localOptions(flags: ProjectFlags, texts?: Readonly<Record<string, string>>): LoadOptions {
  const options = folderOptions(flags, texts);
  const directory = findCheckout(options);
  return directory === undefined ? options : withCheckout(options, directory, readSettings(directory));
}
