import { chainRestore } from './compute/chains/restore.ts';
import { stackFilesRestore } from './applications/compose/restore.ts';
import { gitRestore } from './applications/git/restore.ts';
import { grantRestore } from './applications/host-access/restore.ts';
import { hostnameRestore } from './applications/container-tools/restore.ts';
import { domainRestore } from './network/https-domains/restore.ts';
import { siteRestore } from './network/sites/restore.ts';
import { clusterSettingsRestore } from './data/export/restore.ts';
import { offsiteRestore } from './data/offsite/restore.ts';
import { alertsRestore } from './monitoring/alerts/restore.ts';
import type { FeatureRestores } from './restore-hooks.ts';
import { secretRestore } from './applications/secrets/restore.ts';
import { strategyRestore } from './compute/strategies/restore.ts';

/** Every feature's part in `cluster restore`. Each step runs in this order, and the first action for a task applies. */
export const featureRestores: FeatureRestores = async (client, exported, only, stacks) => {
  const secrets = secretRestore(client, exported, only);
  const hostnames = hostnameRestore(client, exported);
  const domains = domainRestore(client, exported, only);
  const sites = siteRestore(client, exported, only);
  const files = stackFilesRestore(client, exported, only && stacks);
  const grants = grantRestore(client, exported, only, stacks);
  if (only !== undefined) return [sites, grants, secrets, files, hostnames, domains];
  const strategies = await strategyRestore(client, exported);
  const chains = chainRestore(client, exported, strategies.hasInstance);
  const settings = clusterSettingsRestore(client, exported);
  return [
    sites,
    grants,
    strategies,
    chains,
    secrets,
    files,
    hostnames,
    domains,
    settings,
    gitRestore(client, exported),
    alertsRestore(client, exported),
    offsiteRestore(client, exported),
  ];
};
