import { Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { describeDiffering } from '#model/restore-cost-text.ts';
import type { Comparison } from '#model/restore-needs.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { note } from './output.ts';

export const verifyOption = (condition = ''): Option =>
  new Option(
    '--verify',
    `${condition}first read all present files while the task runs, and replace any that a disk has damaged (default: only data of up to 1 GiB)`,
  );

/** Has all present files of these data sets read. The next restore then replaces those that differ from their backup. */
export async function verifyPresent(client: ApiClient, sets: readonly { readonly set: string }[]): Promise<void> {
  for (const { set } of sets) {
    note(`Reading the present files of ${set}...`);
    const found = await client
      .json<Comparison>('POST', `/v1/volumes/${encodeURIComponent(set)}/compare`)
      .catch((cause: unknown) => {
        if (!hasCode(cause, 'not_found')) throw cause;
        throw new TaskOrgError(
          'refused',
          `nothing was changed: --verify cannot read ${set}: ${toTaskOrgError(cause).message}`,
          {
            hint: 'leave it out',
          },
        );
      });
    const outcome = found.count > 0 ? describeDiffering(found) : 'The files that look unchanged equal their backup.';
    note(escapeLine(`${set}: ${formatBytes(found.readBytes)} read. ${outcome}`));
  }
}
