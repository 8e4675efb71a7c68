import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { bytes } from '#terminal/output.ts';
import { damageOf, listSnapshots, type SourceFlags } from '#features/data/export/cli.ts';
import { chooseTarget, listTargets, runOnTarget } from '#features/data/offsite/cli.ts';
import { describeIssue, notChecked, type Row } from './rows.ts';

// Verifies snapshots: those of a target through the cluster, and those of any location from this machine.

export interface TargetOptions {
  readonly sample?: string;
  readonly all?: boolean;
  readonly detach?: boolean;
  readonly format: string;
}

/** No row with `--detach`. */
async function verifyTarget(client: ApiClient, name: string, options: TargetOptions): Promise<Row[]> {
  const sample = options.all ? 'all' : options.sample;
  const ended = await runOnTarget(client, name, { kind: 'verify', body: sample ? { sample } : {} }, options);
  const check = ended?.result.check;
  if (check === undefined) return [];
  const { readBytes, problems, isNewestIntact } = check;
  if (readBytes === 0 && problems.length === 0 && ended?.target.snapshot === undefined)
    throw new TaskOrgError('not_found', 'it has no snapshot of this cluster', { hint: `task-org offsite now ${name}` });
  const row = { ...check, name, check: 'snapshots' } as const;
  if (problems.length === 0) return [{ ...row, result: 'ok', detail: `${bytes(readBytes)} read, no damage found` }];
  const detail = `${bytes(readBytes)} read, not every snapshot can be restored`;
  const next = isNewestIntact
    ? `the newest snapshot is intact; remove the damaged ones with task-org offsite forget ${name} SNAPSHOT`
    : `task-org offsite now ${name} sends again what the cluster still has; then verify again`;
  return [{ ...row, result: 'failed', detail, findings: problems, next }];
}

/** Without a name, all targets. */
export async function verifyTargets(
  client: ApiClient,
  name: string | undefined,
  options: TargetOptions,
): Promise<Row[]> {
  const known = (await listTargets(client)).items.map((target) => target.name);
  const names = name === undefined && known.length > 0 ? known : [await chooseTarget(client, name)];
  const rows: Row[] = [];
  for (const one of names) {
    const found = await verifyTarget(client, one, options).catch((error: unknown) => {
      if (!known.includes(one) || (error instanceof TaskOrgError && error.code === 'invalid_input')) throw error;
      return [notChecked(one, 'snapshots', error)];
    });
    rows.push(...found);
  }
  return rows;
}

/** Reads everything in a directory, at a URL or at a target. Only a target's name needs a cluster. */
export async function verifyLocation(
  client: ApiClient,
  from: string,
  options: SourceFlags & { readonly format: string },
): Promise<Row[]> {
  const { openLocation, openRepository } = await import('#features/data/export/client.ts');
  const { openTarget } = await import('#features/data/offsite/client.ts');
  const { store, key } = await openLocation(client, from, options, openTarget);
  try {
    const repository = openRepository(store, new AbortController().signal);
    const listed = await listSnapshots(repository, key, { format: options.format, verify: true });
    const total = listed.sound.length + listed.broken.length;
    if (total === 0)
      throw new TaskOrgError('not_found', `${store.label} holds no backups`, {
        hint: 'check the path, and that a disk is mounted on this machine',
      });
    const { details, keyHint } = damageOf(listed);
    const row = { name: from, check: 'snapshots' } as const;
    if (details.length === 0) return [{ ...row, result: 'ok', detail: `snapshots read: ${total}, no damage found` }];
    const detail = `snapshots read: ${total}, damaged: ${listed.broken.length + (listed.lacking?.size ?? 0)}`;
    const next = `the next export or off-site backup sends again what the cluster still has${keyHint}`;
    return [{ ...row, result: 'failed', detail, findings: details.map(describeIssue), next }];
  } finally {
    await store.close();
  }
}
