import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { href } from '../state/router.ts';
import { can } from '../state/session.ts';
import { Action } from './forms.tsx';

export function LostWritesActions({ task }: { task: string }) {
  const lost = useCluster().tasks.find(({ name }) => name === task)?.data?.lostWrites ?? [];
  const kept = lost.findLast(({ backup }) => backup !== undefined);
  const markSeen = async (): Promise<void> => {
    for (const [set, own] of Map.groupBy(lost, (one) => one.set))
      await call('POST', v1`/volumes/${set}/seen`, { upTo: own.at(-1)?.index });
  };
  return (
    <div class="chips">
      {kept && can('operator') && (
        <a class="button" href={`${href('volumes', kept.set)}?backup=${kept.backup}&view=changes`}>
          Show the files
        </a>
      )}
      <Action label="Mark as seen" done="Marked as seen. Nothing was deleted" run={markSeen} />
    </div>
  );
}
