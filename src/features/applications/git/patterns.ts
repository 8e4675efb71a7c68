import { join, matchesGlob } from 'node:path';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';

// The patterns of `--path`. A stack's path is its folder, or its Compose file if that has a name of its own.

export const matches = (path: string, pattern: string): boolean => path === pattern || matchesGlob(path, pattern);

/** Only a pattern with a YAML extension matches files, because the YAML files beside stacks' folders are usually parts of them. */
export const isFilePattern = (pattern: string): boolean => /\.[^/.]*y[^/.]*ml\}?$/.test(pattern);

/** Whether the stack at `path` is one that the pattern finds. */
export const finds = (pattern: string, path: string): boolean =>
  matches(path, pattern) ||
  (isFilePattern(pattern) && COMPOSE_FILE_NAMES.some((name) => matches(join(path, name), pattern)));
