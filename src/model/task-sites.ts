import { Type } from 'typebox';

// The `publishOn` field of a task. See src/features/network/sites/README.md.

export const SITES_VERSION = 15;
const MAX_MACHINES = 64;

/** The same in specs and in documents. */
export const SITE_FIELDS = {
  publishOn: Type.Optional(
    Type.Union(
      [Type.Literal('all'), Type.Array(Type.String({ minLength: 1, maxLength: 128 }), { maxItems: MAX_MACHINES })],
      {
        expected: 'all, or a list of machines such as [vm1]',
        description: 'Machines at which its ports and domains answer besides those of its own site, or all.',
      },
    ),
  ),
};

/** What to add to a task so that it answers at these machines too. */
export function publishOnLine(
  {
    stack,
    publishOn,
  }: { readonly stack?: string | undefined; readonly publishOn?: 'all' | readonly string[] | undefined },
  machines: readonly string[],
): string {
  const names = [...new Set([...(typeof publishOn === 'object' ? publishOn : []), ...machines])];
  const field = `publishOn: ${names.length > MAX_MACHINES ? 'all' : `[${names.join(', ')}]`}`;
  return stack === undefined ? `${field} (run: --publish-on)` : `x-task-org: { ${field} }`;
}
