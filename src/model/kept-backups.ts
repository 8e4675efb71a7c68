import { assertNever } from './ids.ts';

// Why a backup is pinned, that is, exempt from retention. The page bundles this file.

/** Records version that has the cause of a pin. */
export const PIN_CAUSES_VERSION = 15;

/** `update` includes rollbacks. `restore` includes everything that overwrites files. */
export const PIN_CAUSES = ['update', 'restore', 'adoption', 'trash'] as const;
export type PinCause = (typeof PIN_CAUSES)[number];

export const KEPT_FOR = ['manual', ...PIN_CAUSES] as const;
export type KeptFor = (typeof KEPT_FOR)[number];

/** The part of a view that says why its backup is pinned. */
export const keptForOf = (pinned: true | PinCause | undefined): { readonly keptFor?: KeptFor } =>
  pinned === undefined ? {} : { keptFor: pinned === true ? 'manual' : pinned };

export function describeKeptFor(keptFor: KeptFor): string {
  switch (keptFor) {
    case 'manual':
      return 'manual';
    case 'update':
      return 'before an update or rollback';
    case 'restore':
      return 'before a restore or import';
    case 'adoption':
      return 'before an adoption';
    case 'trash':
      return 'back from the trash';
    default:
      return assertNever(keptFor);
  }
}
