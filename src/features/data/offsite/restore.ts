import type { ApiClient } from '#client/api-client.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
} from '#features/restore-hooks.ts';
import { listTargets } from './cli/targets.ts';
import { formerTargets } from './model.ts';

/** For the target that was read, if its snapshot names none, as those of 0.8.0 do. */
const UNKNOWN_NAME = 'original';

/**
 * No restore resumes off-site runs: an original cluster that is out of reach may still write to the target. It records the targets
 * instead, so that `status` fails until the owner has adopted or removed each. A rehearsal records none.
 */
export function offsiteRestore(client: ApiClient, exported: ExportedState): FeatureRestore {
  const former = recordsOf(exported, formerTargets);
  if (former.size === 0 && exported.sourceUrl !== undefined) former.set(UNKNOWN_NAME, { url: exported.sourceUrl });
  async function record(name: string, url: string): Promise<void> {
    const { items } = await listTargets(client);
    if (!items.some((one) => one.name === name || one.url === url))
      await importRecord(client, formerTargets, name, { url });
  }
  return {
    ownsRecord: (key) => isRecordOf([formerTargets], key),
    starts: () => [...former].map(([name, { url }]) => [`the off-site target ${name}`, () => record(name, url)]),
  };
}
