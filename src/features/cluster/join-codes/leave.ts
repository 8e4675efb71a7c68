import { placeElsewhere, whatIf } from '#core/master/what-if.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { keyHolders } from '#core/state/witness.ts';
import { retry } from '#driver/retry.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { type ApiContext, proposeOrThrow } from '#services/api/context.ts';
import { hasMajorityWithout, isNeededForMajority } from '#services/api/quorum.ts';
import { whatIfView } from '#services/api/task-data.ts';
import type { FeatureContext } from '#features/context.ts';
import { whyNeeded } from './core.ts';

export const METHOD_LEAVE = 'node.leave';
const TIMEOUT_MS = 30_000;
const ROTATION_ATTEMPTS = 5;

const refused = (reason: string, hint: string): TaskOrgError =>
  new TaskOrgError('refused', `this machine cannot leave: ${reason}`, { hint });

/** Throws unless the cluster can carry on without this peer. Returns a member that will remove it. */
export function checkLeave({ driver: { peer } }: FeatureContext): NodeId {
  const state = peer.state();
  if (state.peers.size === 1) throw refused('it is the only member', 'stop it with task-org-peer --shutdown');
  if (keyHolders(state).join() === peer.self)
    throw refused('the others are witnesses, which have no data key', 'let them leave first, or join another machine');
  const other = [...state.peers.keys()].find((id) => id !== peer.self && peer.members().get(id)?.status === 'alive');
  if (other === undefined || !hasMajorityWithout(peer, null) || isNeededForMajority(peer, peer.self))
    throw refused(
      'the others would have no majority',
      'start the missing machines, or remove them with task-org node rm',
    );
  return other;
}

/** The replicas and data that a drain would not move off this machine. */
export function obstacles({ driver }: FeatureContext): string[] {
  const [view, { self }] = [whatIfView(driver), driver.peer];
  const found = whatIf(view, self).onlyThere.map((set) => `the data of ${set} is only here`);
  for (const task of view.state.tasks.values())
    for (const slot of task.slots) {
      const { name, mode, group } = task.spec;
      if (mode === 'global' || isInTestStack(task.spec) || lastHolder(task, slot) !== self) continue;
      const { leftBehind } = dataLocation(view.state, task, slot);
      if (leftBehind.length > 0) found.push(`${name} has no backups, so ${leftBehind.join(', ')} is only here`);
      if (group !== undefined || task.desired !== 'running' || slot.state.kind !== 'assigned') continue;
      const { ok, reason } = placeElsewhere(view, task, slot, undefined);
      if (!ok) found.push(`${name} fits on no other machine (${reason})`);
    }
  return found;
}

export async function leave(ctx: FeatureContext, force: boolean): Promise<void> {
  const { peer } = ctx.driver;
  const other = checkLeave(ctx);
  const reason = force ? undefined : whyNeeded(peer.state(), peer.self);
  if (reason !== undefined)
    throw new TaskOrgError('busy', `this machine cannot leave: ${reason}`, {
      retryable: true,
      hint: 'move or remove that first, or add --force; to stay, run task-org node undrain',
    });
  await ctx.membership.leave(async () => {
    const { voters, outgoing } = peer.consensus().membership;
    if (outgoing !== null || (voters.length < 3 && voters.includes(peer.self)))
      throw refused('its vote has not passed to another machine', 'try again');
    await ctx.transport.request(other, METHOD_LEAVE, new Uint8Array(), { timeoutMs: TIMEOUT_MS });
  });
}

/** Runs on a member that stays, since the one that leaves must not choose the next secret. */
export async function removeMember(api: ApiContext, nodeId: NodeId): Promise<Uint8Array> {
  await proposeOrThrow(api, 'node leave', { type: 'peer.remove', nodeId });
  let failures = 0;
  const rotate = () =>
    api.rotateSecret().catch((error: unknown) => {
      api.log.warn({ attempt: ++failures, error: String(error) }, 'cluster secret not rotated after a member left');
      throw error;
    });
  await retry(rotate, { attempts: ROTATION_ATTEMPTS, pauseMs: 1000 });
  return new Uint8Array();
}
