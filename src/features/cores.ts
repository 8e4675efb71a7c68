import type { FeatureCore } from '#core/peer/feature.ts';
import { apiAccessCore } from './cluster/api-access/core.ts';
import { adoptCore } from './applications/adopt/core.ts';
import { backupCore } from './data/backup/core.ts';
import { capacityCore } from './cluster/capacity/core.ts';
import { codeRunsCore } from './compute/code-runs/core.ts';
import {
  bindImportsCore,
  composeCore,
  deletedHoldersCore,
  oneOffCore,
  oneShotCore,
  stackSecretsCore,
} from './applications/compose/core.ts';
import { containerFilesCore } from './data/container-files/core.ts';
import { containerToolsCore } from './applications/container-tools/core.ts';
import { domainsCore } from './network/https-domains/core.ts';
import { gitCore } from './applications/git/core.ts';
import { lifecycleHooksCore } from './applications/lifecycle-hooks/core.ts';
import { keyRotationCore } from './cluster/key-rotation/core.ts';
import { networkCore } from './network/service-network/core.ts';
import { sitesCore } from './network/sites/core.ts';
import { projectVolumesCore } from './data/project-volumes/core.ts';
import { offsiteCore } from './data/offsite/core.ts';
import { outagesCore } from './monitoring/outages/core.ts';
import { rebootsCore } from './cluster/reboots/core.ts';
import { replicationCore } from './data/replication/core.ts';
import { rollingUpdatesCore } from './applications/rolling-updates/core.ts';
import { hostAccessCore } from './applications/host-access/core.ts';
import { imagesCore } from './applications/images/core.ts';
import { secretsCore } from './applications/secrets/core.ts';
import { jobFilesCore } from './compute/job-files/core.ts';
import { jobsCore } from './compute/jobs/core.ts';
import { chainsCore } from './compute/chains/core.ts';
import { testStacksCore } from './applications/test-stacks/core.ts';
import { stackHistoryCore } from './applications/stack-history/core.ts';
import { stackRenameCore } from './applications/stack-rename/core.ts';
import { stackUpdatesCore } from './applications/stack-updates/core.ts';
import { strategiesCore } from './compute/strategies/core.ts';
import { trashCore } from './data/trash/core.ts';
import { peerUpgradesCore } from './cluster/peer-upgrades/core.ts';
import { alertsCore } from './monitoring/alerts/core.ts';

/** Every feature's records, commands and leader controllers. Apply hooks run in this order, so append only. */
export const FEATURE_CORES: readonly FeatureCore[] = [
  backupCore,
  // Its hook removes tasks, which the later hooks must see.
  jobsCore,
  composeCore,
  networkCore,
  projectVolumesCore,
  rollingUpdatesCore,
  secretsCore,
  stackSecretsCore,
  hostAccessCore,
  codeRunsCore,
  apiAccessCore,
  alertsCore,
  chainsCore,
  strategiesCore,
  replicationCore,
  oneOffCore,
  oneShotCore,
  imagesCore,
  bindImportsCore,
  jobFilesCore,
  offsiteCore,
  containerToolsCore,
  peerUpgradesCore,
  domainsCore,
  adoptCore,
  rebootsCore,
  keyRotationCore,
  stackUpdatesCore,
  outagesCore,
  capacityCore,
  gitCore,
  trashCore,
  deletedHoldersCore,
  testStacksCore,
  containerFilesCore,
  sitesCore,
  lifecycleHooksCore,
  stackHistoryCore,
  stackRenameCore,
];
