import type { ApiClient } from '#client/api-client.ts';
import type { ExportedState, FeatureRestore } from '#features/restore-hooks.ts';
import type { ExportView } from './view.ts';

/** The cluster-wide settings that do not depend on its machines. */
export function clusterSettingsRestore(client: ApiClient, exported: ExportedState): FeatureRestore {
  const { domain, replicatesByDefault } = exported;
  const setDefault = () =>
    client.json('PUT', '/v1/cluster/settings', { replication: replicatesByDefault ? 'sync' : 'none' });
  return {
    ownsRecord: () => false,
    importRecords: async () => {
      if (replicatesByDefault === false) await setDefault();
      if (domain === undefined) return [];
      const own = (await client.get<ExportView>('/v1/export')).domain;
      if (own === undefined) await client.json('POST', '/v1/network', { domain });
      return (own ?? domain) === domain ? [] : [`the domain ${domain} was not restored: this cluster has ${own}`];
    },
    // After the tasks, because it would apply to those that were not replicated.
    starts: () => (replicatesByDefault ? [['replication by default', setDefault]] : []),
  };
}
