import { expiryController } from '#core/peer/expiry-controller.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { dropTrash, TRASH_LIMITS, trashEntries } from '#core/state/trash.ts';
import { recallBackup, restoreFromTrash } from './core/restore.ts';

export { withEntry } from './core/restore.ts';

export const trashExpiry = expiryController({
  name: 'trash-expiry',
  keepMs: TRASH_LIMITS.keepMs,
  maxAtOnce: TRASH_LIMITS.droppedAtOnce,
  itemsOf: (state) => trashEntries.all(state),
  drop: (meta, expired) => dropTrash.create(meta, { ids: expired.map(([id]) => id), cause: 'expired' }),
});

export const trashCore: FeatureCore = { commands: [restoreFromTrash, recallBackup], controllers: [trashExpiry] };
