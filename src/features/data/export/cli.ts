export { readKeyFile, writeKeyFile } from './cli/recovery-key-file.ts';
export { addSourceOptions, type SourceFlags } from './cli/source-options.ts';
export { damageOf, listSnapshots, SNAPSHOT_COLUMNS, snapshotRow, throwIfDamaged } from './cli/verify.ts';
export { formatRecoveryKey, hasMark, newRecoveryKey, parseRecoveryKey, replaces } from './recovery-key.ts';

export const loadExportCommands = async () => (await import('./cli/export.ts')).exportCommands;
export const loadRestoreCommand = async () => (await import('./cli/restore.ts')).restoreCommand;
