import type { ApiClient } from '#client/api-client.ts';
import { readSource } from '#model/yaml-source.ts';
import { isRecord } from '#model/schema-check.ts';

/** No task document has `services` or `include`. */
export function isComposeText(text: string): boolean {
  if (!/\b(services|include)["']?\s*:/.test(text)) return false;
  const parsed = readSource(text, { tags: ['!reset', '!override'] });
  const first = parsed.ok ? parsed.documents[0]?.value : undefined;
  return isRecord(first) && ('services' in first || 'include' in first);
}

/** `apply -f FILE` is `compose -f FILE up -d`. */
export async function applyCompose(
  client: ApiClient,
  text: string,
  { file, wait, waitTimeout, yes = false }: { file: string; wait?: boolean; waitTimeout: number; yes?: boolean },
): Promise<void> {
  const [{ up }, { localOptions }] = await Promise.all([import('./cli/up.ts'), import('./cli/local-options.ts')]);
  await up(
    client,
    localOptions({ file: [file] }, { [file]: text }),
    [],
    wait ? { wait, waitTimeout, yes } : { detach: true, yes },
  );
}

/** What `adopt` and `eject` use of this feature. It is large, so it is loaded on demand. */
export const loadProjectTools = () => import('./cli/project-tools.ts');
export type { LoadOptions, Project } from './loader/load-project.ts';
export type { Prepared } from './cli/up-prepare.ts';
export type { KeptBackup } from './service/adoption.ts';
