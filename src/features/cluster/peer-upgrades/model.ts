import { type Static, Type } from 'typebox';
import { Closed } from '#model/record-schemas.ts';
import { ARCHITECTURES, FORMATS, ReleaseManifest } from '#features/cluster/local-install/model.ts';

export const MAX_DETAIL_LENGTH = 1000;
/** Not application/octet-stream: its parser applies to every route, and the others must keep refusing that type. */
export const FILE_TYPE = 'application/x-task-org-release';
/** Where a snapshot has its one file. apt-get goes by the extension; tar does not. */
export const STORED_FILE = { part: 'work', name: 'release.deb' } as const;

export const SPACE_HINT = 'free that space or lower data.keepFree, then upgrade again';
/** For the previous release to stop and start again. Commands are applied by it, so it must not change. */
const ROLLBACK_MS = 90_000;

/** How long a machine that tries a release may stay silent. */
export const trialMs = ({ timeoutMs }: { readonly timeoutMs: number }): number => timeoutMs + ROLLBACK_MS;

export const Sha256 = Type.String({ pattern: '^[0-9a-f]{64}$' });
export const Detail = Type.String({ maxLength: MAX_DETAIL_LENGTH });

export const UpgradePlan = Closed({
  release: ReleaseManifest,
  files: Type.Array(Closed({ arch: Type.Enum(ARCHITECTURES), format: Type.Enum(FORMATS), sha256: Sha256 }), {
    maxItems: ARCHITECTURES.length * FORMATS.length,
  }),
  timeoutMs: Type.Integer({
    minimum: 1000,
    maximum: 3_600_000,
    description: 'for a new peer to come up, before its machine returns to the previous release',
  }),
});
export type UpgradePlan = Static<typeof UpgradePlan>;

export const UpgradeState = Type.Enum(['running', 'stopped', 'cancelled', 'done']);
/** `preparing`: it fetches and tests the release. `restarting`: it runs the release on trial, and may still roll back. */
export const MachineState = Type.Enum(['waiting', 'preparing', 'restarting', 'upgraded', 'skipped', 'failed']);
export type MachineState = Static<typeof MachineState>;

export interface Outcome {
  readonly state: MachineState;
  readonly detail: string;
}

/** How a machine is installed. */
export const Installation = Type.Object({
  release: Detail,
  format: Type.Optional(Type.Enum(FORMATS, { description: 'absent if it cannot be upgraded' })),
  obstacle: Type.Optional(Detail),
  shortage: Type.Optional(Type.String({ description: 'the disk space that it lacks for an upgrade' })),
});
export type Installation = Static<typeof Installation>;

export const InstallationList = Type.Object({
  items: Type.Array(
    Type.Object({
      name: Type.String(),
      arch: Type.Optional(Type.String()),
      installation: Type.Optional(Installation),
    }),
  ),
});
export type InstallationList = Static<typeof InstallationList>;

export const UpgradeView = Type.Object({
  id: Type.Number(),
  release: Type.String(),
  state: UpgradeState,
  timeoutMs: Type.Number(),
  items: Type.Array(
    Type.Object({
      name: Type.String(),
      state: MachineState,
      detail: Type.String(),
      presence: Type.Enum(['online', 'expected', 'offline'], { description: 'expected: it is away for a moment' }),
    }),
  ),
});
export type UpgradeView = Static<typeof UpgradeView>;

/** A stream of a release's plain file, for a witness. */
export const METHOD_FILE = 'upgrade.file';
