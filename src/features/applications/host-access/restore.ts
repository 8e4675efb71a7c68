import type { ApiClient } from '#client/api-client.ts';
import { granteeId, type OwnGrants, ownGrants, withEntries } from '#core/state/host-grants.ts';
import { granteeOf } from '#model/host-access.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
  type TaskToRestore,
} from '#features/restore-hooks.ts';

/** What was granted on a machine that this cluster lacks holds on all machines, since any of them may take its place. */
function forMachines(record: OwnGrants, members: readonly string[]): OwnGrants {
  let scopes: OwnGrants['scopes'] = [];
  for (const scope of record.scopes) {
    const isMember = scope.node !== null && members.includes(scope.node);
    scopes = withEntries(scopes, isMember ? scope : { node: null, isLocal: false }, scope.entries);
  }
  return { ...record, scopes };
}

/** Restores the grants of all stacks and tasks, or those of `only` and `stacks`. */
export const grantRestore = (
  client: ApiClient,
  exported: ExportedState,
  only: readonly TaskToRestore[] | undefined,
  stacks: readonly string[],
): FeatureRestore => ({
  ownsRecord: (key) => isRecordOf([ownGrants], key),
  importRecords: async () => {
    const selected = only && [
      ...only.map(({ name, document }) => granteeId(granteeOf({ ...document, name }))),
      ...stacks.map((name) => granteeId({ kind: 'stack', name })),
    ];
    const records = [...recordsOf(exported, ownGrants)].filter(([id]) => selected?.includes(id) !== false);
    if (records.length === 0) return [];
    const members = (await client.get<{ items: { id: string }[] }>('/v1/nodes')).items.map(({ id }) => id);
    for (const [id, record] of records) await importRecord(client, ownGrants, id, forMachines(record, members));
    return [];
  },
});
