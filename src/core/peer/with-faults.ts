import { clusterSupports } from '../../model/cluster-version.ts';
import { describeFault, FAULTS_VERSION, type MachineFault } from '../../model/machine-faults.ts';
import type { ClusterRecord } from '../../model/records.ts';
import type { HostFacts } from './types.ts';

/** The limit of the facts' schema. */
const MAX_PROBLEMS = 64;

/** Earlier releases drop facts that have `faults`, so until the cluster is upgraded the faults are sent as problems. */
export function withFaults(
  head: HostFacts,
  faults: readonly MachineFault[],
  cluster: ClusterRecord | undefined,
): HostFacts {
  if (faults.length === 0) return head;
  if (clusterSupports({ cluster }, FAULTS_VERSION)) return { ...head, faults };
  return { ...head, problems: [...faults.map(describeFault), ...head.problems].slice(0, MAX_PROBLEMS) };
}
