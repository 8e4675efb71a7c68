import { granteeOf, missingGrants, requiredGrants } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { bindsSocket } from '#model/task-socket-view.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  ALL_MACHINES,
  fitsRecord,
  type Grant,
  granteeId,
  hostGrants,
  type OwnGrants,
  ownGrants,
  withEntries,
} from './host-grants.ts';
import type { Change, ClusterState } from './types.ts';

// Up to records version 14, every grant held for every task. The step to version 15 gives each stack and lone task what it uses of
// them. It changes no task, so no container restarts.

/** A grant of version 14, and the machine that it is for. */
interface Earlier extends Grant {
  readonly node: NodeId | null;
}

const usedBy = (spec: TaskSpec, { entry }: Grant): string[] =>
  requiredGrants(spec).filter((need) => missingGrants([need], [entry]).length === 0);

/** `ownerless`: the specs of jobs, schedules and chains, whose tasks get their names later. */
function specsInUse(state: ClusterState): { owned: TaskSpec[]; ownerless: TaskSpec[] } {
  const stored = state.catalog.hooks
    .flatMap((hook) => hook.secretUsers?.(state) ?? [])
    .flatMap(({ specs }) => specs.filter((spec): spec is TaskSpec => 'runtime' in spec));
  const running = [...state.tasks.values()].flatMap(({ spec, rollout }) => [
    spec,
    ...(rollout?.held.map((held) => held.spec) ?? []),
  ]);
  return {
    owned: [...running, ...stored.filter(({ stack }) => stack !== undefined)],
    ownerless: stored.filter(({ stack }) => stack === undefined),
  };
}

function recordFor(specs: readonly TaskSpec[], earlier: readonly Earlier[]): OwnGrants {
  let scopes: OwnGrants['scopes'] = [];
  for (const grant of earlier) scopes = withEntries(scopes, grant, specs.flatMap((spec) => usedBy(spec, grant)).sort());
  const names = specs.filter((spec) => bindsSocket(spec) && spec.socketView === undefined).map(({ name }) => name);
  return { scopes, ...(names.length > 0 && { realSocket: [...new Set(names)].sort() }) };
}

/**
 * A grant stays for every task only if something uses it that can have no grants of its own. Any other path stays for the peer, since
 * a tie-breaker, an off-site target or a live folder may be there.
 */
export function migrateGrants(change: Change): void {
  const { state } = change;
  const records = [...hostGrants.all(state)].sort(([a], [b]) => (a < b ? -1 : 1));
  const earlier = records.flatMap(([scope, { grants }]) =>
    grants.map((grant): Earlier => ({ ...grant, node: scope === ALL_MACHINES ? null : (scope as NodeId) })),
  );
  if (earlier.length === 0) return;
  const { owned, ownerless } = specsInUse(state);
  const staysForAll = (grant: Grant): boolean => ownerless.some((spec) => usedBy(spec, grant).length > 0);
  const moving = earlier.filter((grant) => !staysForAll(grant));
  const users = owned.filter((spec) => requiredGrants(spec).length > 0);
  const byGrantee = [...Map.groupBy(users, (spec) => granteeId(granteeOf(spec)))];
  for (const [id, specs] of byGrantee.sort(([a], [b]) => (a < b ? -1 : 1))) {
    const record = recordFor(specs, moving);
    if (!fitsRecord(record)) ownerless.push(...specs);
    else if (record.scopes.length > 0) ownGrants.put(change, id, record);
  }
  for (const [scope, { grants }] of records) {
    const kept = grants.flatMap((grant): Grant[] => {
      if (staysForAll(grant)) return [grant];
      return grant.entry.startsWith('/') ? [{ ...grant, isForPeer: true }] : [];
    });
    hostGrants.put(change, scope, { grants: kept, index: change.index });
  }
}
