import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { canBeIsolated, isolationId } from '#model/task-isolation.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { FeatureRestore } from '#features/restore-hooks.ts';
import type { Probed } from './guard-routes.ts';
import { claimsOf, type ExportedTask, MAX_PROBED, type Manifest } from './manifest.ts';

// Keeps a restored cluster from affecting the original one. The decision is a record, so it holds until `--take-over`.

export type RestoreMode = 'rehearse' | 'take-over' | undefined;

export interface Guard {
  /** The tasks are isolated, and the features start nothing. */
  readonly isOn: boolean;
  /** The names of the tasks that must not start. */
  readonly stopped?: readonly string[];
  readonly warnings: readonly string[];
  /** The body for /v1/import/withheld, which must be sent before any other change. */
  readonly change?: object;
}

/** `manifest`: the selected part. Changes nothing. Throws if a rehearsal cannot be kept apart from production. */
export async function planGuard(
  client: ApiClient,
  { clusterId, members = [], tasks }: Manifest,
  features: readonly FeatureRestore[],
  { mode, isFull }: { readonly mode: RestoreMode; readonly isFull: boolean },
): Promise<Guard> {
  const specs: Partial<TaskSpec>[] = [
    ...tasks.map(({ document }) => document),
    ...features.flatMap((one) => one.specs ?? []),
  ];
  const addresses = [...new Set(specs.flatMap(({ address }) => address ?? []))];
  const body = { clusterId, members, addresses: addresses.slice(0, MAX_PROBED) };
  const [probed, ...named] = await Promise.all([
    client.json<Probed>('POST', '/v1/import/probe', body),
    ...features.map((feature) => feature.whoAnswers?.() ?? []),
  ]);
  const answers = probed.isOwn ? [] : [...probed.answers, ...named.flat()];
  const isolated = tasks.map(({ name, document }) => isolationId({ ...document, name }));
  const claims = [...new Set([...specs.flatMap(claimsOf), ...isolated])];
  const used = claims.filter((id) => probed.inUse.includes(id));
  if (mode === 'rehearse' && used.length > 0)
    throw new TaskOrgError('refused', `nothing was changed: this cluster uses ${used.join(', ')} already`, {
      hint: 'rehearse on a new cluster',
    });
  if (mode === 'take-over') {
    const isTaken = ([id, owner]: [string, string]): boolean => claims.includes(id) || (isFull && owner === clusterId);
    const remove = Object.entries(probed.withheld)
      .filter(isTaken)
      .map(([id]) => id);
    return { isOn: false, warnings: answers, ...(remove.length > 0 && { change: { clusterId, add: [], remove } }) };
  }
  if (mode === undefined && answers.length === 0 && probed.withheld[clusterId] === undefined)
    return { isOn: false, warnings: [] };
  if (!probed.canIsolate)
    throw new TaskOrgError(
      'refused',
      'nothing was changed: isolating the restored tasks needs this release on every machine',
      {
        hint: 'upgrade them, or stop the original cluster and pass --take-over',
      },
    );
  const add = claims.filter((id) => !used.includes(id));
  const stopped = tasks
    .filter((task) => isProcess(task) || features.some((one) => one.outsideTask === task.name))
    .map(({ name }) => name);
  const leftOut = [
    ...add
      .filter((id) => !isolated.includes(id))
      .map((id) => (addresses.includes(id) ? `the floating address ${id}` : `certificate orders for ${id}`)),
    ...stopped.map((name) => `the start of ${name}`),
    ...features.flatMap((one) => one.starts?.() ?? []).map(([name]) => name),
  ];
  const warnings = [...answers, ...leftOut.map((what) => `left out: ${what}`), TAKE_OVER];
  return { isOn: true, stopped, warnings, change: { clusterId, add: [clusterId, ...add], remove: [] } };
}

function isProcess({ document }: ExportedTask): boolean {
  const parsed = parseTaskDocument(document);
  return parsed.ok && !canBeIsolated(parsed.spec);
}

const TAKE_OVER =
  'the restored tasks are isolated: they have no way out, cannot write to host paths, and answer only at 127.0.0.1. To replace the original cluster, stop it and run task-org cluster restore with --take-over';
