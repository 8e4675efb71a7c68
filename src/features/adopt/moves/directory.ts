import { join } from 'node:path';

/** Has `STACK.lock` while a command moves that stack, and `STACK.json` while the move must be finished or undone. */
export const movesDir = (dataDir: string): string => join(dataDir, 'moves');

/** It describes what adoptions have left on this machine. */
export const adoptedDir = (dataDir: string): string => join(dataDir, 'adopted');
