import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { hasCode } from '#model/errors.ts';
import { confirm } from './confirm.ts';
import { printWarnings } from './output.ts';

export const YES_TO_LOSS = 'do not ask before history is lost';

/** Prints the warnings, if there are any, and asks. Throws refused for no, and in a script without `yes`. */
export async function warnAndAsk(
  warnings: readonly string[],
  question: string,
  yes: boolean | undefined,
): Promise<void> {
  for (const warning of warnings) printWarnings([warning]);
  if (warnings.length > 0) await confirm(question, yes);
}

/**
 * The history that would end with a task document, or with a change of the policy of `task`. Undefined if the peer cannot say, as
 * for a limited token. The change itself reports any mistake.
 */
export async function fetchHistoryLoss(client: ApiClient, body: unknown, task?: string): Promise<string[] | undefined> {
  try {
    return (await client.json<{ warnings: string[] }>('POST', `/v1/backups/loss${queryString({ task })}`, body))
      .warnings;
  } catch (error) {
    if (hasCode(error, 'unreachable')) throw error;
    return undefined;
  }
}
