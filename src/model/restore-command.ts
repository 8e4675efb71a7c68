import { shortId } from './terminal-text.ts';

/** The command that takes the data of `what`, a task or `--stack NAME`, back to these backups or branches. */
export const restoreCommandLine = (what: string, ...ids: readonly string[]): string =>
  `task-org restore ${what}${what.startsWith('--stack ') ? ' --data-only' : ''} --backup ${ids.map(shortId).join(',')}`;
