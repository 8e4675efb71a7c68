import type { DeployView } from '../schemas.ts';
import type { StackDraft } from './stack.ts';

/** Only the cluster can tell which binds are on shares and which volumes it replicates, so it corrects what the files say. */
export function withClusterVerdicts(
  mounts: StackDraft['mounts'],
  { shares = [], steps }: Pick<DeployView, 'shares' | 'steps'>,
): NonNullable<DeployView['mounts']> {
  return mounts.map(({ unreplicatedIn, ...mount }) => {
    const share = shares.find((one) => one.service === mount.service && one.target === mount.target);
    if (share !== undefined) return { ...mount, survives: share.survives, reason: share.reason };
    const failover = steps.find(({ task }) => task === unreplicatedIn)?.failover;
    if (failover === 'replicated') return { ...mount, reason: `replicated, ${mount.reason}` };
    if (failover !== 'wait') return mount;
    return {
      ...mount,
      survives: false,
      reason: `${mount.reason}, but not replicated now: the service waits for its machine`,
    };
  });
}
