export type { VolumeListHook } from './cli/volume/ls.ts';

export const loadBackupCommands = async () => (await import('./cli/backup/index.ts')).backupCommands;
export const loadVolumeCommands = async () => (await import('./cli/volume/index.ts')).volumeCommands;
export const loadCheckpointCommand = async () => (await import('./cli/checkpoint.ts')).checkpointCommand;
export const loadBackupRestores = async () => ({
  restoreTask: (await import('./cli/backup/restore.ts')).restoreFrom,
  restoreStack: (await import('./cli/backup/stack.ts')).restoreStack,
});
