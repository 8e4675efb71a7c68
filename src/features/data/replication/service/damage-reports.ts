import { ownerOf } from '#core/state/apply-data.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { VolumeDamage, VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import { printable } from '#model/file-names.ts';
import { shortId } from '#model/terminal-text.ts';
import { DATA_NAME, type DamageView, dataRootOf, type MountView } from '../server/control.ts';
import type { ReplicationContext } from './context.ts';

// Keeps the record of a volume's damage in line with what its primary has found.

const LISTED_FILES = 3;
const PATH_LENGTH = 60;
const LOOKUP_MS = 10_000;

const shortened = (path: string): string =>
  (path.length > PATH_LENGTH ? `...${path.slice(-PATH_LENGTH)}` : path).replaceAll(/\p{Cc}/gu, '?').toWellFormed();

/** `file` is a path in the file system, as a byte string. */
async function describeFile(ctx: ReplicationContext, set: DataSetId, file: string): Promise<string> {
  const signal = AbortSignal.any([ctx.closing, AbortSignal.timeout(LOOKUP_MS)]);
  const path = printable(file);
  const found = await ctx.data.findInBackups(
    set,
    dataRootOf(ctx.dataDir, set),
    path.slice(DATA_NAME.length + 1),
    signal,
  );
  if (found === undefined) return shortened(path);
  const { volumes = [] } = ownerOf(ctx.driver.peer.state(), set)?.task.spec ?? {};
  const mountPath = volumes.find(({ name }) => found.part === `volume/${name}`)?.path ?? found.part;
  const source = found.backup ? `newest backup with it: ${shortId(found.backup)}` : 'in no backup that can be read';
  return `${shortened(`${mountPath}${found.path}`)} (${source})`;
}

async function describeLoss(
  ctx: ReplicationContext,
  set: DataSetId,
  lost: NonNullable<DamageView['lost']>,
): Promise<string> {
  if (lost.preventsMount)
    return `its file system is damaged on every reachable copy, so the task waits for a machine that had a copy to return; only if none can, task-org restore ${set} goes back to a backup`;
  const files = await Promise.all(lost.files.slice(0, LISTED_FILES).map((file) => describeFile(ctx, set, file)));
  const more =
    lost.files.length > LISTED_FILES
      ? `, and more, which the log of ${peerName(ctx.driver.peer.state(), ctx.driver.peer.self)} lists`
      : '';
  return `no reachable copy has a good version of some blocks, and reads of them fail: ${files.join(', ') || 'free space, the journal or other metadata'}${more}`;
}

async function damageOf(
  ctx: ReplicationContext,
  set: DataSetId,
  { suspects, lost }: DamageView,
): Promise<VolumeDamage | null> {
  if (lost !== undefined) return { reason: (await describeLoss(ctx, set, lost)).slice(0, 480) };
  if (suspects.length === 0) return null;
  const names = suspects.map((node) => peerName(ctx.driver.peer.state(), node)).join(', ');
  return {
    nodes: [...suspects],
    reason: `damaged blocks on ${names} are being repaired; check that disk`.slice(0, 480),
  };
}

export function createDamageReporter(ctx: ReplicationContext): (mount: MountView, volume: VolumeRecord) => void {
  const { mounter, log } = ctx;
  /** By data set: the finding that was reported last, or is being reported. */
  const reported = new Map<DataSetId, { readonly key: string; isBusy: boolean }>();
  return ({ set, term, damage: found }, volume) => {
    const last = reported.get(set);
    if (found === undefined || last?.isBusy) return;
    const isIntact = found.lost === undefined && found.suspects.length === 0;
    const key = JSON.stringify([term, found]);
    if (isIntact && volume.damage === undefined) reported.delete(set);
    if (isIntact ? volume.damage === undefined : last?.key === key) return;
    const report = { key, isBusy: true };
    reported.set(set, report);
    void damageOf(ctx, set, found)
      .then(async (damage) => {
        if (found.lost !== undefined)
          log.error(
            { set, files: found.lost.files.map(printable), damage: damage?.reason },
            'a replicated volume has lost data',
          );
        await mounter.reportDamage(set, volume, damage);
        report.isBusy = false;
      })
      .catch(() => reported.delete(set));
  };
}
