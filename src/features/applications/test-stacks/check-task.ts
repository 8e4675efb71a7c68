import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { IGNORE_LABEL } from '#model/check-labels.ts';
import { ignoreNotFound } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { DrillView, VolumeView } from '#services/api/schemas-data.ts';
import { bytes, type Listing, note, print } from '#terminal/output.ts';
import { describeGap } from './core/gaps.ts';
import type { Gap } from './schemas.ts';

// `try TASK --check`. A task starts alone and without a network, so it needs neither Docker nor the service network.

interface TaskCheckOptions {
  readonly on?: string;
  readonly format?: string;
}

/** The data sets of the task or replica with this name. Empty if it is the name of a stack, or unknown. */
export async function setsOfTask(client: ApiClient, name: string): Promise<readonly VolumeView[]> {
  if (await client.get(`/v1/stacks/${encodeURIComponent(name)}/checks`).catch(ignoreNotFound)) return [];
  const listing = await client
    .get<Listing<VolumeView>>(`/v1/volumes${queryString({ task: name })}`)
    .catch(ignoreNotFound);
  return listing?.items.filter(({ removed, hostPath }) => !removed && hostPath === undefined) ?? [];
}

function describeStart({ set, node, ok, error, sizeBytes, restoreMs, startMs }: DrillView): string {
  if (!ok) return `${set} failed the check of its backup on ${node}: ${error}`;
  const restore = `restoring ${bytes(sizeBytes)} took ${formatDuration(restoreMs)}`;
  return `${set} started from its backup on ${node} in ${formatDuration(startMs)}; ${restore}`;
}

/** Returns false at the first replica that fails. Throws if one could not be tried. */
export async function checkTask(
  client: ApiClient,
  sets: readonly VolumeView[],
  { on, format }: TaskCheckOptions,
): Promise<boolean> {
  const path = `/v1/tasks/${encodeURIComponent(sets[0]?.task ?? '')}`;
  const report = (row: object, text: string): void => print(format === 'json' ? JSON.stringify(row) : escapeLine(text));
  const { items: gaps } = await client.json<Listing<Gap>>('POST', `${path}/backup-gaps`);
  for (const gap of gaps) report({ outcome: 'failed', reason: describeGap(gap), ...gap }, describeGap(gap));
  if (gaps.length > 0) {
    note(`If a path needs no backup, list it in the task's label ${IGNORE_LABEL}.`);
    return false;
  }
  for (const { id } of sets) {
    const started = await client.json<DrillView>('POST', `/v1/volumes/${encodeURIComponent(id)}/drill`, { on });
    report({ outcome: started.ok ? 'passed' : 'failed', reason: started.error, ...started }, describeStart(started));
    if (started.ok) continue;
    const { stack } = await client.get<TaskView>(path);
    if (stack) note(`It was started alone. If it needs other services, run task-org try ${stack} --check`);
    return false;
  }
  return true;
}
