import type { ApiClient } from '#client/api-client.ts';
import type { SourceFlags } from '#features/data/export/cli.ts';
import type { Source } from '#features/data/export/client.ts';

/** Opens the snapshot that the flags choose at a target, a URL or a directory, and closes it after `work`. */
export async function withSource(
  client: ApiClient,
  target: string,
  flags: SourceFlags,
  work: (source: Source) => Promise<void>,
): Promise<void> {
  const [{ openSource }, { openTarget }] = await Promise.all([
    import('#features/data/export/client.ts'),
    import('../client.ts'),
  ]);
  const source = await openSource(client, target, flags, openTarget);
  await work(source).finally(() => source.close());
}
