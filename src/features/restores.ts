import { chainRestore } from './chains/restore.ts';
import { stackFilesRestore } from './compose/restore.ts';
import { hostnameRestore } from './containers/restore.ts';
import { domainRestore } from './domains/restore.ts';
import { clusterSettingsRestore } from './export/restore.ts';
import type { FeatureRestores } from './restore.ts';
import { secretRestore } from './secrets/restore.ts';
import { strategyRestore } from './strategies/restore.ts';

/** Every feature's part in `cluster restore`. Each step runs in this order, and the first action for a task applies. */
export const featureRestores: FeatureRestores = async (client, exported, only, stacks) => {
  const secrets = secretRestore(client, exported, only);
  const hostnames = hostnameRestore(client, exported);
  const domains = domainRestore(client, exported, only);
  const files = stackFilesRestore(client, exported, only && stacks);
  if (only !== undefined) return [secrets, files, hostnames, domains];
  const strategies = await strategyRestore(client, exported);
  const chains = chainRestore(client, exported, strategies.hasInstance);
  return [strategies, chains, secrets, files, hostnames, domains, clusterSettingsRestore(client, exported)];
};
