export { describeDamage, type Listed } from './cli/verify.ts';
export { heldSnapshots } from './held-snapshots.ts';
export type { ExportedData, Manifest } from './manifest.ts';
export {
  formatRecoveryKey,
  includesKey,
  parseRecoveryKey,
  hasMark,
  replaces,
} from './recovery-key.ts';
export { directoryStore } from './repository/directory-store.ts';
export { ignoreDamaged } from './repository/header.ts';
export { clusterOf } from './repository/manifests.ts';
export { DamagedData } from './repository/reader.ts';
export { openRepository } from './repository/repository.ts';
export type { Repository } from './repository/types.ts';
export { checkPresent, readOrExplain } from './restore-check.ts';
export { isUnfinishedRestore, restoreExport } from './restore-export.ts';
export { createTransfer } from './restore-transfer.ts';
export { missingOnPeer, sendChunks } from './send-chunks.ts';
export { openLocation, openSource, type Source } from './source.ts';
export type { ExportView } from './view.ts';
export { type Exported, writeExport } from './write-export.ts';
