import { adoptions } from '#core/state/adoptions.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { revisionsOf } from '#features/applications/compose/core.ts';
import { isFromGit } from '#features/applications/compose/service.ts';
import { readOriginals } from './record.ts';

/** The recorded folders of the stacks that were adopted on this machine, and that git has not deployed since. */
export async function adoptedBinds(state: ClusterState, self: NodeId, dataDir: string) {
  const binds: { project: string; volume: string; path: string }[] = [];
  for (const [project, { phase, node, attempt }] of [...adoptions.all(state)]) {
    if (phase !== 'adopted' || node !== self || isFromGit(revisionsOf(state, project)[0]?.by ?? '')) continue;
    const { paths = [] } = (await readOriginals(dataDir, project, attempt)) ?? {};
    binds.push(...paths.flatMap(({ volume, path, dockerVolume }) => (dockerVolume ? [] : { project, volume, path })));
  }
  return binds;
}
