import { isRunning, readProcessFile } from '#adapters/process/process-file.ts';
import { CLUSTER_KEY } from '#core/state/keys.ts';
import type { StatePut } from '#core/state/types.ts';
import { clusterVersion, PREVIOUS_RELEASE, tooOld } from '#model/cluster-version.ts';
import type { ClusterRecord } from '#model/records.ts';
import { upgraderFile } from './trial-file.ts';

/**
 * Fails the trial of `cluster upgrade` in a cluster from before the previous release. Call it before anything is written: the
 * upgrader of the older release then starts that release again, and shows this error.
 */
export function refuseTrialInOlderCluster(dataDir: string, records: readonly StatePut[]): void {
  const cluster = records.find(({ key }) => key === CLUSTER_KEY)?.value as ClusterRecord | undefined;
  if (cluster === undefined || clusterVersion({ cluster }) >= PREVIOUS_RELEASE.records) return;
  const upgrader = readProcessFile(upgraderFile(dataDir));
  if (upgrader !== undefined && isRunning(upgrader)) throw tooOld('this cluster');
}
